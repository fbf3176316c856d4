//! Acknowledges large replies to writes, which take memory while their shards cache them.
//!
//! Each write acknowledges the earlier ones with its `low`, but a shard may get no next write. So the proxy cancels the answered write,
//! which has no effect except that it carries the current `low` too.
//!
//! Too many replies pause a shard's writes. A paused write holds back `low`, so the replies above it are
//! acknowledged one by one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::command::CommandId;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::proxy::forward::Request;
use crate::proxy::forward::blocked::Abandoned;
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::{CommandClass, ShardIndex};
use crate::topology::{SessionId, Slot};

/// Shorter replies are not counted.
pub const LARGE_REPLY_BYTES: usize = 1 << 10;
/// A shard's replies are worth a log entry once they total this much.
const UNACKNOWLEDGED_BYTES_MAX: usize = 64 << 10;
/// Fewer are acknowledged after this many checks without a new one, because those of many proxies add up.
const QUIET_CHECKS: u32 = 5;
/// Well below the time that a proxy has to stop, because it waits for its cancels.
pub const ACKNOWLEDGMENT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct LargeReplies {
    writes: BTreeMap<ShardIndex, Unacknowledged>,
    /// The last blocking stream read of each client, which has a session of its own.
    stream_reads: BTreeMap<(ShardIndex, SessionId), (Slot, Identity)>,
}

#[derive(Debug)]
struct Unacknowledged {
    bytes: usize,
    /// The write with the highest ID.
    newest: (Slot, Identity),
    /// Whether a write was given up, whose reply may still come.
    has_abandoned: bool,
    /// The answered writes that `low` had not passed at the last check.
    received: Vec<(Slot, Identity)>,
    quiet_checks: u32,
}

/// Requests must still have their write IDs.
impl LargeReplies {
    #[inline(never)]
    pub fn add(&mut self, request: &Request, bytes: usize) {
        if request.backend.kind.is_blocking()
            && matches!(request.command.id(), CommandId::XRead | CommandId::XReadGroup)
            && let Some((slot, identity)) = request.slot.zip(request.backend.identity)
        {
            self.stream_reads.insert((request.shard, identity.id.session), (slot, identity));
        }
        if let Some(write) = acknowledgeable(request) {
            self.add_write(request.shard, write, bytes);
        }
    }

    pub fn add_write(&mut self, shard: ShardIndex, write: (Slot, Identity), bytes: usize) {
        let replies = self.include(shard, write);
        replies.bytes += bytes;
        replies.received.push(write);
        replies.quiet_checks = 0;
    }

    pub fn note_abandoned(&mut self, request: &Request) {
        if let Some(write) = acknowledgeable(request) {
            self.include(request.shard, write).has_abandoned = true;
        }
    }

    /// Counts a reply that no request waits for. It may be that of any abandoned write.
    #[cold]
    pub fn add_late(&mut self, bytes: usize) {
        if bytes >= LARGE_REPLY_BYTES {
            self.writes.values_mut().filter(|replies| replies.has_abandoned).for_each(|replies| replies.bytes += bytes);
        }
    }

    fn include(&mut self, shard: ShardIndex, newest: (Slot, Identity)) -> &mut Unacknowledged {
        let replies = self.writes.entry(shard).or_insert(Unacknowledged {
            bytes: 0,
            newest,
            has_abandoned: false,
            received: Vec::new(),
            quiet_checks: 0,
        });
        replies.newest = std::cmp::max_by_key(replies.newest, newest, |(_, identity)| identity.id.sequence);
        replies
    }

    /// Returns the cancels to send at a periodic check, given the lowest write ID in use.
    pub fn take_due(&mut self, low: u64, routing: &RoutingTable) -> Vec<Abandoned> {
        let mut cancels = self.take_stream_reads();
        self.writes.retain(|shard, replies| {
            let (slot, identity) = replies.newest;
            replies.received.retain(|(_, identity)| identity.id.sequence >= low);
            replies.quiet_checks = replies.quiet_checks.saturating_add(1);
            if routing.owner(slot).and_then(|owner| routing.leader_node(owner)).is_none() {
                return true;
            }
            let is_quiet = replies.bytes > 0 && replies.quiet_checks >= QUIET_CHECKS;
            let is_due = (is_quiet || replies.bytes >= UNACKNOWLEDGED_BYTES_MAX) && identity.id.sequence < low;
            if is_due {
                cancels.push((*shard, slot, Identity { low, ..identity }, CancelHow::Gone));
            } else if is_quiet {
                cancels.extend(replies.take_all(*shard, low));
            }
            !is_due
        });
        cancels
    }

    /// Returns the cancels that acknowledge all replies of a shard, which may be waiting for them.
    pub fn take_all_of(&mut self, shard: ShardIndex, low: u64) -> Vec<Abandoned> {
        let mut cancels = self.take_stream_reads();
        if let Some(replies) = self.writes.get_mut(&shard).filter(|replies| replies.bytes > 0) {
            cancels.extend(replies.take_all(shard, low));
        }
        cancels
    }

    fn take_stream_reads(&mut self) -> Vec<Abandoned> {
        let reads = std::mem::take(&mut self.stream_reads).into_iter();
        reads.map(|((shard, _), (slot, identity))| (shard, slot, identity, CancelHow::Received)).collect()
    }
}

/// The reply to a wait, and one with leases, must stay in case its client never reads it.
fn acknowledgeable(request: &Request) -> Option<(Slot, Identity)> {
    let has_leases = matches!(request.command.id(), CommandId::TaskTake | CommandId::BsReserve | CommandId::GroupJoin);
    let must_stay = request.class == CommandClass::Blocking && has_leases || request.backend.kind.is_blocking();
    request.slot.zip(request.backend.identity).filter(|_| !must_stay)
}

impl Unacknowledged {
    fn take_all(&mut self, shard: ShardIndex, low: u64) -> Vec<Abandoned> {
        self.bytes = 0;
        self.received.retain(|(_, identity)| identity.id.sequence >= low);
        if self.received.is_empty() {
            // Any finished write can carry `low`.
            self.received.push(self.newest);
        }
        self.received
            .drain(..)
            .map(|(slot, identity)| (shard, slot, Identity { low, ..identity }, CancelHow::Received))
            .collect()
    }
}
