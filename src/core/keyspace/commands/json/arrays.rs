//! The writes that change arrays.

use super::answer::Answer;
use super::update::Update;
use super::{budget_for, check_surplus, child_count, path_at};
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall, integer};
use crate::keyspace::value::Json;
use crate::keyspace::value::json::{Kind, Node};
use crate::topology::history::JSON_8_8_FROM;

pub const COMMANDS: Commands = &[
    ("json.arrappend", Write(|call| insert(call, None, 3, "json.arrappend"))),
    ("json.arrinsert", Write(|call| insert(call, Some(integer(call.args, 3)?), 4, "json.arrinsert"))),
    ("json.arrpop", Write(pop)),
    ("json.arrtrim", Write(trim)),
];

const OUT_OF_BOUNDS: &str = "ERR index out of bounds";

fn element(array: Node<'_>, index: i64) -> Node<'_> {
    array.children().nth(index as usize).expect("the index is within the array")
}

/// The element that an index stands for in an array that has some. An index beyond an end stands for that end.
fn clamped(index: i64, length: i64) -> i64 {
    if index < 0 { index + length } else { index }.clamp(0, length - 1)
}

/// Inserts the arguments from `values_at` on, before an index or else at the end.
fn insert(call: &mut WriteCall<'_>, index: Option<i64>, values_at: usize, event: &'static str) -> CommandResult {
    let args = call.args;
    let budget = &mut budget_for(call.keyspace.level(), args, 0);
    let mut elements = Vec::new();
    let mut depth = 0;
    for value in args.from(values_at) {
        let (value, its_depth) = Json::parse(value, budget)?;
        depth = depth.max(its_depth);
        value.root().write_to(&mut elements);
        elements.push(b',');
    }
    elements.pop();
    Update::new(args.get(2), Kind::Array, event).run(call, |array, edits, budget| {
        budget.check_depth(array.depth() + 1 + depth)?;
        let length = child_count(array, budget)?;
        match index.map_or(length, |index| if index < 0 { index + length } else { index }) {
            index if index == length => edits.append(array, &elements, budget)?,
            index if (0..length).contains(&index) => edits.insert_before(element(array, index), &elements, budget)?,
            _ => return Err(OUT_OF_BOUNDS.into()),
        }
        Ok(Answer::Integer(length + (args.len() - values_at) as i64))
    })
}

fn pop(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    check_surplus(call.keyspace.level(), args, 4)?;
    let index = if args.len() >= 4 { integer(args, 3) } else { Ok(-1) };
    if call.keyspace.level() >= JSON_8_8_FROM && args.len() >= 4 && args.is(2, "format") && index.is_err() {
        return Err(super::get::NO_FORMAT.into());
    }
    let index = if call.keyspace.level() >= JSON_8_8_FROM { index.unwrap_or(-1) } else { index? };
    Update::new(path_at(args, 2), Kind::Array, "json.arrpop").run(call, |array, edits, budget| {
        let length = child_count(array, budget)?;
        if length == 0 {
            return Ok(Answer::Null);
        }
        let popped = element(array, clamped(index, length));
        budget.output(popped.text_len())?;
        edits.remove(popped, popped);
        Ok(Answer::Built(popped.text().into_owned()))
    })
}

/// Both bounds are inclusive.
fn trim(call: &mut WriteCall<'_>) -> CommandResult {
    let start = integer(call.args, 3)?;
    let stop = integer(call.args, 4)?;
    Update::new(call.args.get(2), Kind::Array, "json.arrtrim").run(call, |array, edits, budget| {
        let length = child_count(array, budget)?;
        if length == 0 {
            return Ok(Answer::Integer(0));
        }
        let is_emptied = start >= length || clamped(start, length) > clamped(stop, length);
        let kept = if is_emptied { 0..0 } else { clamped(start, length)..clamped(stop, length) + 1 };
        for removed in [0..kept.start, kept.end..length].into_iter().filter(|range| !range.is_empty()) {
            budget.pass(array)?;
            edits.remove(element(array, removed.start), element(array, removed.end - 1));
        }
        Ok(Answer::Integer(kept.end - kept.start))
    })
}
