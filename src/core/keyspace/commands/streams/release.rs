//! XNACK: a consumer gives up pending entries, so that another can claim them at once.

use super::arguments::{self, group_of, unknown_option};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, integer};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Stream, StreamId};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("xnack", Write(xnack))];

/// The delivery count that marks an entry as one that no consumer can process. Further deliveries leave it as it is.
pub const FATAL_COUNT: u64 = i64::MAX as u64;

const NO_MODE: &str = "ERR mode must be SILENT, FAIL, or FATAL";
const NO_IDS: &str = "ERR syntax error, expected IDS keyword";
const BAD_ID_COUNT: &str = "ERR numids must be a positive integer";
const TOO_FEW_IDS: &str = "ERR number of IDs doesn't match numids";
const NEGATIVE_COUNT: &str = "ERR Invalid RETRYCOUNT value, must be >= 0";

/// What becomes of an entry's delivery count.
#[derive(Clone, Copy, Debug)]
enum Counting {
    /// The last delivery does not count.
    Undo,
    Keep,
    Set(u64),
}

#[derive(Debug)]
struct Release {
    counting: Counting,
    /// FORCE: also release entries that are not pending.
    is_forced: bool,
    ids: Vec<StreamId>,
}

impl Release {
    fn parse(args: Args<'_>) -> Result<Self, ErrorReply> {
        let mut counting = match Word::of(args.get(3)).as_slice() {
            b"SILENT" => Counting::Undo,
            b"FAIL" => Counting::Keep,
            b"FATAL" => Counting::Set(FATAL_COUNT),
            _ => return Err(NO_MODE.into()),
        };
        let (mut is_forced, mut positions, mut at) = (false, None, 4);
        while at < args.len() {
            let rest = args.len() - at - 1;
            match Word::of(args.get(at)).as_slice() {
                b"FORCE" => is_forced = true,
                b"RETRYCOUNT" if rest > 0 => {
                    at += 1;
                    counting = Counting::Set(u64::try_from(integer(args, at)?).map_err(|_| NEGATIVE_COUNT)?);
                }
                b"IDS" if rest > 0 => {
                    let count = parse_i64(args.get(at + 1)).and_then(|count| i32::try_from(count).ok());
                    let count = count.filter(|count| *count > 0).ok_or(BAD_ID_COUNT)?;
                    let count = usize::try_from(count).ok().filter(|count| *count < rest).ok_or(TOO_FEW_IDS)?;
                    positions = Some(at + 2..at + 2 + count);
                    at += 1 + count;
                }
                _ => return Err(unknown_option("ERR Unrecognized XNACK option '", args.get(at))),
            }
            at += 1;
        }
        let ids = positions.ok_or(NO_IDS)?.map(|at| arguments::id(args.get(at))).collect::<Result<_, _>>()?;
        Ok(Self { counting, is_forced, ids })
    }
}

fn xnack(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    let (_, group) = group_of(call.collection(key)?, args)?;
    let Release { counting, is_forced, ids } = Release::parse(args)?;
    let released = call.edit(key, |stream: &mut Stream| {
        let mut released = 0;
        for id in ids {
            let before = match stream.delivery(group, id) {
                Some(delivery) => delivery.count,
                None if is_forced && stream.entry(id).is_some() => 0,
                None => continue,
            };
            let count = match counting {
                Counting::Undo => before.saturating_sub(1),
                Counting::Keep => before,
                Counting::Set(count) => count,
            };
            stream.release(group, id, count);
            released += 1;
        }
        (Changed::when(released > 0), released)
    })?;
    if released > 0 {
        call.note_ready(key);
    }
    call.reply.integer(released);
    Ok(())
}
