//! EXPIRE, TTL and their variants.

use crate::keyspace::apply::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, integer,
};
use crate::keyspace::apply::events::EventClass;
use crate::keyspace::store::record::ExpireAt;
use crate::protocol::errors;

/// The command handlers of this module.
pub const COMMANDS: Commands = &[
    ("expire", Write(|call| expire(call, EXPIRE))),
    ("pexpire", Write(|call| expire(call, PEXPIRE))),
    ("expireat", Write(|call| expire(call, EXPIREAT))),
    ("pexpireat", Write(|call| expire(call, PEXPIREAT))),
    ("persist", Write(persist)),
    ("ttl", Read(|call| ttl(call, TTL))),
    ("pttl", Read(|call| ttl(call, PTTL))),
    ("expiretime", Read(|call| ttl(call, EXPIRETIME))),
    ("pexpiretime", Read(|call| ttl(call, PEXPIRETIME))),
];

/// How a command of the EXPIRE family takes its time.
#[derive(Clone, Copy, Debug)]
struct ExpireForm {
    name: &'static str,
    seconds: bool,
    absolute: bool,
}

const EXPIRE: ExpireForm = ExpireForm { name: "expire", seconds: true, absolute: false };
const PEXPIRE: ExpireForm = ExpireForm { name: "pexpire", seconds: false, absolute: false };
const EXPIREAT: ExpireForm = ExpireForm { name: "expireat", seconds: true, absolute: true };
const PEXPIREAT: ExpireForm = ExpireForm { name: "pexpireat", seconds: false, absolute: true };

/// How a command of the TTL family gives its time.
#[derive(Clone, Copy, Debug)]
struct TtlForm {
    seconds: bool,
    absolute: bool,
}

const TTL: TtlForm = TtlForm { seconds: true, absolute: false };
const PTTL: TtlForm = TtlForm { seconds: false, absolute: false };
const EXPIRETIME: TtlForm = TtlForm { seconds: true, absolute: true };
const PEXPIRETIME: TtlForm = TtlForm { seconds: false, absolute: true };

/// Under which conditions an expiry is set.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    none_yet: bool,
    has_one: bool,
    later: bool,
    earlier: bool,
}

impl Conditions {
    /// Parses the condition keywords.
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

fn expire(call: &mut WriteCall<'_>, form: ExpireForm) -> CommandResult {
    let conditions = Conditions::parse(call.args.from(3))?;
    let number = integer(call.args, 2)?;
    let now_ms = call.now_ms() as i64;
    let number = if form.seconds { number.checked_mul(1000) } else { Some(number) };
    let wanted = number.and_then(|number| number.checked_add(call.time.origin_ms(form.absolute)));
    let wanted = wanted.ok_or_else(|| errors::invalid_expire(form.name))?;
    let key = call.args.get(1);
    let done = match call.find(key).map(|record| record.expire_at) {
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
    let had_expiry = call.find(key).is_some_and(|record| record.expire_at.is_some());
    if had_expiry {
        call.keyspace.set_expiry(key, None);
        call.notify(EventClass::Generic, "persist", key);
    }
    call.reply.integer(i64::from(had_expiry));
    Ok(())
}

fn ttl(call: &mut ReadCall<'_>, form: TtlForm) -> CommandResult {
    let answer = match call.peek(call.args.get(1)).map(|record| record.expire_at) {
        None => -2,
        Some(None) => -1,
        Some(Some(at)) => {
            let ms = if form.absolute { call.time.date_of(at) } else { call.time.left_ms(at) };
            (if form.seconds { (ms + 500) / 1000 } else { ms }) as i64
        }
    };
    call.reply.integer(answer);
    Ok(())
}
