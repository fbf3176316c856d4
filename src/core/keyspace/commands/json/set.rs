//! The writes that replace, add or remove values of any type.

use std::collections::BTreeMap;

use super::assignment::{Assignment, Mode};
use super::{
    NO_KEY, budget_for, check_surplus, distinct_length, document_of, length_of, path_at, shared_document, store,
    wrong_arity,
};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall};
use crate::keyspace::value::json::{Edits, FloatType, Kind, Path, outermost, remove_all};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[
    ("json.clear", Write(clear)),
    ("json.del", Write(delete)),
    ("json.forget", Write(delete)),
    ("json.merge", Write(merge_patch)),
    ("json.mset", Write(set_several)),
    ("json.set", Write(set)),
];

fn assign(call: &mut WriteCall<'_>, mode: Mode, floats: Option<FloatType>, event: &str) -> CommandResult {
    let args = call.args;
    let document = document_of(call.find(args.get(1)))?;
    let budget = &mut budget_for(call.keyspace.level(), args, length_of(document));
    let mut assignment = Assignment::parse(args.get(2), args.get(3), mode, budget)?;
    if let Some(floats) = floats.filter(|_| budget.follows_redis()) {
        assignment.narrow(floats, budget)?;
    }
    match assignment.apply(document, budget)? {
        Some(document) => {
            store(call, args.get(1), document, event);
            call.reply.ok();
        }
        None => call.reply.null(),
    }
    Ok(())
}

fn options(args: Args<'_>) -> Result<(Mode, Option<FloatType>), ErrorReply> {
    let mut floats = None;
    let mut mode = Mode::Set;
    let mut words = args.from(4).map(Word::of);
    while let Some(word) = words.next() {
        match word.as_slice() {
            b"NX" if mode == Mode::Set => mode = Mode::IfAbsent,
            b"XX" if mode == Mode::Set => mode = Mode::IfPresent,
            b"FPHA" => {
                floats = Some(match words.next().ok_or(errors::SYNTAX)?.as_slice() {
                    b"BF16" => FloatType::BF16,
                    b"FP16" => FloatType::F16,
                    b"FP32" => FloatType::F32,
                    b"FP64" => FloatType::F64,
                    _ => return Err(errors::SYNTAX.into()),
                });
            }
            b"FORMAT" => return Err(super::get::NO_FORMAT.into()),
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    Ok((mode, floats))
}

fn set(call: &mut WriteCall<'_>) -> CommandResult {
    let (mode, floats) = options(call.args)?;
    assign(call, mode, floats, "json.set")
}

fn merge_patch(call: &mut WriteCall<'_>) -> CommandResult {
    assign(call, Mode::Merge, None, "json.merge")
}

fn set_several(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    if args.len() % 3 != 1 {
        return Err(wrong_arity(args));
    }
    let keys = || args.from(1).step_by(3);
    let stored = keys().map(|key| document_of(call.find(key))).collect::<Result<Vec<_>, _>>()?;
    let budget = &mut budget_for(call.keyspace.level(), args, distinct_length(keys().zip(stored.iter().copied())));
    let mut changed = BTreeMap::new();
    for (at, stored) in (1..).step_by(3).zip(stored) {
        let assignment = Assignment::parse(args.get(at + 1), args.get(at + 2), Mode::Set, budget)?;
        let next = match changed.get(args.get(at)) {
            Some(changed) if budget.follows_redis() => assignment.apply_as_matched(stored, changed, budget)?,
            changed => assignment.apply(changed.or(stored), budget)?,
        };
        if let Some(document) = next {
            changed.insert(args.get(at), document);
        }
    }
    for key in keys() {
        if let Some(document) = changed.remove(key) {
            store(call, key, document, "json.mset");
        }
    }
    call.reply.ok();
    Ok(())
}

fn delete(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    check_surplus(call.keyspace.level(), args, 3)?;
    let key = args.get(1);
    let document = shared_document(call, key)?;
    let budget = &mut budget_for(call.keyspace.level(), args, length_of(document.as_deref()));
    let path = Path::parse(path_at(args, 2), budget)?;
    let Some(document) = document else {
        call.reply.integer(0);
        return Ok(());
    };
    let nodes = path.select(document.root(), budget)?;
    let (rest, count) = if path.is_root() || nodes.is_empty() {
        (None, nodes.len())
    } else if budget.follows_redis() {
        remove_all(document.root(), nodes, budget).map(|(rest, count)| (Some(rest), count))?
    } else {
        let nodes = outermost(nodes);
        let mut edits = Edits::default();
        nodes.iter().for_each(|node| edits.remove(*node, *node));
        (Some(edits.apply(document.root(), budget)?), nodes.len())
    };
    match rest.filter(|rest| !rest.root().is_empty()) {
        Some(rest) => store(call, key, rest, "json.del"),
        None if count == 0 => {}
        None => {
            call.keyspace.remove(key);
            call.notify(EventClass::Module, "json.del", key);
        }
    }
    call.reply.integer(count as i64);
    Ok(())
}

/// Empties arrays and objects, and sets numbers to zero. Only those that change are counted.
fn clear(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    check_surplus(call.keyspace.level(), args, 3)?;
    let document = shared_document(call, args.get(1))?.ok_or(NO_KEY)?;
    let budget = &mut budget_for(call.keyspace.level(), args, document.text_len());
    let nodes = Path::parse(path_at(args, 2), budget)?.select(document.root(), budget)?;
    let mut edits = Edits::default();
    let mut count = 0;
    for node in outermost(nodes) {
        let cleared: &[u8] = match node.kind() {
            Kind::Array => b"[]",
            Kind::Object => b"{}",
            Kind::Number if node.number().is_some_and(|number| number.as_float() != 0.0) => b"0",
            _ => continue,
        };
        if node.is_split() || cleared != node.flat() {
            edits.replace(node, cleared, budget)?;
            count += 1;
        }
    }
    if count > 0 {
        store(call, args.get(1), edits.apply(document.root(), budget)?, "json.clear");
    }
    call.reply.integer(count);
    Ok(())
}
