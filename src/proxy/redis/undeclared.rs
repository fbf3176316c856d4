//! Requests that may read undeclared keys: `SORT` with patterns, and scripts.
//!
//! A server assumes that it has all keys. With several groups, such a request could silently return a wrong result.
//! Invariant: with several groups, a request is forwarded only if one group has all the keys that can be derived from it.

use super::RedisShards;
use crate::protocol::command::{CommandError, CommandId, CommandSpec, KeyPlace, KeySpec};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::proxy::routing::ShardMap;
use crate::topology::{Slot, hash_tag};

impl RedisShards {
    /// Checks that one group has all keys of a command with movable keys, and returns the command.
    ///
    /// # Errors
    /// The request may need several groups.
    #[cold]
    pub(super) fn with_known_keys(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<&'static CommandSpec, CommandError> {
        if self.order.len() <= 1 {
            return Ok(spec);
        }
        if let (CommandId::Foreign, [KeySpec { place: KeyPlace::Counted { number, .. }, .. }]) = (spec.id, spec.keys) {
            let is_keyless = parse_i64(args.get((*number).into())) == Some(0);
            return if is_keyless { Err(CommandError::Keyless(spec)) } else { Ok(spec) };
        }
        let reads_others = if spec.name.starts_with("sort") { self.sorts_by_others(args) } else { None };
        reads_others.map_or(Ok(spec), |error| Err(CommandError::OtherKeys(error)))
    }

    /// The error for a `SORT` whose patterns may refer to keys outside the sorted key's group.
    fn sorts_by_others(&self, args: Args<'_>) -> Option<&'static str> {
        let owner = self.owner(Slot::of_key(args.get(1)));
        let is_elsewhere = |pattern: &[u8]| {
            // A pattern without `*` refers to no key.
            let Some(star) = memchr::memchr(b'*', pattern) else { return false };
            let before = &pattern[..star];
            let has_tag = hash_tag(before).len() < before.len();
            !has_tag || self.owner(Slot::of_key(before)) != owner
        };
        let mut at = 2;
        while at + 1 < args.len() {
            let error = if args.is(at, "by") { errors::SORT_BY_SLOTS } else { errors::SORT_GET_SLOTS };
            at += match () {
                () if args.is(at, "by") || args.is(at, "get") => {
                    if is_elsewhere(args.get(at + 1)) {
                        return Some(error);
                    }
                    2
                }
                () if args.is(at, "limit") => 3,
                () if args.is(at, "store") => 2,
                () => 1,
            };
        }
        None
    }
}
