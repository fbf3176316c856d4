//! `ONCE key ms`, which makes a transaction count once however often it is sent (docs/guides/transactions.md).
//!
//! The transaction stores a *record* in `key`: an ordinary string with a format byte, the RESP version as a digit, and the reply. A record
//! without a reply marks one that was too large to keep.
//!
//! As an ordinary string, the record needs no special handling in moves, backups or `disk`. A write ID would not do,
//! because the reply cache forgets.

use super::errors;
use super::numbers::parse_i64;
use super::resp::reply::ReplyWriter;
use super::resp::reply_scan::reply_end;
use super::resp::request::{Args, request_of};

/// No text in UTF-8 begins with this byte.
const FORMAT: u8 = 0xf5;
const REPLY_BYTES_MAX: usize = 1 << 20;
/// About 30,000 years, which no clock overflows with.
const KEPT_MS_MAX: i64 = 1_000_000_000_000_000;

/// The arguments of a valid `ONCE`.
#[derive(Clone, Copy, Debug)]
pub struct Once<'a> {
    pub key: &'a [u8],
    kept_ms: &'a [u8],
}

const fn head(resp3: bool) -> [u8; 2] {
    [FORMAT, if resp3 { b'3' } else { b'2' }]
}

impl<'a> Once<'a> {
    /// `None` if the request is another command, or its time is not valid.
    #[inline]
    pub fn of(args: Args<'a>) -> Option<Self> {
        let is_once = args.len() == 3 && args.is(0, "once");
        let is_valid = is_once && parse_i64(args.get(2)).is_some_and(|ms| (1..=KEPT_MS_MAX).contains(&ms));
        is_valid.then(|| Self { key: args.get(1), kept_ms: args.get(2) })
    }

    /// The request that stores the record of this reply.
    pub fn store(self, reply: &[u8], resp3: bool) -> Vec<u8> {
        let kept = if reply.len() <= REPLY_BYTES_MAX { reply } else { &[] };
        request_of(&[b"SET", self.key, &[&head(resp3), kept].concat(), b"PX", self.kept_ms])
    }
}

/// Appends the reply to a transaction whose key exists. `value` is `None` unless that is a string.
///
/// Any client may have written the value, so only one complete array counts as a reply.
pub fn write_repeat(value: Option<&[u8]>, resp3: bool, out: &mut Vec<u8>) {
    let is_reply = |reply: &[u8]| reply.starts_with(b"*") && reply_end(reply).is_ok_and(|end| end == Some(reply.len()));
    let record = value.and_then(<[u8]>::split_first_chunk).filter(|(_, reply)| reply.is_empty() || is_reply(reply));
    let error = match record {
        Some((start, [])) if *start == head(resp3) => errors::ONCE_REPLY_LOST,
        Some((start, reply)) if *start == head(resp3) => return out.extend_from_slice(reply),
        Some((start, _)) if *start == head(!resp3) => errors::ONCE_OTHER_PROTOCOL,
        _ => errors::ONCE_NO_RECORD,
    };
    ReplyWriter::new(out, false).error(error);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_reply_in_the_same_protocol_is_repeated() {
        for (value, start) in [
            (&b"\xf52*1\r\n+OK\r\n"[..], "*1\r\n+OK\r\n"),
            (b"\xf52", "-ERR already executed"),
            (b"\xf53*1\r\n+OK\r\n", "-EXECABORT Transaction discarded because of: it first ran"),
            (b"\xf52*2\r\n+OK\r\n", "-EXECABORT Transaction discarded because of: the key"),
            (b"\xf52*1\r\n+OK\r\n+OK\r\n", "-EXECABORT Transaction discarded because of: the key"),
            (b"\xf52+OK\r\n", "-EXECABORT Transaction discarded because of: the key"),
            (b"", "-EXECABORT Transaction discarded because of: the key"),
        ] {
            let mut reply = Vec::new();
            write_repeat(Some(value), false, &mut reply);
            assert!(reply.starts_with(start.as_bytes()), "{}", reply.escape_ascii());
        }
    }
}
