//! Translates RESP replies into memcached responses.

use super::{lines, stats};
use crate::protocol::command::CommandId;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;

/// The commands that `mg` translates to.
const META_GETS: [CommandId; 3] = [CommandId::McMg, CommandId::named("mc.mgt"), CommandId::named("mc.mgn")];
/// The suffix of errors for requests that were certainly not applied.
const UNCHANGED: &str = "; nothing was changed";

/// Appends the translation of a RESP2 reply. Returns the numbers of hits and misses.
pub fn translate(command: CommandId, reply: &[u8], out: &mut Vec<u8>) -> (u64, u64) {
    let Some((&kind, rest)) = reply.split_first() else { return (0, 0) };
    match (kind, command) {
        (b'*', _) => return values(reply, out),
        (b'+', CommandId::Auth) => lines::put(out, "STORED"),
        (b'+', CommandId::Config) => lines::put(out, "RESET"),
        (b'+', _) => out.extend_from_slice(rest),
        (b'$', CommandId::Info) => stats::of_info(&String::from_utf8_lossy(bulk(reply).0), out),
        (b'$', CommandId::Client) => stats::of_clients(&String::from_utf8_lossy(bulk(reply).0), out),
        (b'$', _) => {
            let text = bulk(reply).0;
            out.extend_from_slice(text);
            if META_GETS.contains(&command) {
                return if text.is_empty() || text.starts_with(b"EN") { (0, 1) } else { (1, 0) };
            }
        }
        (b'-', _) => translate_error(String::from_utf8_lossy(rest).trim_end(), out),
        _ => translate_error(errors::UNEXPECTED_REPLY, out),
    }
    (0, 0)
}

/// Appends the translation of a Redis-style error, which starts with its code.
pub fn translate_error(error: &str, out: &mut Vec<u8>) {
    let (code, text) = error.split_once(' ').unwrap_or(("", error));
    let line = match code {
        "CLIENT_ERROR" | "SERVER_ERROR" => error,
        "OOM" => lines::OUT_OF_MEMORY,
        "WRONGTYPE" => lines::OTHER_TYPE,
        "NOAUTH" => lines::NO_LOGIN,
        "WRONGPASS" => lines::WRONG_LOGIN,
        "DENIED" => &format!("CLIENT_ERROR {error}"),
        "NOPERM" => &format!("CLIENT_ERROR {text}"),
        _ if error == errors::TOO_MANY_CLIENTS => lines::TOO_MANY_CLIENTS,
        _ => match text.strip_suffix(UNCHANGED) {
            Some(reason) => &format!("SERVER_ERROR nothing was changed: {reason}"),
            None => &format!("SERVER_ERROR {text}"),
        },
    };
    lines::put(out, line);
}

/// The reply to `get` and its like: the text of each key, or null.
fn values(array: &[u8], out: &mut Vec<u8>) -> (u64, u64) {
    let (mut rest, mut found, mut missed) = (header(array).1, 0, 0);
    out.reserve(rest.len());
    while !rest.is_empty() {
        let text;
        (text, rest) = bulk(rest);
        *(if text.is_empty() { &mut missed } else { &mut found }) += 1;
        out.extend_from_slice(text);
    }
    lines::put(out, "END");
    (found, missed)
}

/// Splits off the first bulk string, which is empty for a null, and returns it with the rest.
fn bulk(reply: &[u8]) -> (&[u8], &[u8]) {
    let (Some(length), rest) = header(reply) else { return (&[], header(reply).1) };
    (rest.get(..length).unwrap_or_default(), rest.get(length.saturating_add(2)..).unwrap_or_default())
}

/// Returns the length in the first line, and the bytes after that line.
fn header(reply: &[u8]) -> (Option<usize>, &[u8]) {
    let Some(end) = reply.iter().position(|byte| *byte == b'\n') else { return (None, &[]) };
    let length = reply.get(1..end.saturating_sub(1)).and_then(parse_i64);
    (length.and_then(|length| usize::try_from(length).ok()), &reply[end + 1..])
}
