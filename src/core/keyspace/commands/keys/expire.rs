//! EXPIRE, TTL and their variants.

use super::super::strings::TimeUnit;
use crate::keyspace::SlotTime;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, integer};
use crate::keyspace::value::ExpireAt;
use crate::protocol::errors;

pub const COMMANDS: Commands = &[
    ("expire", Write(|call| expire(call, "expire", TimeUnit::Seconds, false))),
    ("pexpire", Write(|call| expire(call, "pexpire", TimeUnit::Milliseconds, false))),
    ("expireat", Write(|call| expire(call, "expireat", TimeUnit::Seconds, true))),
    ("pexpireat", Write(|call| expire(call, "pexpireat", TimeUnit::Milliseconds, true))),
    ("persist", Write(persist)),
    ("ttl", Read(|call| ttl(call, TimeUnit::Seconds, false))),
    ("pttl", Read(|call| ttl(call, TimeUnit::Milliseconds, false))),
    ("expiretime", Read(|call| ttl(call, TimeUnit::Seconds, true))),
    ("pexpiretime", Read(|call| ttl(call, TimeUnit::Milliseconds, true))),
];

/// Under which conditions an expiry is set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    none_yet: bool,
    has_one: bool,
    later: bool,
    earlier: bool,
}

impl Conditions {
    pub fn parse<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Self, ErrorReply> {
        let mut conditions = Self::default();
        for word in words {
            match Word::of(word).as_slice() {
                b"NX" => conditions.none_yet = true,
                b"XX" => conditions.has_one = true,
                b"GT" => conditions.later = true,
                b"LT" => conditions.earlier = true,
                _ => return Err(ErrorReply::quoting("ERR Unsupported option ", word)),
            }
        }
        if conditions.none_yet && (conditions.has_one || conditions.later || conditions.earlier) {
            return Err(errors::EXPIRE_NX.into());
        }
        if conditions.later && conditions.earlier {
            return Err(errors::EXPIRE_GT_LT.into());
        }
        Ok(conditions)
    }

    /// Whether the conditions allow changing the expiry to `wanted`. No expiry counts as infinitely late.
    pub fn allow(self, current: Option<ExpireAt>, wanted: i64) -> bool {
        let current_ms = current.map(|at| at.get() as i64);
        let refused = self.none_yet && current.is_some()
            || self.has_one && current.is_none()
            || self.later && current_ms.is_none_or(|current| wanted <= current)
            || self.earlier && current_ms.is_some_and(|current| wanted >= current);
        !refused
    }
}

fn expire(call: &mut WriteCall<'_>, name: &str, unit: TimeUnit, absolute: bool) -> CommandResult {
    let conditions = Conditions::parse(call.args.from(3))?;
    let number = integer(call.args, 2)?;
    let now_ms = call.now_ms() as i64;
    let number = if unit == TimeUnit::Seconds { number.checked_mul(1000) } else { Some(number) };
    let wanted = number.and_then(|number| number.checked_add(call.time.origin_ms(absolute)));
    let wanted = wanted.ok_or_else(|| errors::invalid_expire(name))?;
    let key = call.args.get(1);
    let done = match call.find(key).map(|record| record.expire_at()) {
        Some(current) if conditions.allow(current, wanted) => {
            match ExpireAt::new(wanted as u64).filter(|_| wanted > now_ms) {
                Some(at) => {
                    call.keyspace.set_expiry(key, Some(at));
                    call.notify(EventClass::Generic, "expire", key);
                }
                None => drop(call.delete(key)),
            }
            true
        }
        _ => false,
    };
    call.reply.integer(i64::from(done));
    Ok(())
}

fn persist(call: &mut WriteCall<'_>) -> CommandResult {
    let key = call.args.get(1);
    let had_expiry = call.find(key).is_some_and(|record| record.expire_at().is_some());
    if had_expiry {
        call.keyspace.set_expiry(key, None);
        call.notify(EventClass::Generic, "persist", key);
    }
    call.reply.integer(i64::from(had_expiry));
    Ok(())
}

fn ttl(call: &mut ReadCall<'_>, unit: TimeUnit, absolute: bool) -> CommandResult {
    let expiry = call.peek(call.args.get(1)).map(|record| record.expire_at());
    call.reply.integer(ttl_reply(expiry, call.time, unit, absolute));
    Ok(())
}

/// What TTL and its variants reply for a key or a field: -2 if it is absent, and -1 if it has no expiry.
pub fn ttl_reply(expiry: Option<Option<ExpireAt>>, time: SlotTime, unit: TimeUnit, absolute: bool) -> i64 {
    match expiry {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => {
            let ms = if absolute { time.date_of(at) } else { time.left_ms(at) };
            (if unit == TimeUnit::Seconds { (ms + 500) / 1000 } else { ms }) as i64
        }
    }
}
