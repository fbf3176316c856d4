//! The reads that describe each match. They differ, as in Redis, in what they return for a missing key or path.

use super::answer::{Answer, write_all};
use super::{
    NO_KEY, NO_PATH, budget_for, check_surplus, child_count, document_of, length_of, no_match_of, path_at, wrong_kind,
};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, integer};
use crate::keyspace::value::Json;
use crate::keyspace::value::json::{Budget, JsonError, Kind, Node, NumberEquality, Path, are_equal, unescape};

pub const COMMANDS: Commands = &[
    ("json.arrindex", Read(array_index)),
    ("json.arrlen", Read(array_length)),
    ("json.debug", Read(memory)),
    ("json.objkeys", Read(object_names)),
    ("json.objlen", Read(object_length)),
    ("json.resp", Read(as_resp)),
    ("json.strlen", Read(string_length)),
    ("json.type", Read(type_names)),
];

/// What a missing key gives.
#[derive(Clone, Copy)]
enum NoKey {
    Null,
    /// A path with `$` gives an error.
    NullIfLegacy,
    Error,
    /// Zero for a legacy path, and otherwise no matches.
    Nothing,
}

/// What a legacy path without a match gives.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NoMatch {
    Null,
    Error,
}

#[derive(Clone, Copy)]
struct Inspection {
    /// The position of the key, which the path follows.
    key_at: usize,
    arguments_max: usize,
    /// The type that it applies to, unless it applies to all.
    kind: Option<Kind>,
    no_key: NoKey,
    no_match: NoMatch,
    /// The error for a legacy path that matches a value of another type.
    mismatch: fn(Kind, Node<'_>) -> ErrorReply,
}

enum Answers<'a> {
    One(Answer<'a>),
    Each(Vec<Answer<'a>>),
}

impl Inspection {
    const fn new(kind: Option<Kind>, no_key: NoKey, no_match: NoMatch) -> Self {
        Self { key_at: 1, arguments_max: 3, kind, no_key, no_match, mismatch: wrong_kind }
    }

    /// Makes a value of another type count as no match.
    const fn ignoring_other_types(self) -> Self {
        Self { mismatch: |kind, _| no_match_of(kind), ..self }
    }

    fn answers<'a>(
        self,
        call: &ReadCall<'a>,
        mut answer: impl FnMut(Node<'a>, &mut Budget) -> Result<Answer<'a>, JsonError>,
    ) -> Result<Answers<'a>, ErrorReply> {
        check_surplus(call.keyspace.level(), call.args, self.arguments_max)?;
        let document = document_of(call.find(call.args.get(self.key_at)))?;
        let budget = &mut budget_for(call.keyspace.level(), call.args, length_of(document));
        let path = Path::parse(path_at(call.args, self.key_at + 1), budget)?;
        let Some(document) = document else {
            return match (self.no_key, path.is_legacy()) {
                (NoKey::Null, _) | (NoKey::NullIfLegacy, true) => Ok(Answers::One(Answer::Null)),
                (NoKey::Error | NoKey::NullIfLegacy, _) => Err(NO_KEY.into()),
                (NoKey::Nothing, true) => Ok(Answers::One(Answer::Integer(0))),
                (NoKey::Nothing, false) => Ok(Answers::Each(Vec::new())),
            };
        };
        let nodes = path.select(document.root(), budget)?;
        let other_kind = |node: Node<'_>| self.kind.filter(|kind| *kind != node.kind());
        if !path.is_legacy() {
            let each = nodes
                .into_iter()
                .map(|node| other_kind(node).map_or_else(|| answer(node, budget), |_| Ok(Answer::Null)));
            return Ok(Answers::Each(each.collect::<Result<_, _>>()?));
        }
        match nodes.first() {
            None if self.no_match == NoMatch::Null => Ok(Answers::One(Answer::Null)),
            None => Err(NO_PATH.into()),
            Some(&node) if let Some(expected) = other_kind(node) => Err((self.mismatch)(expected, node)),
            Some(&node) => Ok(Answers::One(answer(node, budget)?)),
        }
    }

    fn run<'a>(
        self,
        call: &mut ReadCall<'a>,
        answer: impl FnMut(Node<'a>, &mut Budget) -> Result<Answer<'a>, JsonError>,
    ) -> CommandResult {
        self.answers(call, answer).map(|answers| answers.write(call))
    }
}

impl Answers<'_> {
    fn write(&self, call: &mut ReadCall<'_>) {
        match self {
            Self::One(answer) => answer.write(&mut call.reply),
            Self::Each(answers) => write_all(answers, &mut call.reply),
        }
    }
}

fn length<'a>(node: Node<'a>, budget: &mut Budget) -> Result<Answer<'a>, JsonError> {
    child_count(node, budget).map(Answer::Integer)
}

fn array_length(call: &mut ReadCall<'_>) -> CommandResult {
    Inspection::new(Some(Kind::Array), NoKey::NullIfLegacy, NoMatch::Error).ignoring_other_types().run(call, length)
}

fn object_length(call: &mut ReadCall<'_>) -> CommandResult {
    Inspection::new(Some(Kind::Object), NoKey::NullIfLegacy, NoMatch::Null).run(call, length)
}

fn object_names(call: &mut ReadCall<'_>) -> CommandResult {
    Inspection::new(Some(Kind::Object), NoKey::NullIfLegacy, NoMatch::Null)
        .ignoring_other_types()
        .run(call, Answer::names)
}

fn string_length(call: &mut ReadCall<'_>) -> CommandResult {
    Inspection::new(Some(Kind::String), NoKey::NullIfLegacy, NoMatch::Error).run(call, |node, budget| {
        budget.scan(node.text_len())?;
        Ok(Answer::count(unescape(node.inside()).len()))
    })
}

fn as_resp(call: &mut ReadCall<'_>) -> CommandResult {
    Inspection::new(None, NoKey::Null, NoMatch::Error).run(call, Answer::tree)
}

fn memory(call: &mut ReadCall<'_>) -> CommandResult {
    let inspection =
        Inspection { key_at: 2, arguments_max: 4, ..Inspection::new(None, NoKey::Nothing, NoMatch::Error) };
    inspection.run(call, |node, _| Ok(Answer::count(node.text_len())))
}

fn type_names(call: &mut ReadCall<'_>) -> CommandResult {
    let inspection = Inspection::new(None, NoKey::Null, NoMatch::Null);
    let answers = inspection.answers(call, |node, _| Ok(Answer::Text(node.type_name().as_bytes())))?;
    if call.reply.resp3() {
        call.reply.array(1);
    }
    answers.write(call);
    Ok(())
}

/// The end is exclusive, and zero stands for the array's length.
fn array_index(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let (wanted, _) = Json::parse(args.get(3), &mut budget_for(call.keyspace.level(), args, 0))?;
    let bound = |position| if position < args.len() { integer(args, position) } else { Ok(0) };
    let start = bound(4)?;
    let end = bound(5)?;
    super::check_at_most(args, 6)?;
    let inspection =
        Inspection { arguments_max: 6, ..Inspection::new(Some(Kind::Array), NoKey::Error, NoMatch::Error) };
    inspection.run(call, |array, budget| {
        budget.scan(array.text_len())?;
        let length = array.count() as i64;
        let start = if start < 0 { start + length } else { start.min(length - 1) };
        let end = if end <= 0 { end + length } else { end };
        for (index, element) in (0..end).zip(array.children()).filter(|(index, _)| *index >= start) {
            if are_equal(element, wanted.root(), NumberEquality::BySpelling, budget)? {
                return Ok(Answer::Integer(index));
            }
        }
        Ok(Answer::Integer(-1))
    })
}
