//! The commands that a script ran, for `MONITOR`. They precede the reply if the call [asks for them](super::CallHead::is_traced).
//!
//! Little endian: `'&' | u32 length`, then for each command `u8 database | u32 length | request`.

use super::call::split_sized;
use crate::protocol::resp::request::{Args, write_array};

/// No RESP reply starts with this byte.
const TRACED: u8 = b'&';
/// Commands that do not fit are left out: the trace is kept with the reply.
const TRACE_BYTES_MAX: usize = 64 * 1024;
const HEAD_BYTES: usize = 5;
/// The RESP framing overhead per argument, including its share of the array header.
const ARGUMENT_HEAD_BYTES: usize = 16;

/// What is collected while a script runs.
#[derive(Debug, Default)]
pub struct ScriptTrace(Vec<u8>);

impl ScriptTrace {
    pub fn push(&mut self, database: u8, args: Args<'_>) {
        let room = TRACE_BYTES_MAX.saturating_sub(self.0.len() + HEAD_BYTES);
        if args.len() * ARGUMENT_HEAD_BYTES + args.bytes().len() < room {
            let mut request = Vec::new();
            write_array(&mut request, args.from(0));
            self.0.push(database);
            self.0.extend_from_slice(&(request.len() as u32).to_le_bytes());
            self.0.extend_from_slice(&request);
        }
    }

    /// Puts it before the reply that begins at `start`, unless it is empty or `out` would grow past `end`.
    #[inline]
    pub fn put_before(self, start: usize, end: usize, out: &mut Vec<u8>) {
        if !self.0.is_empty() && out.len() + HEAD_BYTES + self.0.len() <= end {
            let head = [TRACED].into_iter().chain((self.0.len() as u32).to_le_bytes());
            out.splice(start..start, head.chain(self.0));
        }
    }
}

/// The trace and the reply, if an answer has a trace.
#[inline]
pub fn split_trace(answer: &[u8]) -> Option<(&[u8], &[u8])> {
    split_sized(answer.strip_prefix(&[TRACED])?)
}

/// Database and request of each command.
pub fn traced_commands(mut trace: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (database, rest) = trace.split_first()?;
        let (request, rest) = split_sized(rest)?;
        trace = rest;
        Some((*database, request))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::Span;

    #[test]
    fn what_fits_goes_before_the_reply() {
        let traced = |end| {
            let (mut trace, mut out) = (ScriptTrace::default(), b"before:1\r\n".to_vec());
            for (database, word) in [(0, &b"a"[..]), (0, &vec![0; TRACE_BYTES_MAX]), (9, b"z")] {
                trace.push(database, Args::new(word, &[Span { start: 0, end: word.len() as u32 }]));
            }
            trace.put_before(6, end, &mut out);
            out.split_off(6)
        };
        let answer = traced(100);
        let (trace, reply) = split_trace(&answer).unwrap();
        assert_eq!(
            traced_commands(trace).collect::<Vec<_>>(),
            [(0, &b"*1\r\n$1\r\na\r\n"[..]), (9, b"*1\r\n$1\r\nz\r\n")]
        );
        assert_eq!((reply, split_trace(reply), &traced(20)[..]), (&b":1\r\n"[..], None, reply));
    }
}
