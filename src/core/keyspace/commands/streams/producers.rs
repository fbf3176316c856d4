//! The settings and records of idempotent producers: XCFGSET, XIDMPRECORD. `add` has the options of XADD.

use super::arguments;
use crate::keyspace::call::{CommandResult, Commands, Word, Write, WriteCall, integer, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Message, Stream};
use crate::protocol::errors;

pub const COMMANDS: Commands = &[("xcfgset", Write(xcfgset)), ("xidmprecord", Write(xidmprecord))];

/// The options of XCFGSET: name, greatest value and unit.
const SETTINGS: [(&str, u64, &str); 2] = [("IDMP-DURATION", 86_400, "seconds"), ("IDMP-MAXSIZE", 10_000, "entries")];

const NO_SETTING: &str = "ERR At least one parameter must be specified";
const NO_PRODUCER: &str = "ERR producer ID must be non-empty";
const NO_MESSAGE: &str = "ERR idempotent ID must be non-empty";
const OTHER_ENTRY: &str = "ERR IID already exists for this producer with a different stream ID";
const NO_ENTRY: &str = "ERR No such message in stream";

fn xcfgset(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    let messages = call.collection::<Stream>(key)?.ok_or(errors::NO_SUCH_KEY)?.message_count();
    let mut values = [None; SETTINGS.len()];
    for at in (2..args.len()).step_by(2) {
        let word = Word::of(args.get(at));
        let index = SETTINGS.iter().position(|(name, ..)| name.as_bytes() == word.as_slice());
        let index = index.filter(|_| at + 1 < args.len()).ok_or(errors::SYNTAX)?;
        let (name, most, unit) = SETTINGS[index];
        if values[index].is_some() {
            return Err(format!("ERR {name} specified multiple times").into());
        }
        let value = u64::try_from(integer(args, at + 1)?).ok().filter(|value| (1..=most).contains(value));
        values[index] = Some(value.ok_or_else(|| format!("ERR {name} must be between 1 and {most} {unit}"))?);
    }
    let [seconds, messages_max] = values;
    seconds.or(messages_max).ok_or(NO_SETTING)?;
    meter::charge(messages)?;
    call.edit(key, |stream: &mut Stream| (Changed::Yes, stream.configure_producers(seconds, messages_max)))?;
    call.reply.ok();
    Ok(())
}

fn xidmprecord(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms) = (call.args, call.time.date_ms());
    let [key, producer, name] = [1, 2, 3].map(|at| args.get(at));
    let id = arguments::id(args.get(4))?;
    if producer.is_empty() || name.is_empty() {
        return Err(if producer.is_empty() { NO_PRODUCER } else { NO_MESSAGE }.into());
    }
    let message = Message::named(producer, name);
    let stream = call.collection::<Stream>(key)?.ok_or(errors::NO_SUCH_KEY)?;
    stream.entry(id).ok_or(NO_ENTRY)?;
    if stream.remembered(message, now_ms).is_some_and(|known| known != id) {
        return Err(OTHER_ENTRY.into());
    }
    call.edit(key, |stream: &mut Stream| (Changed::Yes, stream.remember(message, id, now_ms)))?;
    call.reply.ok();
    Ok(())
}
