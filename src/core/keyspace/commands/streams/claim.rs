//! Claiming other consumers' pending entries: XCLAIM, XAUTOCLAIM.

use super::arguments::{self, group_of, integer_or, unknown_option};
use super::groups::{Visit, visit};
use super::replies::{write_entry, write_id};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, meter};
use crate::keyspace::value::{LastDelivery, StreamId};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("xclaim", Write(xclaim)), ("xautoclaim", Write(xautoclaim))];

/// XAUTOCLAIM examines this many pending IDs for each entry that it should claim.
pub const LOOKS_PER_CLAIM: usize = 10;
const COUNT_DEFAULT: usize = 100;
/// The largest count that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;

const INVALID_IDLE_TIME: &str = "ERR Invalid min-idle-time argument for XCLAIM";
const INVALID_AUTO_IDLE_TIME: &str = "ERR Invalid min-idle-time argument for XAUTOCLAIM";
const INVALID_IDLE: &str = "ERR Invalid IDLE option argument for XCLAIM";
const INVALID_TIME: &str = "ERR Invalid TIME option argument for XCLAIM";
const INVALID_RETRIES: &str = "ERR Invalid RETRYCOUNT option argument for XCLAIM";
const INVALID_COUNT: &str = "ERR COUNT must be > 0";

/// Which entries to claim, and how to record their delivery.
#[derive(Clone, Copy, Debug, Default)]
struct Claim {
    idle_ms_min: i64,
    /// FORCE: also claim entries that are not pending.
    is_forced: bool,
    /// JUSTID: reply with IDs only, and do not increment the delivery count.
    just_ids: bool,
    at_ms: Option<u64>,
    count: Option<u64>,
    /// The group's last id is raised to this one.
    last: StreamId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Claimed,
    /// The entry was deleted, so its ID is no longer pending.
    Deleted,
    Passed,
}

impl Claim {
    /// Parses the options of XCLAIM, starting at `at`.
    fn with_options(mut self, args: Args<'_>, mut at: usize, now_ms: u64) -> Result<Self, ErrorReply> {
        // A negative or future time is replaced by the current time.
        let date = |ms: i64| u64::try_from(ms).ok().filter(|ms| *ms <= now_ms);
        while at < args.len() {
            let word = Word::of(args.get(at));
            let has_value = at + 1 < args.len() && !matches!(word.as_slice(), b"FORCE" | b"JUSTID");
            match (word.as_slice(), has_value) {
                (b"FORCE", _) => self.is_forced = true,
                (b"JUSTID", _) => self.just_ids = true,
                (b"IDLE", true) => {
                    self.at_ms = date((now_ms as i64).wrapping_sub(integer_or(args, at + 1, INVALID_IDLE)?))
                }
                (b"TIME", true) => self.at_ms = date(integer_or(args, at + 1, INVALID_TIME)?),
                (b"RETRYCOUNT", true) => self.count = u64::try_from(integer_or(args, at + 1, INVALID_RETRIES)?).ok(),
                (b"LASTID", true) => self.last = arguments::id(args.get(at + 1))?,
                _ => return Err(unknown_option("ERR Unrecognized XCLAIM option '", args.get(at))),
            }
            at += 1 + usize::from(has_value);
        }
        Ok(self)
    }

    /// Tries to claim one ID, and writes it to the reply on success.
    fn take(&self, visit: &mut Visit<'_>, id: StreamId, reply: &mut ReplyWriter<'_>) -> Outcome {
        let Some(entry) = visit.stream.entry(id) else {
            visit.stream.acknowledge(visit.group, id);
            return Outcome::Deleted;
        };
        let before = match visit.stream.delivery(visit.group, id) {
            Some(delivery) if delivery.is_idle(self.idle_ms_min, visit.now_ms) => delivery.count,
            None if self.is_forced => 1,
            _ => return Outcome::Passed,
        };
        if self.just_ids {
            write_id(reply, id);
        } else {
            write_entry(reply, entry);
        }
        let count = self.count.unwrap_or(if self.just_ids { before } else { visit.next_count(before) });
        visit.stream.deliver(
            visit.group,
            id,
            LastDelivery::to(visit.consumer, self.at_ms.unwrap_or(visit.now_ms), count),
        );
        visit.consumer.active_ms = Some(visit.now_ms);
        Outcome::Claimed
    }
}

fn xclaim(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    group_of(call.collection(args.get(1))?, args)?;
    let claim = Claim { idle_ms_min: integer_or(args, 4, INVALID_IDLE_TIME)?, ..Claim::default() };
    let ids = || args.from(5).map_while(|text| arguments::id(text).ok());
    let claim = claim.with_options(args, 5 + ids().count(), call.time.date_ms())?;
    visit(call, [1, 2, 3].map(|at| args.get(at)), |visit, reply| {
        visit.group.last = visit.group.last.max(claim.last);
        let start = reply.position();
        let claimed = ids().filter(|id| claim.take(visit, *id, reply) == Outcome::Claimed).count();
        reply.insert(start, |reply| reply.array(claimed));
    });
    Ok(())
}

/// Parses the COUNT and JUSTID options of XAUTOCLAIM.
pub(super) fn auto_options(args: Args<'_>) -> Result<(usize, bool), &'static str> {
    let (mut count, mut just_ids, mut at) = (COUNT_DEFAULT, false, 6);
    while at < args.len() {
        if args.is(at, "count") && at + 1 < args.len() {
            at += 1;
            let given = integer_or(args, at, INVALID_COUNT)?;
            count = (1..=COUNT_MAX).contains(&given).then_some(given as usize).ok_or(INVALID_COUNT)?;
        } else if args.is(at, "justid") {
            just_ids = true;
        } else {
            return Err(errors::SYNTAX);
        }
        at += 1;
    }
    Ok((count, just_ids))
}

fn xautoclaim(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let (idle_ms_min, from) = (integer_or(args, 4, INVALID_AUTO_IDLE_TIME)?, arguments::start(args.get(5))?);
    let (count, just_ids) = auto_options(args)?;
    group_of(call.collection(args.get(1))?, args)?;
    let claim = Claim { idle_ms_min, just_ids, ..Claim::default() };
    visit(call, [1, 2, 3].map(|at| args.get(at)), |visit, reply| {
        let first_from = |visit: &Visit<'_>, id| visit.stream.pending_ids(visit.group, None, id..=StreamId::MAX).next();
        let (mut next, mut looks) = (first_from(visit, from), count * LOOKS_PER_CLAIM);
        let (start, mut claimed, mut deleted) = (reply.position(), 0, Vec::new());
        while let Some(id) = next.filter(|_| looks > 0 && claimed + deleted.len() < count) {
            if !meter::spend(meter::TASK_STEPS) {
                break;
            }
            match claim.take(visit, id, reply) {
                Outcome::Claimed => claimed += 1,
                Outcome::Deleted => deleted.push(id),
                Outcome::Passed => {}
            }
            (next, looks) = (id.next().and_then(|id| first_from(visit, id)), looks - 1);
        }
        reply.insert(start, |reply| {
            reply.array(3);
            write_id(reply, next.unwrap_or(StreamId::MIN));
            reply.array(claimed);
        });
        reply.array(deleted.len());
        deleted.into_iter().for_each(|id| write_id(reply, id));
    });
    Ok(())
}
