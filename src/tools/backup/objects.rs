//! The names of backup objects.

use crate::topology::ShardId;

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

/// The number of a segment, or of the first segment of a part's full copy.
pub fn segment_number(name: &str) -> Option<u64> {
    name.split('-').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_others_have_put_there_is_not_taken_for_data() {
        let own = [segment_name(7, 9), part_name(7, ShardId(12), 0, 9), segment_name(7, 9) + ".tmp"];
        assert!(own.iter().all(|name| is_data(name) && segment_number(name) == Some(7)));
        assert!(!["manifest", "log", "log-1-2", "log-2026-12-25", "state-of-the-art-x", ""].into_iter().any(is_data));
    }
}
