//! RENAME, RENAMENX, COPY and MOVE, within one shard.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, integer, meter};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{ExpireAt, Value, shifted};
use crate::protocol::errors;
use crate::topology::Database;
use crate::topology::history::DATABASES_FROM;

pub const COMMANDS: Commands =
    &[("rename", Write(rename)), ("renamenx", Write(renamenx)), ("copy", Write(copy)), ("move", Write(move_key))];

fn rename(call: &mut WriteCall<'_>) -> CommandResult {
    call.find(call.args.get(1)).ok_or(errors::NO_SUCH_KEY)?;
    relocate(call, call.keyspace.selected(call.args.get(2)));
    call.reply.ok();
    Ok(())
}

fn renamenx(call: &mut WriteCall<'_>) -> CommandResult {
    call.find(call.args.get(1)).ok_or(errors::NO_SUCH_KEY)?;
    let free = call.keyspace.peek(call.args.get(2)).is_none();
    if free {
        relocate(call, call.keyspace.selected(call.args.get(2)));
    }
    call.reply.integer(i64::from(free));
    Ok(())
}

fn move_key(call: &mut WriteCall<'_>) -> CommandResult {
    let to = FullKey::new(database_at(call, 2)?, call.args.get(1));
    if to.database == call.keyspace.selection().database {
        return Err(errors::SAME_OBJECT.into());
    }
    let goes = call.find(to.bytes).is_some() && is_free(call, to);
    if goes {
        relocate(call, to);
    }
    call.reply.integer(i64::from(goes));
    Ok(())
}

/// A large value is shared by both keys until one of them is changed.
fn copy(call: &mut WriteCall<'_>) -> CommandResult {
    let (database, replace) = parse_copy_options(call)?;
    let (from, to) = (call.keyspace.selected(call.args.get(1)), FullKey::new(database, call.args.get(2)));
    if from == to {
        return Err(errors::SAME_OBJECT.into());
    }
    let done = match call.find(from.bytes).map(|record| (record.value.clone(), record.expire_at())) {
        Some((value, expire_at)) if replace || is_free(call, to) => {
            put_from(call, from, to, value, expire_at);
            call.keyspace.notify_at(EventClass::Generic, "copy_to", to);
            true
        }
        _ => false,
    };
    call.reply.integer(i64::from(done));
    Ok(())
}

/// Checks expiry too, because an expired key in another database may not have been removed yet.
fn is_free(call: &WriteCall<'_>, key: FullKey<'_>) -> bool {
    call.keyspace.live(key, call.keyspace.log_time()).is_none()
}

/// Moves the value without cloning it, so that its bytes stay unshared.
fn relocate(call: &mut WriteCall<'_>, to: FullKey<'_>) {
    let from = call.keyspace.selected(call.args.get(1));
    if from != to
        && let Some(record) = call.keyspace.take(from.bytes)
    {
        let expire_at = record.expire_at();
        put_from(call, from, to, record.into_value(), expire_at);
        let events = if from.database == to.database { ["rename_from", "rename_to"] } else { ["move_from", "move_to"] };
        call.keyspace.notify_at(EventClass::Generic, events[0], from);
        call.keyspace.notify_at(EventClass::Generic, events[1], to);
    }
}

/// Stores a value that comes from another key, whose slot may have a different time.
fn put_from(
    call: &mut WriteCall<'_>,
    from: FullKey<'_>,
    to: FullKey<'_>,
    mut value: Value,
    expire_at: Option<ExpireAt>,
) {
    let clocks = call.keyspace.slot_clocks(from, call.keyspace.log_time());
    let [from, at] = [from, to].map(|key| call.keyspace.time_of(Some(key), call.keyspace.log_time()).distance_ms);
    let by_ms = from - at;
    let shifted_fields = value.next_field_expiry().map_or(0, |_| value.stream_size() as usize);
    if by_ms != 0 && meter::spend(shifted_fields * 2 * meter::BUILD_STEPS) {
        value.shift_expiries(by_ms);
    }
    call.keyspace.put_moved(to, value, clocks, |keyspace, value| {
        keyspace.within(to.database).put_as_new(to.bytes, value, expire_at.map(|at| shifted(at, by_ms)));
    });
}

/// The database of the copy, and whether REPLACE is given.
fn parse_copy_options(call: &WriteCall<'_>) -> Result<(Database, bool), ErrorReply> {
    let args = call.args;
    let (mut database, mut replace, mut position) = (call.keyspace.selection().database, false, 3);
    while position < args.len() {
        match Word::of(args.get(position)).as_slice() {
            b"REPLACE" => replace = true,
            b"DB" if position + 1 < args.len() => {
                position += 1;
                database = database_at(call, position)?;
            }
            _ => return Err(errors::SYNTAX.into()),
        }
        position += 1;
    }
    Ok((database, replace))
}

fn database_at(call: &WriteCall<'_>, position: usize) -> Result<Database, ErrorReply> {
    let number = i32::try_from(integer(call.args, position)?).map_err(|_| errors::NOT_AN_INT32)?;
    let named = call.keyspace.selection().select(number.into()).map(|selection| selection.database);
    Ok(named
        .filter(|database| database.is_first() || call.keyspace.level() >= DATABASES_FROM)
        .ok_or(errors::DB_INDEX)?)
}
