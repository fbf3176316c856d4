//! A queue's metadata. Most queues use the defaults, and then it is not stored.

use super::notes;

const DEFAULT_LEASE_MS: u64 = 60_000;
const DEFAULT_LEAD_MS: u64 = 300_000;
const DEFAULT_URGENT_MS: u64 = 60_000;

/// A queue's settings, and the offsets of its clocks from those of its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueHead {
    /// The maximum number of tasks, or zero for no limit.
    pub limit: u64,
    /// The maximum number of attempts per task, or zero for no limit.
    pub tries: u64,
    /// The lease duration if neither the task nor the worker specifies one.
    pub lease_ms: u64,
    /// How long before its deadline a task can be taken.
    pub lead_ms: u64,
    /// How long before its deadline a task takes precedence.
    pub urgent_ms: u64,
    /// The elapsed time until which the queue is paused.
    pub pause_end_ms: u64,
    /// Whether leaderless replicas hand out tasks whose deadlines are near.
    pub is_orphan: bool,
    /// Whether it is a group, whose tasks are its members.
    pub is_group: bool,
    /// The offset of the queue's elapsed time from its slot's time, set when the queue comes from another key.
    pub elapsed_shift_ms: i64,
    /// The corresponding offset of lease time.
    pub lease_shift_ms: i64,
    /// Opaque data for another protocol or kind of queue.
    pub extra: Vec<u8>,
}

impl Default for QueueHead {
    fn default() -> Self {
        Self::of_notes([0; 10], &[])
    }
}

impl QueueHead {
    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [
            self.limit,
            self.tries,
            self.lease_ms ^ DEFAULT_LEASE_MS,
            self.lead_ms ^ DEFAULT_LEAD_MS,
            self.urgent_ms ^ DEFAULT_URGENT_MS,
            self.pause_end_ms,
            self.is_orphan.into(),
            self.is_group.into(),
            self.elapsed_shift_ms.cast_unsigned(),
            self.lease_shift_ms.cast_unsigned(),
        ];
        let mut out = Vec::new();
        notes::put(&mut out, numbers, [&self.extra]);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        notes::take(bytes).map(|(numbers, [extra])| Self::of_notes(numbers, extra))
    }

    fn of_notes(numbers: [u64; 10], extra: &[u8]) -> Self {
        let [limit, tries, lease, lead, urgent, pause_end_ms, orphan, group, elapsed_shift, lease_shift] = numbers;
        Self {
            limit,
            tries,
            lease_ms: lease ^ DEFAULT_LEASE_MS,
            lead_ms: lead ^ DEFAULT_LEAD_MS,
            urgent_ms: urgent ^ DEFAULT_URGENT_MS,
            pause_end_ms,
            is_orphan: orphan != 0,
            is_group: group != 0,
            elapsed_shift_ms: elapsed_shift.cast_signed(),
            lease_shift_ms: lease_shift.cast_signed(),
            extra: extra.into(),
        }
    }
}
