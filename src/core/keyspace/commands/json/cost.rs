//! Estimates the work of a `JSON.` command from its paths, without parsing them.

use crate::keyspace::call::meter;
use crate::keyspace::value::json::{Budget, DOCUMENT_BYTES_MAX};
use crate::protocol::command::{CommandSpec, Flag};
use crate::protocol::resp::request::Args;

/// How many scans of a document it costs to handle each of its values, if these are as short as they can be.
const PASSES_FOR_EACH_VALUE: usize = 20;
/// The same for parsing a request.
const REQUEST_PASSES: usize = 4;

/// The most steps that a command takes, if `length_at` gives the size of the document at each key's position.
pub fn worst_steps(spec: &CommandSpec, args: Args<'_>, length_at: impl Fn(usize) -> usize) -> u64 {
    let own_passes = match spec.name {
        "json.get" if args.len() > 3 => usize::MAX,
        "json.get" | "json.mget" | "json.set" | "json.mset" | "json.type" | "json.debug|memory" => 0,
        "json.arrindex" | "json.merge" | "json.objkeys" | "json.resp" => PASSES_FOR_EACH_VALUE,
        _ => 3,
    };
    let mut bytes = 0;
    let mut cost = REQUEST_PASSES * args.bytes().len();
    for at in spec.key_positions(args) {
        let path = super::path_at(args, if spec.name == "json.mget" { args.len() - 1 } else { at + 1 });
        let length = length_at(at);
        bytes += length;
        // An earlier assignment of `JSON.MSET` may have written the document.
        let length = if at > 1 && spec.is_write() { length + args.bytes().len() } else { length };
        cost = cost.saturating_add(passes_of(path).saturating_add(own_passes).saturating_mul(length));
    }
    (Budget::steps_of(cost.min(Budget::cost_max(bytes + args.bytes().len()))) + meter::of_bytes(bytes)) as u64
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
    /// Longer paths are not examined, since `JSON.MGET` would do that for each key.
    const EXAMINED_BYTES_MAX: usize = 256;
    if matches!(path, b"$" | b".") {
        return 0;
    }
    let may_match_several = || path.iter().any(|byte| b"*,:?".contains(byte)) || path.windows(2).any(|it| it == b"..");
    if path.len() > EXAMINED_BYTES_MAX || may_match_several() {
        return usize::MAX;
    }
    1 + path.iter().filter(|byte| matches!(byte, b'.' | b'[')).count()
}
