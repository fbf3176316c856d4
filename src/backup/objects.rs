//! The names and the framing of backup objects: a line with the format version, the content, and a line with a checksum.
//!
//! The checksum also covers the name, and each name contains a random number chosen by its writer. So a misplaced object, or one from
//! another backup, is detected like a flipped bit.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::BackupError;
use crate::topology::ShardId;

const FORMAT: u32 = 1;
const MAGIC: &str = "pontoon backup ";
/// The length of the checksum line, including the newline before it.
const TRAILER_BYTES: usize = "\nxxh3 0123456789abcdef\n".len();

/// The manifest is stored twice, because nothing can be restored without it.
pub const MANIFESTS: [&str; 2] = ["manifest", "manifest-2"];

/// The name prefixes of all other objects.
pub const DATA_PREFIXES: [&str; 2] = ["log-", "state-"];

pub fn segment_name(number: u64, writer: u32) -> String {
    format!("log-{number:010}-{writer:08x}")
}

/// `copy` is the first segment number of the full copy. `taken` distinguishes attempts at the same snapshot.
pub fn part_name(copy: u64, shard: ShardId, part: u32, taken: u32) -> String {
    format!("state-{copy:010}-{shard}-{part:06}-{taken:08x}")
}

/// Whether this is the name of a segment or a snapshot part, complete or temporary. No other object is ever removed.
pub fn is_data(name: &str) -> bool {
    let mut fields = name.strip_suffix(".tmp").unwrap_or(name).split('-');
    let (kind, fields) = (fields.next(), fields.collect::<Vec<_>>());
    matches!((kind, fields.len()), (Some("log"), 2) | (Some("state"), 4))
        && (fields[0].len(), fields[fields.len() - 1].len()) == (10, 8)
        && fields.iter().all(|field| field.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

pub fn seal(name: &str, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(content.len() + 64);
    bytes.extend_from_slice(format!("{MAGIC}{FORMAT}\n").as_bytes());
    bytes.extend_from_slice(content);
    let trailer = trailer(name, &bytes);
    bytes.extend_from_slice(trailer.as_bytes());
    bytes
}

pub fn unseal(name: &str, mut bytes: Vec<u8>) -> Result<Vec<u8>, BackupError> {
    let head = format!("{MAGIC}{FORMAT}\n");
    let end = bytes.len().saturating_sub(TRAILER_BYTES);
    if bytes[end..] != *trailer(name, &bytes[..end]).as_bytes() {
        return Err(BackupError::damaged(name, "it is truncated or modified: its checksum does not match"));
    }
    if !bytes[..end].starts_with(head.as_bytes()) {
        return Err(BackupError::Refused(format!("{name}: it is not of format {FORMAT}: use a newer release")));
    }
    bytes.truncate(end);
    bytes.drain(..head.len());
    Ok(bytes)
}

fn trailer(name: &str, bytes: &[u8]) -> String {
    format!("\nxxh3 {:016x}\n", xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flip_every_cut_and_another_name_are_found() {
        let sealed = seal("a", b"content");
        assert_eq!(unseal("a", sealed.clone()).unwrap(), b"content");
        assert!(unseal("b", sealed.clone()).is_err());
        for at in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            for bytes in [flipped, sealed[..at].to_vec()] {
                assert!(matches!(unseal("a", bytes), Err(BackupError::Damaged { .. })), "{at}");
            }
        }
        let newer = format!("{MAGIC}2\n");
        let error = unseal("a", format!("{newer}{}", trailer("a", newer.as_bytes())).into_bytes()).unwrap_err();
        assert_eq!(error.to_string(), "a: it is not of format 1: use a newer release");
    }

    #[test]
    fn what_others_have_put_there_is_not_taken_for_data() {
        let own = [segment_name(7, 9), part_name(7, ShardId(12), 0, 9), segment_name(7, 9) + ".tmp"];
        assert!(own.iter().all(|name| is_data(name)));
        assert!(!["manifest", "log", "log-1-2", "log-2026-12-25", "state-of-the-art-x", ""].into_iter().any(is_data));
    }
}
