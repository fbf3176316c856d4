//! The framing of backup objects: a line with the format number, a body, and a line with a checksum.
//!
//! | format | body |
//! | --- | --- |
//! | 1 | the content |
//! | 2 | `P` (plain) or `E` (encrypted from here on), the content's length in 8 bytes, and the content as one LZ4 block |
//!
//! The checksum also covers the name, and each name contains a random number chosen by its writer. So a misplaced object, or one from
//! another backup, is detected like a flipped bit. It is computed after encryption, which tells damage from a wrong key.

use lz4_flex::block::{compress_into, decompress, get_maximum_output_size};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{BackupError, BackupKey};

const FORMAT_1: &[u8] = b"pontoon backup 1\n";
const PLAIN: &[u8] = b"pontoon backup 2\nP";
const ENCRYPTED: &[u8] = b"pontoon backup 2\nE";
/// The length of the checksum line, including the newline before it.
const TRAILER_BYTES: usize = "\nxxh3 0123456789abcdef\n".len();
/// Space for the head, the length, the tag, the salt and the trailer.
const OVERHEAD_BYTES: usize = 128;
/// No LZ4 block expands by more than this factor.
const RATIO_MAX: usize = 255;

/// Frames an object in format 2.
pub fn seal(name: &str, content: &[u8], key: Option<&BackupKey>) -> Vec<u8> {
    let (head, most) = (if key.is_some() { ENCRYPTED } else { PLAIN }, get_maximum_output_size(content.len()));
    let mut bytes = Vec::with_capacity(most + OVERHEAD_BYTES);
    bytes.extend_from_slice(head);
    bytes.extend_from_slice(&(content.len() as u64).to_le_bytes());
    let block = bytes.len();
    bytes.resize(block + most, 0);
    let length = compress_into(content, &mut bytes[block..]).expect("there is space for the worst case");
    bytes.truncate(block + length);
    if let Some(key) = key {
        key.encrypt(name, &mut bytes, head.len());
    }
    with_trailer(name, bytes)
}

/// Verifies an object of either format, and returns its content. With a key, only encrypted objects are accepted, because anyone with
/// access to the store could have written the others.
pub fn unseal(name: &str, mut bytes: Vec<u8>, key: Option<&BackupKey>) -> Result<Vec<u8>, BackupError> {
    let end = bytes.len().saturating_sub(TRAILER_BYTES);
    if bytes[end..] != *trailer(name, &bytes[..end]).as_bytes() {
        return Err(BackupError::damaged(name, "it is truncated or modified: its checksum does not match"));
    }
    bytes.truncate(end);
    let refused = |reason: &str| Err(BackupError::Refused(reason.to_owned()));
    match ([FORMAT_1, PLAIN, ENCRYPTED].into_iter().find(|head| bytes.starts_with(head)), key) {
        (None, _) => refused(&format!("{name}: it is not of format 1 or 2: use a newer release")),
        (Some(ENCRYPTED), None) => refused("the backup is encrypted: pass its key with --key-file"),
        (Some(ENCRYPTED), Some(key)) => match key.decrypt(name, &mut bytes, ENCRYPTED.len()) {
            Some(body) => expand(name, body),
            None => refused(&format!("wrong key: --key-file does not hold the key that `{name}` was encrypted with")),
        },
        (Some(_), Some(_)) => {
            refused("the backup is not encrypted: leave out --key-file, or start an encrypted one in a new destination")
        }
        (Some(PLAIN), None) => expand(name, &bytes[PLAIN.len()..]),
        (Some(_), None) => {
            bytes.drain(..FORMAT_1.len());
            Ok(bytes)
        }
    }
}

fn expand(name: &str, body: &[u8]) -> Result<Vec<u8>, BackupError> {
    let content = body.split_first_chunk().and_then(|(length, block)| {
        let length = usize::try_from(u64::from_le_bytes(*length)).ok().filter(|it| it / RATIO_MAX <= block.len())?;
        decompress(block, length).ok().filter(|content| content.len() == length)
    });
    content.ok_or_else(|| BackupError::damaged(name, "it cannot be decompressed"))
}

/// Appends the checksum.
pub fn with_trailer(name: &str, mut bytes: Vec<u8>) -> Vec<u8> {
    let trailer = trailer(name, &bytes);
    bytes.extend_from_slice(trailer.as_bytes());
    bytes
}

fn trailer(name: &str, bytes: &[u8]) -> String {
    format!("\nxxh3 {:016x}\n", xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal_uncompressed(name: &str, content: &[u8]) -> Vec<u8> {
        with_trailer(name, [FORMAT_1, content].concat())
    }

    fn key(byte: u8) -> BackupKey {
        BackupKey::of_file(&[byte; 32]).unwrap()
    }

    #[test]
    fn every_flip_every_cut_and_another_name_are_found() {
        let key = key(1);
        for (sealed, key) in [
            (seal_uncompressed("a", b"content"), None),
            (seal("a", b"content", None), None),
            (seal("a", b"content", Some(&key)), Some(&key)),
        ] {
            assert_eq!(unseal("a", sealed.clone(), key).unwrap(), b"content");
            assert!(unseal("b", sealed.clone(), key).is_err());
            for at in 0..sealed.len() {
                let mut flipped = sealed.clone();
                flipped[at] ^= 1;
                for bytes in [flipped, sealed[..at].to_vec()] {
                    assert!(matches!(unseal("a", bytes, key), Err(BackupError::Damaged { .. })), "{at}");
                }
            }
        }
    }

    #[test]
    fn content_is_compressed_and_a_false_length_allocates_nothing() {
        for content in [Vec::new(), vec![7; 1 << 20]] {
            let sealed = seal("a", &content, None);
            assert!(sealed.len() < 5000);
            assert_eq!(unseal("a", sealed, None), Ok(content));
        }
        let huge = with_trailer("a", [PLAIN, &[0x7f; 9]].concat());
        assert!(matches!(unseal("a", huge, None), Err(BackupError::Damaged { .. })));
    }

    #[test]
    fn a_wrong_key_or_format_is_not_taken_for_damage() {
        let (plain, encrypted) = (seal("a", b"content", None), seal("a", b"content", Some(&key(1))));
        for (bytes, key, expected) in [
            (encrypted.clone(), None, "the backup is encrypted"),
            (encrypted, Some(key(2)), "wrong key"),
            (plain, Some(key(1)), "the backup is not encrypted"),
            (seal_uncompressed("a", b"content"), Some(key(1)), "the backup is not encrypted"),
            (with_trailer("a", b"pontoon backup 3\n".to_vec()), None, "use a newer release"),
        ] {
            let error = unseal("a", bytes, key.as_ref()).unwrap_err();
            assert!(matches!(&error, BackupError::Refused(reason) if reason.contains(expected)), "{error}");
        }
    }
}
