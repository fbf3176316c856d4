//! TASK.SET.

use super::options::{milliseconds, within};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::QueueHead;
use crate::protocol::errors;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("task.set", Write(set))];

fn set(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    with_options(QueueHead::default(), args, 0)?;
    call.edit_queue(args.get(1), |queue, clock| {
        let wanted =
            with_options(queue.head().clone(), args, clock.elapsed_ms).ok().filter(|head| head != queue.head());
        (Changed::when(wanted.map(|wanted| queue.edit_head(|head| *head = wanted)).is_some()), ())
    })?;
    call.reply.ok();
    Ok(())
}

fn with_options(mut head: QueueHead, args: Args<'_>, now_ms: u64) -> Result<QueueHead, ErrorReply> {
    for at in (3..=args.len()).step_by(2) {
        match Word::of(args.get(at - 1)).as_slice() {
            _ if at == args.len() => return Err(errors::SYNTAX.into()),
            b"LIMIT" => head.limit = within(args, at, 0, i64::MAX.unsigned_abs())?,
            b"TRIES" => head.tries = within(args, at, 0, u32::MAX.into())?,
            b"LEASE" => head.lease_ms = milliseconds(args, at, 1)?,
            b"LEAD" => head.lead_ms = milliseconds(args, at, 0)?,
            b"URGENT" => head.urgent_ms = milliseconds(args, at, 0)?,
            b"PAUSE" => {
                head.pause_end_ms = Some(milliseconds(args, at, 0)?).filter(|ms| *ms > 0).map_or(0, |ms| now_ms + ms)
            }
            b"ORPHAN" if args.is(at, "yes") || args.is(at, "no") => head.is_orphan = args.is(at, "yes"),
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    Ok(head)
}
