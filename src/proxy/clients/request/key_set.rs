//! The set of keys that some requests touch, used to detect conflicts with another request of the same client.
//!
//! The test is conservative: it ignores databases, and a command that may access undeclared keys, itself or through a blocked client
//! that it wakes, counts as touching all keys.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::xxh3_64;

use crate::protocol::command::{CommandId, CommandSpec, KeyPlace, Route, lookup, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::resp::request::{Span, name_and_second_argument};

/// A set that would grow beyond this stands for all keys.
const KEYS_MAX: usize = 16_384;
/// The capacity that a set starts with, so that a typical pipeline does not rehash it.
const KEYS_EXPECTED: usize = 100;

/// The patterns of `SORT` and `SORT_RO` access additional keys.
const SORT: CommandId = CommandId::named("sort");
const SORT_RO: CommandId = CommandId::named("sort_ro");

/// A set of key hashes, or the set of all keys.
#[derive(Debug, Default)]
pub struct KeySet {
    hashes: HashSet<u64, BuildHasherDefault<Prehashed>>,
    has_all: bool,
    spans: Vec<Span>,
}

impl KeySet {
    /// From now on, every request overlaps the set.
    pub const fn add_all(&mut self) {
        self.has_all = true;
    }

    /// Adds the keys of a request.
    pub fn add(&mut self, body: RequestBody<'_>) {
        let hashes = &mut self.hashes;
        if hashes.is_empty() {
            hashes.reserve(KEYS_EXPECTED);
        }
        self.has_all = self.has_all
            || any_key(body, &mut self.spans, |hash| {
                hashes.insert(hash);
                hashes.len() > KEYS_MAX
            });
    }

    /// Whether a request may touch one of the keys.
    pub fn overlaps(&mut self, body: RequestBody<'_>) -> bool {
        self.has_all || !self.hashes.is_empty() && any_key(body, &mut self.spans, |hash| self.hashes.contains(&hash))
    }
}

/// Whether `matches` is true for the hash of any of a request's keys, or its keys cannot be determined.
fn any_key(body: RequestBody<'_>, spans: &mut Vec<Span>, mut matches: impl FnMut(u64) -> bool) -> bool {
    if let Some(key) = only_key(body) {
        return matches(xxh3_64(key));
    }
    let mut is_parsed = false;
    let is_found = body.any_command(spans, |args| {
        is_parsed = true;
        let Some(spec) = resolve(args).ok().filter(|spec| names_its_keys(spec)) else { return true };
        let mut positions = spec.key_positions(args).peekable();
        positions.peek().is_none() || positions.any(|position| matches(xxh3_64(args.get(position))))
    });
    is_found || !is_parsed
}

/// The fast path for the common case: the key of a command whose only key is its first argument.
fn only_key(body: RequestBody<'_>) -> Option<&[u8]> {
    let RequestBody::Command(bytes) = body else { return None };
    let (name, key) = name_and_second_argument(bytes)?;
    let spec = lookup(name).filter(|spec| names_its_keys(spec))?;
    matches!(spec.keys, [only] if matches!(only.place, KeyPlace::Run { first: 1, last: 0, .. })).then_some(key)
}

fn names_its_keys(spec: &CommandSpec) -> bool {
    spec.route != Route::Script && spec.queue.is_none() && !spec.may_create_list && !matches!(spec.id, SORT | SORT_RO)
}

/// An identity hasher for values that are already hashes.
#[derive(Debug, Default)]
struct Prehashed(u64);

impl Hasher for Prehashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64(bytes);
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::write_array;

    fn overlap(first: &str, second: &str) -> bool {
        let [first, second] = [first, second].map(|line| {
            let mut bytes = Vec::new();
            write_array(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
            bytes
        });
        let mut keys = KeySet::default();
        assert!(!keys.overlaps(RequestBody::Command(&second)), "an empty set overlaps nothing");
        keys.add(RequestBody::Command(&first));
        keys.overlaps(RequestBody::Command(&second))
    }

    #[test]
    fn requests_overlap_if_they_share_a_key_or_one_may_reach_any_key() {
        for (read, write, expected) in [
            ("GET a", "SET a 1", true),
            ("GET a", "SET b a", false),
            ("GET {tag}a", "SET {tag}b 1", false),
            ("MGET a b", "MSET c 1 b 2", true),
            ("LRANGE b 0 -1", "LMOVE a b LEFT LEFT", true),
            ("GET b", "COPY a b DB 1", true),
            ("LLEN b", "BLPOP a b 0", true),
            ("SORT_RO a BY weight:*", "SET weight:1 1", true),
            ("LLEN active", "LPUSH wait job", true),
            ("EXISTS active", "RENAME staged wait", true),
            ("LLEN active", "LPOP wait", false),
            ("SCAN 0", "SET a 1", true),
            ("GET a", "FLUSHDB", true),
            ("GET a", "EVAL return 1 b", true),
            ("GET a", "UNKNOWN.COMMAND b", true),
        ] {
            assert_eq!((overlap(read, write), overlap(write, read)), (expected, expected), "{read}; {write}");
        }
    }
}
