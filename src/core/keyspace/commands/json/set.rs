//! The writes that replace, add or remove values of any type. If matches nest, they change only the outermost.

use std::collections::BTreeMap;

use super::{
    NO_KEY, budget_for, check_at_most, check_depth, distinct_length, document_of, length_of, path_at, shared_document,
    store, wrong_arity,
};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall};
use crate::keyspace::value::Json;
use crate::keyspace::value::json::{Addition, Budget, Edits, Kind, Node, Path, merge, outermost};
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

const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
const NOT_STATIC: &str = "ERR wrong static path: only a path of single names and indexes can add a member";
const NO_ELEMENT: &str = "ERR array index out of range";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    IfAbsent,
    IfPresent,
    Merge,
}

/// A value that goes to a path.
struct Assignment<'a> {
    path: &'a [u8],
    value: &'a [u8],
    mode: Mode,
}

impl Assignment<'_> {
    /// The next version of a document, or `None` if the mode or a missing parent prevents the change.
    fn apply(&self, document: Option<&Json>, budget: &mut Budget) -> Result<Option<Json>, ErrorReply> {
        let path = Path::parse(self.path, budget)?;
        let (value, depth) = Json::parse(self.value, budget)?;
        let document = match (document, self.mode) {
            (None, Mode::IfPresent) => return Ok(None),
            (Some(_), Mode::IfAbsent) if path.is_root() => return Ok(None),
            (_, Mode::Merge) if path.is_root() => {
                return Ok(Some(merge(document.map(Json::root), value.root(), budget)?));
            }
            _ if path.is_root() => return Ok(Some(value)),
            (None, _) => return Err(NOT_AT_ROOT.into()),
            (Some(document), _) => document,
        };
        let nodes = path.select(document.root(), budget)?;
        // The next assignment of `JSON.MSET` starts without them.
        budget.release_matches(nodes.len());
        let nodes = outermost(nodes);
        if self.mode == if nodes.is_empty() { Mode::IfPresent } else { Mode::IfAbsent } {
            return Ok(None);
        }
        let merged = |old: Option<Node<'_>>, budget: &mut Budget| {
            (self.mode == Mode::Merge).then(|| merge(old, value.root(), budget)).transpose()
        };
        let mut edits = Edits::default();
        for node in &nodes {
            check_depth(node.depth(), depth)?;
            edits.replace(*node, merged(Some(*node), budget)?.as_ref().unwrap_or(&value).text(), budget)?;
        }
        if nodes.is_empty() {
            let (object, name) = match path.addition(document.root(), budget)? {
                Addition::Member(object, name) => (object, name),
                Addition::NoParent => return Ok(None),
                Addition::Element => return Err(NO_ELEMENT.into()),
                Addition::Ambiguous => return Err(NOT_STATIC.into()),
            };
            check_depth(object.depth() + 1, depth)?;
            let member = [b"\"", name, b"\":", merged(None, budget)?.as_ref().unwrap_or(&value).text()].concat();
            edits.append(object, &member, budget)?;
        }
        Ok(Some(edits.apply(document, budget)?))
    }
}

fn assign(call: &mut WriteCall<'_>, mode: Mode, event: &str) -> CommandResult {
    let args = call.args;
    let document = document_of(call.find(args.get(1)))?;
    let assignment = Assignment { path: args.get(2), value: args.get(3), mode };
    match assignment.apply(document, &mut budget_for(args, length_of(document)))? {
        Some(document) => {
            store(call, args.get(1), document, event);
            call.reply.ok();
        }
        None => call.reply.null(),
    }
    Ok(())
}

fn mode_of(args: Args<'_>) -> Result<Mode, ErrorReply> {
    let mut mode = Mode::Set;
    let mut words = args.from(4).map(Word::of);
    while let Some(word) = words.next() {
        match word.as_slice() {
            b"NX" if mode == Mode::Set => mode = Mode::IfAbsent,
            b"XX" if mode == Mode::Set => mode = Mode::IfPresent,
            // Redis would store arrays of floats with this precision. Here they keep all of theirs.
            b"FPHA"
                if words.next().is_some_and(|it| matches!(it.as_slice(), b"BF16" | b"FP16" | b"FP32" | b"FP64")) => {}
            b"FORMAT" => return Err(super::get::NO_FORMAT.into()),
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    Ok(mode)
}

fn set(call: &mut WriteCall<'_>) -> CommandResult {
    assign(call, mode_of(call.args)?, "json.set")
}

fn merge_patch(call: &mut WriteCall<'_>) -> CommandResult {
    assign(call, Mode::Merge, "json.merge")
}

/// Each assignment sees those before it.
fn set_several(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    if args.len() % 3 != 1 {
        return Err(wrong_arity(args));
    }
    let keys = || args.from(1).step_by(3);
    let stored = keys().map(|key| document_of(call.find(key))).collect::<Result<Vec<_>, _>>()?;
    let budget = &mut budget_for(args, distinct_length(keys().zip(stored.iter().copied())));
    let mut changed = BTreeMap::new();
    for (at, stored) in (1..).step_by(3).zip(stored) {
        let assignment = Assignment { path: args.get(at + 1), value: args.get(at + 2), mode: Mode::Set };
        if let Some(document) = assignment.apply(changed.get(args.get(at)).or(stored), budget)? {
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
    check_at_most(args, 3)?;
    let key = args.get(1);
    let document = shared_document(call, key)?;
    let budget = &mut budget_for(args, length_of(document.as_deref()));
    let path = Path::parse(path_at(args, 2), budget)?;
    let Some(document) = document else {
        call.reply.integer(0);
        return Ok(());
    };
    let nodes = outermost(path.select(document.root(), budget)?);
    let mut rest = None;
    if !path.is_root() && !nodes.is_empty() {
        let mut edits = Edits::default();
        nodes.iter().for_each(|node| edits.remove(*node, *node));
        rest = Some(edits.apply(&document, budget)?);
    }
    match rest.filter(|rest| !rest.root().inside().is_empty()) {
        Some(rest) => store(call, key, rest, "json.del"),
        None if nodes.is_empty() => {}
        None => {
            call.keyspace.remove(key);
            call.notify(EventClass::Module, "json.del", key);
        }
    }
    call.reply.integer(nodes.len() as i64);
    Ok(())
}

/// Empties arrays and objects, and sets numbers to zero. Only those that change are counted.
fn clear(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    check_at_most(args, 3)?;
    let document = shared_document(call, args.get(1))?.ok_or(NO_KEY)?;
    let budget = &mut budget_for(args, document.text().len());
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
        if cleared != node.text() {
            edits.replace(node, cleared, budget)?;
            count += 1;
        }
    }
    if count > 0 {
        store(call, args.get(1), edits.apply(&document, budget)?, "json.clear");
    }
    call.reply.integer(count);
    Ok(())
}
