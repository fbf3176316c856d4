//! GROUP.JOIN, BEAT, LEAVE, SET, MEMBERS and WAIT.

use super::super::tasks::{milliseconds, within};
use super::shares::{self, MemberShares, SHARES_MAX};
use super::{GroupChange, GroupHead, group_of};
use crate::keyspace::call::{
    AwaitedType, Block, BlockingCommand, CommandResult, Commands, ErrorReply, Read, ReadCall, ReadOrBlock, Word, Write,
    WriteCall, integer, meter,
};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{NAME_BYTES_MAX, Task, TaskId, TaskState};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::compact::CompactSort;

pub const COMMANDS: Commands = &[
    ("group.join", Block(&BlockingCommand { attempt: join, awaited: AwaitedType::Place, moves: false })),
    ("group.wait", ReadOrBlock(look, &BlockingCommand { attempt: wait, awaited: AwaitedType::Round, moves: false })),
    ("group.beat", Write(beat)),
    ("group.leave", Write(leave)),
    ("group.set", Write(set)),
    ("group.members", Read(members)),
];

/// Limited because each round iterates over all members.
const MEMBERS_MAX: u64 = 10_000;
const DATA_BYTES_MAX: usize = 64 << 10;
const WEIGHT_MAX: u64 = 1_000_000;
const ANY: u64 = i64::MAX.unsigned_abs();
const BAD_MEMBER: &str = "ERR the name of a member has 1 to 200 bytes";
const TOO_MANY_MEMBERS: &str = "FULL a group has 10000 members at most";

fn join(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let (args, mut data, mut weight, mut most) = (call.args, &[][..], 1, None);
    let (id, lease_ms) = (member_id(args.get(2)).ok_or(BAD_MEMBER)?, milliseconds(args, 3, 1)?);
    for at in (5..=args.len()).step_by(2) {
        match Word::of(args.get(at - 1)).as_slice() {
            _ if at == args.len() => return Err(errors::SYNTAX.into()),
            b"DATA" if args.get(at).len() > DATA_BYTES_MAX => {
                return Err(errors::too_large("the data", DATA_BYTES_MAX).into());
            }
            b"DATA" => data = args.get(at),
            b"WEIGHT" => weight = within(args, at, 0, WEIGHT_MAX)? as u32,
            b"MAX" => most = Some(within(args, at, 1, ANY)?),
            b"BLOCK" => {}
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    let has_candidates = most.is_some() && call.keyspace.is_awaited(args.get(1), AwaitedType::Place);
    let token = call.keyspace.edit_group(args.get(1), |group, clock, have_ended| {
        // A place that has just become free goes to the client that has waited longest.
        let is_full = most.is_some_and(|most| group.task_count() >= most) || have_ended && has_candidates;
        if is_full || group.get(&id).is_some() {
            return (GroupChange::Nothing, Ok(None));
        }
        if group.task_count() >= MEMBERS_MAX {
            return (GroupChange::Nothing, Err(TOO_MANY_MEMBERS));
        }
        let (state, token, lease_end_ms) = (TaskState::Taken, clock.number, clock.lease_ms + lease_ms);
        group.put(
            &Task { state, token, lease_end_ms, priority: weight, ..Task::new(id, token, clock.date_ms) },
            Some(data),
        );
        (GroupChange::Round, Ok(Some(token)))
    })??;
    Ok(token.inspect(|token| call.reply.integer(token.cast_signed())).is_some())
}

/// The `MAX` option of an already validated `GROUP.JOIN`.
pub fn members_max(args: Args<'_>) -> u64 {
    let option = (5..args.len()).step_by(2).rfind(|at| args.is(at - 1, "max"));
    // If `MAX` exceeds the limit for all groups, the command is attempted, and fails with that limit's error.
    option.and_then(|at| within(args, at, 1, MEMBERS_MAX).ok()).unwrap_or(u64::MAX)
}

fn beat(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let (claim, lease_ms) = (claim(args)?, milliseconds(args, 4, 1)?);
    let seen = match args.len() {
        5 => 0,
        7 if args.is(5, "seen") => within(args, 6, 0, ANY)?,
        _ => return Err(errors::SYNTAX.into()),
    };
    let is_member = call.keyspace.edit_group(args.get(1), |group, clock, _| {
        let Some(member) = claim.as_ref().and_then(|(id, token)| group.claimed(id, *token)) else {
            return (GroupChange::Nothing, false);
        };
        let mut shares = MemberShares::of(&member);
        // A member cannot have seen a future round.
        let are_free = seen <= GroupHead::of(group).round && shares.release(seen);
        group.put(&Task { lease_end_ms: clock.lease_ms + lease_ms, extra: shares.encode(), ..member }, None);
        if are_free {
            shares::divide(group, false);
        }
        (GroupChange::Member, true)
    })?;
    let group = call.keyspace.peek(args.get(1)).filter(|_| is_member).map(group_of).transpose()?;
    let Some((group, (member, _))) = group.zip(claim).and_then(|(group, (id, _))| Some((group, group.get(&id)?)))
    else {
        call.reply.null_array();
        return Ok(());
    };
    let shares = MemberShares::of(&member).own;
    call.reply.array(2);
    call.reply.integer(GroupHead::of(group).round.cast_signed());
    call.reply.array(shares.len());
    shares.into_iter().for_each(|share| call.reply.integer(share.into()));
    Ok(())
}

fn leave(call: &mut WriteCall<'_>) -> CommandResult {
    let claim = claim(call.args)?;
    let has_left = call.keyspace.edit_group(call.args.get(1), |group, _, _| {
        let has_left =
            claim.is_some_and(|(id, token)| group.claimed(&id, token).is_some() && group.remove(&id).is_some());
        (if has_left { GroupChange::Round } else { GroupChange::Nothing }, has_left)
    })?;
    call.reply.integer(has_left.into());
    Ok(())
}

/// The share count can be set only once: changing it would move objects to other shares while members work on them.
fn set(call: &mut WriteCall<'_>) -> CommandResult {
    if !call.args.is(2, "shares") {
        return Err(errors::SYNTAX.into());
    }
    let shares = within(call.args, 3, 1, SHARES_MAX)? as u16;
    let before = call.keyspace.edit_group(call.args.get(1), |group, _, _| match GroupHead::of(group) {
        head @ GroupHead { shares: 0, .. } => {
            GroupHead { shares, ..head }.store(group);
            (GroupChange::Round, shares)
        }
        head => (GroupChange::Nothing, head.shares),
    })?;
    if before != shares {
        return Err(format!("ERR the group has {before} shares, and that number cannot change").into());
    }
    call.reply.ok();
    Ok(())
}

fn members(call: &mut ReadCall<'_>) -> CommandResult {
    let key = FullKey::new(call.selection.database, call.args.get(1));
    let (round, group) = (call.keyspace.round_of(key, call.clock)?, call.find(key.bytes).map(group_of).transpose()?);
    let now_ms = group.map_or(0, |group| call.keyspace.slot_clocks(key, call.clock).of(group).lease_ms);
    let mut members: Vec<(Task, &[u8])> = group.into_iter().flat_map(|group| group.tasks()).collect();
    meter::charge(members.len() * meter::BUILD_STEPS)?;
    members.compact_sort_by_key(|(member, _)| member.token);
    call.reply.array(1 + members.len());
    call.reply.integer(round.cast_signed());
    for (member, data) in members {
        call.reply.array(5);
        call.reply.bulk(member.id.text().get(1..).unwrap_or_default());
        call.reply.integer(member.token.cast_signed());
        call.reply.integer(member.priority.into());
        call.reply.bulk(data);
        call.reply.integer(member.lease_end_ms.saturating_sub(now_ms).cast_signed());
    }
    Ok(())
}

fn wait(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let round = call.keyspace.round_of(call.keyspace.selected(call.args.get(1)), call.keyspace.log_time())?;
    let is_next = round > within(call.args, 2, 0, ANY)?;
    is_next.then(|| call.reply.integer(round.cast_signed()));
    Ok(is_next)
}

/// The non-blocking form of `WAIT`.
fn look(call: &mut ReadCall<'_>) -> CommandResult {
    match call.keyspace.round_of(FullKey::new(call.selection.database, call.args.get(1)), call.clock)? {
        round if round > within(call.args, 2, 0, ANY)? => call.reply.integer(round.cast_signed()),
        _ => call.reply.null_array(),
    }
    Ok(())
}

/// Member names get an `@` prefix, because they may be invalid as task names (such as `:1.5`).
fn member_id(name: &[u8]) -> Option<TaskId> {
    (1..=NAME_BYTES_MAX).contains(&name.len()).then(|| TaskId::Name([b"@", name].concat().into()))
}

/// The member and fencing token of a request, or `None` if no member can have them.
fn claim(args: Args<'_>) -> Result<Option<(TaskId, u64)>, ErrorReply> {
    Ok(member_id(args.get(2)).zip(u64::try_from(integer(args, 3)?).ok()))
}
