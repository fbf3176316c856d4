//! MC.ADD and MC.FLAGS, which give Redis clients access to memcached flags, for importing and comparing memcached data.

use super::super::strings::{GivenTime, TimeUnit};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall, integer};
use crate::keyspace::value::{Notes, Text, Value};
use crate::protocol::errors;

pub const COMMANDS: Commands = &[("mc.add", Write(add)), ("mc.flags", Read(flags))];

/// `MC.ADD key flags expiry data`. The expiry is a date in milliseconds, or 0.
fn add(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, data) = (call.args.get(1), call.args.get(4));
    let flags = u32::try_from(integer(call.args, 2)?).map_err(|_| errors::NOT_AN_INTEGER)?;
    let given = GivenTime { text: call.args.get(3), unit: TimeUnit::Milliseconds, absolute: true };
    let expire_at = (given.text != b"0").then(|| given.resolve(call.time, "mc.add")).transpose()?;
    call.check_length(data.len() as u64)?;
    let is_absent = call.find(key).is_none();
    if is_absent {
        call.keyspace.put(key, Value::String(Text::noted(data, Notes { flags, ..Notes::default() })), expire_at);
        call.notify(EventClass::String, "set", key);
        if expire_at.is_some() {
            call.notify(EventClass::Generic, "expire", key);
            call.keyspace.remove_if_expired(key);
        }
    }
    call.reply.integer(i64::from(is_absent));
    Ok(())
}

fn flags(call: &mut ReadCall<'_>) -> CommandResult {
    match call.text(call.args.get(1))? {
        Some(text) => call.reply.integer(text.notes().flags.into()),
        None => call.reply.null(),
    }
    Ok(())
}
