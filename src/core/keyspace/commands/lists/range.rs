//! Commands on list lengths and index ranges: LLEN, LINDEX, LRANGE, LTRIM.

use super::super::arguments::index_range;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall, integer, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::List;

pub const COMMANDS: Commands =
    &[("ltrim", Write(ltrim)), ("llen", Read(llen)), ("lindex", Read(lindex)), ("lrange", Read(lrange))];

fn llen(call: &mut ReadCall<'_>) -> CommandResult {
    let length = call.collection(call.args.get(1))?.map_or(0, List::len);
    call.reply.integer(length as i64);
    Ok(())
}

fn lindex(call: &mut ReadCall<'_>) -> CommandResult {
    let Some(list) = call.collection::<List>(call.args.get(1))? else {
        call.reply.null();
        return Ok(());
    };
    call.reply.bulk_or_null(index_in(integer(call.args, 2)?, list.len()).and_then(|index| list.get(index)));
    Ok(())
}

fn lrange(call: &mut ReadCall<'_>) -> CommandResult {
    let (start, end) = (integer(call.args, 2)?, integer(call.args, 3)?);
    let Some(list) = call.collection::<List>(call.args.get(1))? else {
        call.reply.array(0);
        return Ok(());
    };
    let elements = list.range(index_range(start, end, list.len()));
    meter::charge(elements.len())?;
    call.reply.array(elements.len());
    elements.for_each(|element| call.reply.bulk(element));
    Ok(())
}

fn ltrim(call: &mut WriteCall<'_>) -> CommandResult {
    let (start, end) = (integer(call.args, 2)?, integer(call.args, 3)?);
    let trimmed = call.keyspace.edit_present(call.args.get(1), |list: &mut List| {
        let kept = index_range(start, end, list.len());
        if !meter::spend(meter::of_cutting(list.len() - kept.len(), list.len())) {
            return (Changed::No, ());
        }
        list.remove_range(kept.end..list.len());
        list.remove_range(0..kept.start);
        // Redis notifies the key's watchers even if nothing was trimmed.
        (Changed::Yes, ())
    })?;
    if trimmed.is_some() {
        call.notify_removal(EventClass::List, "ltrim", call.args.get(1));
    }
    call.reply.ok();
    Ok(())
}

/// Resolves a client's index, where negative values count from the end. Returns `None` if it is out of range.
pub fn index_in(given: i64, length: usize) -> Option<usize> {
    let length = length as i64;
    let index = if given < 0 { given.saturating_add(length) } else { given };
    (0..length).contains(&index).then_some(index as usize)
}
