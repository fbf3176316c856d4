//! Identifies blocking commands and parses their timeouts.

use std::time::Duration;

use super::stream_read::stream_options;
use super::{CommandGroup, CommandId, CommandSpec, Flag, StreamRead, TakeRequest, task_take};
use crate::protocol::errors;
use crate::protocol::numbers::{parse_float, parse_i64};
use crate::protocol::resp::request::Args;
use crate::topology::Level;

/// A timeout must not overflow when the current time in milliseconds is added, as in Redis.
const MILLISECONDS_MAX: i64 = i64::MAX - (1 << 42);

/// An internal reply to a blocking command, followed by a request: the wait ended without a result and must continue as that request.
pub const ASK_AGAIN: &[u8] = b"+AGAIN\r\n";

impl CommandSpec {
    /// Whether the command can block on a Pontoon shard. Redis servers handle their own blocking commands.
    pub const fn is_blocking(&self) -> bool {
        self.flags.has(Flag::Blocking) && !self.id.is_foreign()
    }

    /// Whether this request can block. For stream reads and `TASK.TAKE`, that depends on the options.
    #[inline]
    pub fn may_wait(&self, args: Args<'_>) -> bool {
        self.flags.has(Flag::Blocking)
            && match self.group {
                CommandGroup::Stream => stream_options(args).any(|at| args.is(at, "block")),
                CommandGroup::Task if self.id == CommandId::BsReserve => true,
                CommandGroup::Task => task_take::options(args).any(|at| args.is(at, "block")),
                CommandGroup::Group => group_timeout(self, args).is_some(),
                _ => true,
            }
    }
}

/// Parses the timeout of a blocking command. `None` means no timeout.
///
/// # Errors
/// The timeout is invalid, or an argument that Redis checks before it is.
pub fn blocking_timeout(spec: &CommandSpec, args: Args<'_>) -> Result<Option<Duration>, &'static str> {
    if spec.group == CommandGroup::Stream {
        return StreamRead::parse(args, spec.is_write(), Level::NEWEST).map(|read| read.timeout);
    }
    if spec.id == CommandId::TaskTake {
        return TakeRequest::parse(args).map(|take| take.timeout);
    }
    if spec.group == CommandGroup::Group {
        let milliseconds = group_timeout(spec, args).map_or(Some(0), parse_i64);
        return timeout_of(milliseconds.ok_or(errors::NOT_AN_INTEGER)?);
    }
    let is_end = |at| args.is(at, "left") || args.is(at, "right");
    if spec.id == CommandId::BLMove && (!is_end(3) || !is_end(4)) {
        return Err(errors::SYNTAX);
    }
    timeout_of(parse_float(args.get(timeout_position(spec, args))).ok_or(errors::TIMEOUT_NOT_A_FLOAT)?.thousandfold())
}

/// The timeout argument of a group command, if it has one.
fn group_timeout<'a>(spec: &CommandSpec, args: Args<'a>) -> Option<&'a [u8]> {
    let word = if spec.id == CommandId::GroupJoin {
        (4..args.len()).step_by(2).rfind(|at| args.is(*at, "block"))?
    } else {
        2
    };
    args.from(word + 1).next()
}

pub(super) const fn timeout_of(milliseconds: i64) -> Result<Option<Duration>, &'static str> {
    match milliseconds {
        ..0 => Err(errors::TIMEOUT_NEGATIVE),
        0 => Ok(None),
        milliseconds if milliseconds > MILLISECONDS_MAX => Err(errors::TIMEOUT_OUT_OF_RANGE),
        milliseconds => Ok(Some(Duration::from_millis(milliseconds.unsigned_abs()))),
    }
}

/// The position of the timeout argument. Not valid for stream reads.
pub fn timeout_position(spec: &CommandSpec, args: Args<'_>) -> usize {
    if matches!(spec.id, CommandId::BLMPop | CommandId::BZMPop) { 1 } else { args.len() - 1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::resolve;
    use crate::protocol::resp::request::{parse_array, write_array};

    fn timeout_of(line: &str) -> Result<Option<Duration>, &'static str> {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        write_array(&mut bytes, words.into_iter());
        parse_array(&bytes, &mut spans).unwrap();
        let args = Args::new(&bytes, &spans);
        let spec = resolve(args).unwrap();
        assert!(spec.is_blocking(), "{line}");
        blocking_timeout(spec, args)
    }

    #[test]
    fn timeouts_are_read_where_each_command_has_them() {
        let seconds = |seconds| Ok(Some(Duration::from_secs(seconds)));
        assert_eq!(timeout_of("BLPOP a b 3"), seconds(3));
        assert_eq!(timeout_of("BRPOP a 0"), Ok(None));
        assert_eq!(timeout_of("BRPOP a 0.0001"), Ok(Some(Duration::from_millis(1))));
        assert_eq!(timeout_of("BRPOP a -0.0001"), Ok(None));
        assert_eq!(timeout_of("BRPOPLPUSH a b 4"), seconds(4));
        assert_eq!(timeout_of("BLMOVE a b LEFT right 4"), seconds(4));
        assert_eq!(timeout_of("BLMOVE a b LEFT up x"), Err(errors::SYNTAX));
        assert_eq!(timeout_of("XREADGROUP GROUP block 1 BLOCK 2000 STREAMS a >"), seconds(2));
        assert_eq!(timeout_of("BLPOP a x"), Err("ERR timeout is not a float or out of range"));
        assert_eq!(timeout_of("BLPOP a -1"), Err("ERR timeout is negative"));
        assert_eq!(timeout_of("BLPOP a 0x7FFFFFFFFFFFFFFF"), Err("ERR timeout is out of range"));
    }
}
