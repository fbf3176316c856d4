//! `JSON.GET` and `JSON.MGET`, which return JSON text.

use std::collections::BTreeSet;

use super::answer::{Answer, write_all};
use super::{NO_PATH, budget_for, distinct_length, document_of, length_of, path_at};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Word};
use crate::keyspace::value::json::{Budget, JsonError, Layout, Node, Path, quote};
use crate::keyspace::value::{Collection, Json};
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("json.get", Read(get)), ("json.mget", Read(get_several))];

pub const NO_FORMAT: &str = "ERR the option FORMAT is not supported; values are always JSON text";

/// Separates the options from the paths, which may come in any order.
pub fn options(args: Args<'_>) -> Result<(Layout<'_>, Vec<&[u8]>), ErrorReply> {
    let mut layout = Layout::default();
    let mut paths = Vec::new();
    let mut words = args.from(2);
    while let Some(word) = words.next() {
        let option = match Word::of(word).as_slice() {
            b"INDENT" => &mut layout.indent,
            b"NEWLINE" => &mut layout.newline,
            b"SPACE" => &mut layout.space,
            b"FORMAT" => return Err(NO_FORMAT.into()),
            // Redis ignores it too, since it never escapes other characters than JSON requires.
            b"NOESCAPE" => continue,
            _ => {
                paths.push(word);
                continue;
            }
        };
        *option = words.next().ok_or_else(|| super::wrong_arity(args))?;
    }
    Ok((layout, paths))
}

fn get(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let document = document_of(call.find(args.get(1)))?;
    if args.len() <= 3 && matches!(path_at(args, 2), b"." | b"$") {
        let answer = if path_at(args, 2) == b"." { Answer::Value } else { Answer::Wrapped };
        document.map_or(Answer::Null, |document| answer(document.root())).write(&mut call.reply);
        return Ok(());
    }
    let (layout, paths) = options(args)?;
    let budget = &mut budget_for(call.keyspace.level(), args, length_of(document));
    let Some(root) = document.map(Json::root) else {
        paths.iter().try_for_each(|path| Path::parse(path, budget).map(drop))?;
        call.reply.null();
        return Ok(());
    };
    let mut text = Vec::new();
    match paths[..] {
        [] => write_matches(b".", true, root, &mut text, budget)?,
        [path] => write_matches(path, Path::looks_legacy(path, budget), root, &mut text, budget)?,
        _ => write_by_path(&paths, root, &mut text, budget)?,
    }
    if !layout.is_compact() {
        text = layout.apply(&text, budget)?;
    }
    call.reply.bulk(&text);
    Ok(())
}

/// Writes an object with a member for each path. One path with a `$` turns all results into arrays.
fn write_by_path(paths: &[&[u8]], root: Node<'_>, out: &mut Vec<u8>, budget: &mut Budget) -> CommandResult {
    let is_legacy = paths.iter().all(|path| Path::looks_legacy(path, budget));
    let mut seen = BTreeSet::new();
    let mut separator = b'{';
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        out.push(std::mem::replace(&mut separator, b','));
        budget.output(path.len())?;
        quote(path, out);
        out.push(b':');
        write_matches(path, is_legacy, root, out, budget)?;
    }
    out.push(b'}');
    Ok(())
}

fn write_matches(
    path: &[u8],
    is_legacy: bool,
    root: Node<'_>,
    out: &mut Vec<u8>,
    budget: &mut Budget,
) -> CommandResult {
    let nodes = Path::parse(path, budget)?.select(root, budget)?;
    budget.release_matches(nodes.len());
    if !is_legacy {
        return Ok(write_array(&nodes, out, budget)?);
    }
    let first = nodes.first().ok_or(NO_PATH)?;
    budget.output(first.text_len())?;
    first.write_to(out);
    Ok(())
}

fn write_array(nodes: &[Node<'_>], out: &mut Vec<u8>, budget: &mut Budget) -> Result<(), JsonError> {
    let length = 2 + nodes.iter().map(|node| node.text_len() + 1).sum::<usize>();
    budget.output(length)?;
    out.reserve(length);
    out.push(b'[');
    for node in nodes {
        node.write_to(out);
        out.push(b',');
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b']');
    Ok(())
}

/// A key of another type counts as absent, as for `MGET`.
fn get_several(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let keys = || args.from(1).take(args.len() - 2);
    let documents = Vec::from_iter(keys().map(|key| Json::of(&call.find(key)?.value)));
    let budget = &mut budget_for(call.keyspace.level(), args, distinct_length(keys().zip(documents.iter().copied())));
    let path = Path::parse(args.get(args.len() - 1), budget)?;
    let answers = documents.into_iter().map(|document| answer_for(document, &path, budget));
    let answers = answers.collect::<Result<Vec<_>, _>>()?;
    write_all(&answers, &mut call.reply);
    Ok(())
}

fn answer_for<'a>(document: Option<&'a Json>, path: &Path<'_>, budget: &mut Budget) -> Result<Answer<'a>, JsonError> {
    let Some(document) = document else { return Ok(Answer::Null) };
    let nodes = path.select(document.root(), budget)?;
    budget.release_matches(nodes.len());
    Ok(match nodes[..] {
        [] if path.is_legacy() => Answer::Null,
        [first, ..] if path.is_legacy() => Answer::Value(first),
        [only] => Answer::Wrapped(only),
        ref nodes => {
            let mut text = Vec::new();
            write_array(nodes, &mut text, budget)?;
            Answer::Built(text)
        }
    })
}
