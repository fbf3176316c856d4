//! PFADD, PFCOUNT and PFMERGE.

use super::registers::{Observation, REGISTERS, Ranks, count_ranks, estimate};
use super::sketch::{DENSE_BYTES, ESTIMATE_STEPS, PASS_STEPS, Sketch, add_in_place};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall, meter};
use crate::keyspace::value::Text;

pub const COMMANDS: Commands = &[("pfadd", Write(pfadd)), ("pfmerge", Write(pfmerge)), ("pfcount", Read(pfcount))];

fn pfadd(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    call.check_length(DENSE_BYTES as u64)?;
    let stored = call.text(key)?.map(Sketch::of).transpose()?;
    let (is_new, is_dense) = (stored.is_none(), stored.as_ref().is_some_and(Sketch::is_dense));
    let mut sketch = stored.unwrap_or_else(Sketch::empty);
    sketch.bound_runs();
    // Most elements change no register, so avoid copying the sketch for them.
    let mut all = args.from(2).map(Observation::of);
    let first = all.find(|seen| !meter::spend(1) || !sketch.covers(*seen));
    let changes = is_new || first.is_some();
    if changes {
        let rest = first.into_iter().chain(all);
        if is_dense {
            call.keyspace.edit_text(key, |text| text.edit(|bytes| add_in_place(bytes, rest)));
        } else {
            sketch.add(rest);
            let value = sketch.into_text();
            call.keyspace.replace_text(key, value);
        }
        call.notify(EventClass::String, "pfadd", key);
    }
    call.reply.integer(i64::from(changes));
    Ok(())
}

fn pfcount(call: &mut ReadCall<'_>) -> CommandResult {
    let count = if call.args.len() == 2 {
        call.text(call.args.get(1))?.map(Sketch::of).transpose()?.map_or(0, |sketch| sketch.count())
    } else {
        meter::charge(PASS_STEPS + ESTIMATE_STEPS)?;
        let mut ranks = [0; REGISTERS];
        unite(call.args.from(1).map(|key| call.text(key)), &mut ranks)?;
        estimate(&count_ranks(&ranks))
    };
    call.reply.integer(count);
    Ok(())
}

fn pfmerge(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, mut ranks) = (call.args.get(1), [0; REGISTERS]);
    call.check_length(DENSE_BYTES as u64)?;
    let has_dense = unite(call.args.from(1).map(|key| call.text(key)), &mut ranks)?;
    let mut sketch = call.text(key)?.map_or_else(|| Ok(Sketch::empty()), Sketch::of)?;
    if has_dense {
        sketch.make_dense();
    }
    sketch.merge(&ranks);
    let value = sketch.into_text();
    call.keyspace.replace_text(key, value);
    call.notify(EventClass::String, "pfadd", key);
    call.reply.ok();
    Ok(())
}

/// Merges all these sketches into `ranks`. Returns whether any of them is dense.
fn unite<'a>(
    texts: impl Iterator<Item = Result<Option<&'a Text>, ErrorReply>>,
    ranks: &mut Ranks,
) -> Result<bool, ErrorReply> {
    let mut has_dense = false;
    for text in texts.filter_map(Result::transpose) {
        meter::charge(meter::ITEM_STEPS)?;
        let sketch = Sketch::of(text?)?;
        sketch.unite_into(ranks);
        has_dense |= sketch.is_dense();
    }
    Ok(has_dense)
}
