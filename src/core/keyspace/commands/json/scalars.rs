//! The writes that change numbers, strings and booleans.

use super::answer::{Answer, write_all};
use super::update::Update;
use super::{budget_for, check_at_most, path_at, wrong_kind};
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall};
use crate::keyspace::value::Json;
use crate::keyspace::value::json::{JsonError, Kind, Number, unescape};
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands = &[
    ("json.numincrby", Write(|call| calculate(call, "json.numincrby", Number::plus))),
    ("json.nummultby", Write(|call| calculate(call, "json.nummultby", Number::times))),
    ("json.strappend", Write(append)),
    ("json.toggle", Write(toggle)),
];

fn calculate(
    call: &mut WriteCall<'_>,
    event: &'static str,
    operation: fn(Number, Number) -> Result<Number, JsonError>,
) -> CommandResult {
    let (operand, _) = Json::parse(call.args.get(3), &mut budget_for(call.args, 0))?;
    let operand = operand.root().number().ok_or_else(|| wrong_kind(Kind::Number, operand.root()))?;
    let mut text = Vec::new();
    let update = Update { replier: reply_with_numbers, ..Update::new(call.args.get(2), Kind::Number, event) };
    update.run(call, |node, edits, budget| {
        let result = operation(node.number().ok_or(JsonError::Overflow)?, operand)?;
        text.clear();
        result.write(&mut text);
        budget.handle(1)?;
        edits.replace(node, &text, budget)?;
        Ok(Answer::Number(result))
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
    if is_legacy { Answer::Text(&text) } else { Answer::Wrapped(&text) }.write(reply);
}

fn append(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    check_at_most(args, 4)?;
    let (suffix, _) = Json::parse(args.get(args.len() - 1), &mut budget_for(args, 0))?;
    let suffix = suffix.root();
    if suffix.kind() != Kind::String {
        return Err(wrong_kind(Kind::String, suffix));
    }
    let suffix_length = unescape(suffix.inside()).len();
    let path = if args.len() == 4 { args.get(2) } else { b"." };
    Update::new(path, Kind::String, "json.strappend").run(call, |node, edits, budget| {
        budget.scan(node.text().len())?;
        edits.append(node, suffix.inside(), budget)?;
        Ok(Answer::count(unescape(node.inside()).len() + suffix_length))
    })
}

fn toggle(call: &mut WriteCall<'_>) -> CommandResult {
    check_at_most(call.args, 3)?;
    let path = path_at(call.args, 2);
    Update::new(path, Kind::Boolean, "json.toggle").run(call, |node, edits, budget| {
        let is_set = node.text() == b"false";
        let text: &[u8] = if is_set { b"true" } else { b"false" };
        edits.replace(node, text, budget)?;
        Ok(if path.starts_with(b"$") { Answer::Integer(is_set.into()) } else { Answer::Text(text) })
    })
}
