//! Commands that address elements by index or value: LSET, LINSERT, LREM.

use std::ops::Range;

use super::position::offsets_of;
use super::range::index_in;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall, integer, meter};

use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::List;
use crate::protocol::errors;

pub const COMMANDS: Commands = &[("lset", Write(lset)), ("linsert", Write(linsert)), ("lrem", Write(lrem))];

const INDEX_OUT_OF_RANGE: &str = "ERR index out of range";

fn lset(call: &mut WriteCall<'_>) -> CommandResult {
    let (given, element) = (integer(call.args, 2), call.args.get(3));
    let set = call.keyspace.edit_present(call.args.get(1), |list: &mut List| {
        match given.map(|given| index_in(given, list.len())) {
            Ok(Some(index)) => {
                list.replace(index, element);
                (Changed::Yes, Ok(()))
            }
            Ok(None) => (Changed::No, Err(INDEX_OUT_OF_RANGE.into())),
            Err(error) => (Changed::No, Err(error)),
        }
    })?;
    set.ok_or(errors::NO_SUCH_KEY)??;
    call.notify(EventClass::List, "lset", call.args.get(1));
    call.reply.ok();
    Ok(())
}

fn linsert(call: &mut WriteCall<'_>) -> CommandResult {
    let after = call.args.is(2, "after");
    if !after && !call.args.is(2, "before") {
        return Err(errors::SYNTAX.into());
    }
    let (pivot, element) = (call.args.get(3), call.args.get(4));
    let length = call.keyspace.edit_present(call.args.get(1), |list: &mut List| {
        // Unlike in Redis, the encoding does not change if nothing is inserted.
        let Some(index) = offsets_of(list.iter(), pivot).next() else { return (Changed::No, -1) };
        list.insert(index + usize::from(after), element);
        (Changed::Yes, list.len() as i64)
    })?;
    if length > Some(0) {
        call.notify(EventClass::List, "linsert", call.args.get(1));
    }
    call.reply.integer(length.unwrap_or(0));
    Ok(())
}

fn lrem(call: &mut WriteCall<'_>) -> CommandResult {
    let (count, element) = (integer(call.args, 2)?, call.args.get(3));
    let mut has_memory = true;
    let removed = call.keyspace.edit_present(call.args.get(1), |list: &mut List| {
        let runs = runs_of(list, element, count);
        let removed: usize = runs.iter().map(Range::len).sum();
        // Many ranges are removed by rebuilding the list.
        let rebuilding = list.len() * meter::ITEM_STEPS + meter::of_bytes(list.heap_bytes() as usize);
        has_memory = meter::try_hold((runs.len() as u64 * meter::LEAF_BYTES).min(list.heap_bytes()) as usize);
        if !has_memory || !meter::spend(removed + rebuilding.min(runs.len() * 2 * meter::BUILD_STEPS)) {
            return (Changed::No, 0);
        }
        list.remove_ranges(&runs);
        (Changed::when(removed > 0), removed)
    })?;
    if !has_memory {
        return Err(errors::WORKING_MEMORY.into());
    }
    if removed > Some(0) {
        call.notify_removal(EventClass::List, "lrem", call.args.get(1));
    }
    call.reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}

/// The sorted index ranges of the elements that LREM removes.
fn runs_of(list: &List, element: &[u8], count: i64) -> Vec<Range<usize>> {
    let wanted = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let mut runs: Vec<Range<usize>> = Vec::new();
    // The caller finds out that memory has run out.
    let add = |runs: &mut Vec<Range<usize>>, at| {
        if meter::try_hold(2 * size_of::<Range<usize>>()) {
            runs.push(at..at + 1);
        }
    };
    if count >= 0 {
        offsets_of(list.iter(), element).take(wanted).for_each(|at| match runs.last_mut() {
            Some(run) if run.end == at => run.end += 1,
            _ => add(&mut runs, at),
        });
        return runs;
    }
    offsets_of(list.iter().rev(), element).take(wanted).map(|after| list.len() - 1 - after).for_each(|at| {
        match runs.last_mut() {
            Some(run) if run.start == at + 1 => run.start = at,
            _ => add(&mut runs, at),
        }
    });
    runs.reverse();
    runs
}
