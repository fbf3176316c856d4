//! The writes that change numbers, strings and booleans.

use super::answer::{Answer, write_all};
use super::update::Update;
use super::{budget_for, check_surplus, path_at, wrong_kind};
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall};
use crate::keyspace::value::Json;
use crate::keyspace::value::json::Node;
use crate::keyspace::value::json::{Budget, FloatType, JsonError, Kind, Number, Operation, Path, unescape};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::Level;

pub const COMMANDS: Commands = &[
    ("json.numincrby", Write(|call| calculate(call, "json.numincrby", Operation::Add))),
    ("json.nummultby", Write(|call| calculate(call, "json.nummultby", Operation::Multiply))),
    ("json.numpowby", Write(|call| calculate(call, "json.numpowby", Operation::Power))),
    ("json.strappend", Write(append)),
    ("json.toggle", Write(toggle)),
];

fn calculate(call: &mut WriteCall<'_>, event: &'static str, operation: Operation) -> CommandResult {
    let (operand, _) = Json::parse(call.args.get(3), &mut budget_for(call.keyspace.level(), call.args, 0))?;
    let operand = operand.root().number().ok_or_else(|| wrong_kind(Kind::Number, operand.root()))?;
    let mut text = Vec::new();
    let update = Update { replier: reply_with_numbers, ..Update::new(call.args.get(2), Kind::Number, event) };
    update.run(call, |node, edits, budget| {
        let number = node.number().ok_or(JsonError::Overflow)?;
        let result = match budget.follows_redis() && !node.is_element() {
            true => operation.of_signed(number, operand)?,
            false => operation.of(number, operand).map_err(|_| JsonError::Overflow)?,
        };
        text.clear();
        result.write(&mut text);
        budget.handle(1)?;
        edits.replace(node, &text, budget)?;
        Ok(Answer::Number(result))
    })
}

/// Whether Redis may store another result for this command. It packs an array in the narrowest floats that hold its
/// numbers, and rounds the results of arithmetic to those. The text does not show whether `FPHA` has narrowed it.
pub fn may_round_in_redis(command: &str, args: Args<'_>, document: &Json, is_narrowed: bool) -> bool {
    let operation = match command {
        "json.numincrby" => Operation::Add,
        "json.nummultby" => Operation::Multiply,
        "json.numpowby" => Operation::Power,
        _ => return false,
    };
    let budget = &mut Budget::unmetered(document.text_len() + args.bytes().len()).at_level(Level::NEWEST);
    let operand = Json::parse(args.get(3), budget).ok().and_then(|(operand, _)| operand.root().number());
    let nodes = Path::parse(args.get(2), budget).and_then(|path| path.select(document.root(), budget));
    let holds = |width: FloatType, number: f64| width.round(number).to_bits() == number.to_bits();
    let narrowest_of = |array: Node<'_>| {
        let is_held =
            |width, element: Node<'_>| matches!(element.number(), Some(Number::Float(it)) if holds(width, it));
        let widths = [FloatType::F16, FloatType::BF16, FloatType::F32];
        widths.into_iter().find(|width| array.children().all(|element| is_held(*width, element)))
    };
    let mut widths = std::collections::BTreeMap::new();
    nodes.unwrap_or_default().into_iter().filter(|node| node.is_element()).any(|node| {
        let Some((Number::Float(old), operand)) = node.number().zip(operand) else { return false };
        if is_narrowed {
            return true;
        }
        let array = document.root().parent_of(node);
        let narrowest = *widths.entry(array.range().start).or_insert_with(|| narrowest_of(array));
        narrowest
            .zip(operation.of(Number::Float(old), operand).ok())
            .is_some_and(|(it, new)| !holds(it, new.as_float()))
    })
}

/// RESP3 gets an array even for a legacy path, and RESP2 gets JSON text.
fn reply_with_numbers(answers: &[Answer<'_>], is_legacy: bool, reply: &mut ReplyWriter<'_>) {
    if reply.resp3() {
        return write_all(answers, reply);
    }
    let mut text = Vec::new();
    for answer in answers {
        match answer {
            Answer::Number(number) => number.write(&mut text),
            _ => text.extend_from_slice(b"null"),
        }
        text.push(b',');
    }
    text.pop();
    if is_legacy { reply.bulk(&text) } else { reply.bulk_of(&[b"[", &text, b"]"]) }
}

fn append(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    check_surplus(call.keyspace.level(), args, 4)?;
    let (suffix, _) = Json::parse(args.get(args.len().min(4) - 1), &mut budget_for(call.keyspace.level(), args, 0))?;
    let suffix = suffix.root();
    if suffix.kind() != Kind::String {
        return Err(wrong_kind(Kind::String, suffix));
    }
    let suffix_length = unescape(suffix.inside()).len();
    let path = if args.len() >= 4 { args.get(2) } else { b"." };
    Update::new(path, Kind::String, "json.strappend").run(call, |node, edits, budget| {
        budget.scan(node.text_len())?;
        edits.append(node, suffix.inside(), budget)?;
        Ok(Answer::count(unescape(node.inside()).len() + suffix_length))
    })
}

fn toggle(call: &mut WriteCall<'_>) -> CommandResult {
    super::check_at_most(call.args, 3)?;
    let path = path_at(call.args, 2);
    Update::new(path, Kind::Boolean, "json.toggle").run(call, |node, edits, budget| {
        let is_set = node.flat() == b"false";
        let text: &[u8] = if is_set { b"true" } else { b"false" };
        edits.replace(node, text, budget)?;
        Ok(if Path::looks_legacy(path, budget) { Answer::Text(text) } else { Answer::Integer(is_set.into()) })
    })
}
