//! Deletion that considers the consumer groups: XDELEX, XACKDEL, and the same options of a trim.

use super::arguments;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{ConsumerGroup, Stream, StreamId};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands =
    &[("xdelex", Write(|call| delete(call, false))), ("xackdel", Write(|call| delete(call, true)))];

const NO_IDS: &str = "ERR Number of IDs must be a positive integer";
const TOO_FEW_IDS: &str = "ERR The `numids` parameter must match the number of arguments";
/// The cost of looking for one entry in one group, and of removing it there.
pub const REFERENCE_STEPS: usize = 60;

/// The replies for one ID.
const ABSENT: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// What becomes of the groups' references to a deleted entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    #[default]
    Keep,
    Delete,
    /// The entry stays until every group has read and acknowledged it.
    Await,
}

impl References {
    /// `word` is in upper case.
    pub const fn of(word: &[u8]) -> Option<Self> {
        match word {
            b"KEEPREF" => Some(Self::Keep),
            b"DELREF" => Some(Self::Delete),
            b"ACKED" => Some(Self::Await),
            _ => None,
        }
    }

    /// Trims at most `count` of the entries up to `last`, from the oldest on. Returns their number.
    pub fn trim(self, stream: &mut Stream, count: usize, last: StreamId) -> usize {
        let groups = groups_of(stream);
        let read_by_all =
            groups.iter().map(|group| group.last).filter(|_| self == Self::Await).fold(last, StreamId::min);
        let ids = stream.entries(StreamId::MIN..=read_by_all).map(|entry| entry.id).enumerate();
        let ids = ids.take_while(|_| meter::spend(REFERENCE_STEPS * (groups.len() + 1)));
        let gone: Vec<(usize, StreamId)> =
            ids.filter(|(_, id)| self != Self::Await || !is_needed(stream, &groups, *id)).take(count).collect();
        // Only an entry behind one that stays counts as deleted, which tells a group that its lag is no longer known.
        let leading = gone.iter().enumerate().take_while(|(at, (place, _))| at == place).count();
        stream.trim(leading);
        for (at, (_, id)) in gone.iter().enumerate() {
            if self == Self::Delete {
                forget(stream, &groups, *id);
            }
            if at >= leading {
                stream.delete(*id);
            }
        }
        gone.len()
    }
}

fn groups_of(stream: &Stream) -> Vec<ConsumerGroup> {
    stream.groups().map(|(_, group)| group).collect()
}

fn is_needed(stream: &Stream, groups: &[ConsumerGroup], id: StreamId) -> bool {
    groups.iter().any(|group| group.last < id || stream.delivery(*group, id).is_some())
}

/// Returns whether any group had the entry pending.
fn forget(stream: &mut Stream, groups: &[ConsumerGroup], id: StreamId) -> bool {
    groups.iter().filter(|group| stream.acknowledge(**group, id)).count() > 0
}

/// The option, and the positions of the IDs.
fn parse(args: Args<'_>, mut at: usize) -> Result<(References, std::ops::Range<usize>), ErrorReply> {
    let (mut references, mut ids) = (None, None);
    while at < args.len() {
        match Word::of(args.get(at)).as_slice() {
            b"IDS" if at + 1 < args.len() => {
                let count = parse_i64(args.get(at + 1)).filter(|count| *count > 0).ok_or(NO_IDS)?;
                let count =
                    usize::try_from(count).ok().filter(|count| *count <= args.len() - at - 2).ok_or(TOO_FEW_IDS)?;
                (ids, at) = (Some(at + 2..at + 2 + count), at + 1 + count);
            }
            word if references.is_none() => references = Some(References::of(word).ok_or(errors::SYNTAX)?),
            _ => return Err(errors::SYNTAX.into()),
        }
        at += 1;
    }
    Ok((references.unwrap_or_default(), ids.ok_or(errors::SYNTAX)?))
}

fn delete(call: &mut WriteCall<'_>, acknowledges: bool) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    let stream = call.collection::<Stream>(key)?;
    let (references, positions) = parse(args, 2 + usize::from(acknowledges))?;
    let own = stream.filter(|_| acknowledges).and_then(|stream| stream.group(args.get(2)));
    let mut replies = vec![ABSENT; positions.len()];
    if let Some(stream) = stream.filter(|_| !acknowledges || own.is_some()) {
        let ids = positions.map(|at| arguments::id(args.get(at))).collect::<Result<Vec<_>, _>>()?;
        let groups = if references == References::Keep { Vec::new() } else { groups_of(stream) };
        meter::charge(REFERENCE_STEPS * ids.len() * (groups.len() + 1))?;
        let has_deleted = call.edit(key, |stream: &mut Stream| {
            let (mut has_changed, mut has_deleted) = (false, false);
            for (id, reply) in ids.into_iter().zip(&mut replies) {
                if own.is_some_and(|own| !stream.acknowledge(own, id)) {
                    continue;
                }
                has_changed |= acknowledges | (references == References::Delete && forget(stream, &groups, id));
                if references == References::Await && is_needed(stream, &groups, id) {
                    *reply = STILL_NEEDED;
                    continue;
                }
                let was_there = stream.delete(id);
                has_deleted |= was_there;
                *reply = if was_there || acknowledges { DELETED } else { ABSENT };
            }
            (Changed::when(has_changed || has_deleted), has_deleted)
        })?;
        if has_deleted {
            call.notify(EventClass::Stream, "xdel", key);
        }
    }
    call.reply.array(replies.len());
    replies.into_iter().for_each(|reply| call.reply.integer(reply));
    Ok(())
}
