//! Estimates the work of a `JSON.` command from its paths.

use crate::keyspace::call::meter;
use crate::keyspace::value::Json;
use crate::keyspace::value::json::{Budget, DEPTH_MAX, DOCUMENT_BYTES_MAX, Node, Path};
use crate::protocol::command::{CommandSpec, Flag};
use crate::protocol::resp::request::Args;

/// How many scans of a document it costs to handle each of its values, if these are as short as they can be.
const PASSES_FOR_EACH_VALUE: usize = 20;
/// The same for parsing a request.
const REQUEST_PASSES: usize = 4;

/// Longer paths are not examined, since `JSON.MGET` would do that for each key.
const EXAMINED_BYTES_MAX: usize = 256;
/// No further path is resolved once a command is known to cost this much.
const RESOLVED_COST_MAX: usize = 1 << 20;

/// The most steps that a command takes, if `document_at` gives the document at each key's position.
pub fn worst_steps<'a>(spec: &CommandSpec, args: Args<'_>, document_at: impl Fn(usize) -> Option<&'a Json>) -> u64 {
    let options = (spec.name == "json.get" && args.len() > 3).then(|| super::get::options(args).unwrap_or_default());
    let own_passes = match spec.name {
        _ if let Some((layout, _)) = &options => {
            if layout.is_compact() {
                1
            } else {
                usize::MAX
            }
        }
        "json.get" | "json.mget" | "json.set" | "json.mset" | "json.type" | "json.debug|memory" => 0,
        "json.arrindex" | "json.merge" | "json.objkeys" | "json.resp" => PASSES_FOR_EACH_VALUE,
        _ => 3,
    };
    let request_bytes = args.bytes().len();
    let narrows = spec.name == "json.set" && args.len() > 5;
    let mut cost = if narrows { Budget::cost_max(request_bytes) } else { REQUEST_PASSES * request_bytes };
    let [mut bytes, mut copied_bytes, mut allowed] = [0; 3];
    for at in spec.key_positions(args) {
        let only = [super::path_at(args, if spec.name == "json.mget" { args.len() - 1 } else { at + 1 })];
        let paths = options.as_ref().map(|it| &it.1[..]).filter(|paths| !paths.is_empty()).unwrap_or(&only);
        let document = document_at(at);
        let stored = super::length_of(document);
        bytes += stored;
        // An earlier assignment of `JSON.MSET` may have written the document.
        let written = if at > 1 && spec.is_write() { request_bytes } else { 0 };
        let mut is_copied = false;
        for path in paths {
            let split = document.filter(|it| it.root().is_split() && cost < RESOLVED_COST_MAX);
            let in_pieces = split.and_then(|it| cost_in_pieces(spec, path, it.root(), own_passes));
            let scanned = if in_pieces.is_some() { written } else { stored + written };
            let of_text = passes_of(path).saturating_add(own_passes).saturating_mul(scanned);
            cost = cost.saturating_add(of_text).saturating_add(in_pieces.unwrap_or(0));
            allowed = (allowed + segments_max(path) * (stored + written)).min(Budget::ALLOWANCE);
            is_copied |= in_pieces.is_none();
        }
        copied_bytes += if is_copied { stored } else { 0 };
    }
    let cost_max = Budget::cost_max(bytes + request_bytes) + allowed;
    (Budget::steps_of(cost.min(cost_max)) + meter::of_bytes(copied_bytes)) as u64
}

/// The cost of a definite path in a split document. `None` for other paths, and if the whole document is returned.
fn cost_in_pieces(spec: &CommandSpec, path: &[u8], root: Node<'_>, own_passes: usize) -> Option<usize> {
    // The budget ends a search that names with equal prints make long.
    let budget = &mut Budget::for_estimate(RESOLVED_COST_MAX);
    let path = Path::parse(Some(path).filter(|path| path.len() <= EXAMINED_BYTES_MAX)?, budget).ok()?;
    path.definite_length()?;
    let found = path.select(root, budget).ok()?.pop();
    let match_bytes = found.map_or(0, Node::text_len);
    let of_match = match spec.name {
        "json.get" | "json.mget" if path.is_root() => return None,
        "json.get" | "json.mget" | "json.arrindex" | "json.merge" | "json.objkeys" | "json.resp" | "json.strappend"
        | "json.strlen" => match_bytes.saturating_mul(own_passes.max(1)),
        "json.arrpop" => found.map_or(0, Node::child_bytes_max),
        // The last member takes the place of a removed one.
        "json.del" | "json.forget" => {
            let parent = found.filter(|it| !it.is_element() && !path.is_root()).map(|it| root.parent_of(it));
            let last = parent.and_then(|it| it.children().nth(it.count() - 1));
            last.filter(|it| !it.is_split()).map_or(0, Node::text_len)
        }
        _ => 0,
    };
    // A write that adds a member searches twice, and any may count its match, find elements, and copy.
    let searches = 2 * (RESOLVED_COST_MAX - budget.cost_left());
    Some((searches + 4 * Budget::cost_of_runs(root, 1)).saturating_add(of_match))
}

/// The length of a command's documents afterward, if none is longer than `length` before. It is an upper bound only for canonical
/// arguments: `1e15`, for example, is stored in 18 bytes. So it must not decide the result of an entry.
pub fn length_after(spec: &CommandSpec, args: Args<'_>, length: usize) -> usize {
    /// The longest text of a number.
    const NUMBER_BYTES_MAX: usize = 24;
    let mut paths = spec.key_positions(args).map(|at| super::path_at(args, at + 1));
    let request_bytes = args.bytes().len();
    let after = match spec.name {
        _ if !spec.flags.has(Flag::DenyOom) => length,
        "json.set" if args.len() == 4 && passes_of(args.get(2)) == 0 => request_bytes,
        _ if paths.any(|path| passes_of(path) == usize::MAX) => length + Budget::cost_max(length + request_bytes),
        _ => length + request_bytes + NUMBER_BYTES_MAX,
    };
    after.min(DOCUMENT_BYTES_MAX)
}

/// A path of single names and indexes scans a document once for each. Any other may use the whole budget.
fn passes_of(path: &[u8]) -> usize {
    if matches!(path, b"$" | b".") {
        return 0;
    }
    let may_match_several = || path.iter().any(|byte| b"*,:?".contains(byte)) || path.windows(2).any(|it| it == b"..");
    if path.len() > EXAMINED_BYTES_MAX || may_match_several() {
        return usize::MAX;
    }
    segments_max(path)
}

fn segments_max(path: &[u8]) -> usize {
    if path.len() > EXAMINED_BYTES_MAX {
        return DEPTH_MAX;
    }
    1 + path.iter().filter(|byte| matches!(byte, b'.' | b'[')).count()
}
