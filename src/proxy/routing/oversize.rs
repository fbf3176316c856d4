//! Finds the requests that are within the protocol's limits, but too large to be worth sending.

use std::borrow::Cow;

use crate::protocol::command::{CommandGroup, CommandSpec, Flag, Route};
use crate::protocol::errors;
use crate::protocol::excess::VALUE_BYTES_MAX;
use crate::protocol::resp::request::Args;
use crate::topology::SLOT_COUNT;

/// The limit on all copies of the arguments that each part of a split command repeats.
const REPEATED_BYTES_MAX: usize = 64 << 20;
/// No shorter request is refused.
pub const CHECKED_BYTES_MIN: usize = REPEATED_BYTES_MAX / SLOT_COUNT;

/// The error for a request, if any. `checks_values` is for requests that a Pontoon shard would refuse as a whole, but only after
/// replicating them.
#[cold]
pub fn refusal(spec: &CommandSpec, args: Args<'_>, checks_values: bool) -> Option<Cow<'static, str>> {
    if matches!(spec.route, Route::Split(_)) {
        let keys_end = args.len() - spec.trailing_arguments();
        let trailing_bytes: usize = args.from(keys_end).map(<[u8]>::len).sum();
        let bytes_max = REPEATED_BYTES_MAX / (keys_end - 1).clamp(1, SLOT_COUNT);
        return (trailing_bytes > bytes_max).then(|| errors::too_large("the path for so many keys", bytes_max).into());
    }
    // memcached's commands have errors of their own.
    let stores_arguments = spec.flags.has(Flag::DenyOom)
        && !spec.flags.has(Flag::NoMulti)
        && matches!(spec.group, CommandGroup::String | CommandGroup::Hash)
        && spec.key_positions(args).eq([1]);
    let is_too_long = |value: &[u8]| value.len() > VALUE_BYTES_MAX as usize;
    (checks_values && stores_arguments && args.from(2).any(is_too_long)).then_some(errors::STRING_TOO_LONG.into())
}
