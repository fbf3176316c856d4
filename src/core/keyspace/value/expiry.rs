//! The expiry time of a key or of a hash field.

use std::num::NonZeroU64;

/// When a key expires, in milliseconds of its slot's time.
pub type ExpireAt = NonZeroU64;

/// Converts an expiry to a clock that is `by_ms` ahead.
pub fn shifted(at: ExpireAt, by_ms: i64) -> ExpireAt {
    ExpireAt::new(at.get().saturating_add_signed(by_ms)).unwrap_or(ExpireAt::MIN)
}

#[inline]
pub fn earlier(one: Option<ExpireAt>, other: Option<ExpireAt>) -> Option<ExpireAt> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}
