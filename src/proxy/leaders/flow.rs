//! Tells a connection that is busy with bulk data from one that has stalled.

use std::time::Duration;

use crate::net::Moment;
use crate::proxy::clients::Deadline;

/// A connection that has moved no bulk data for this long is not the reason for a delay.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Whether a connection to a node is busy with bulk data, and how far its answers lag.
#[derive(Debug, Default)]
pub struct Flow {
    /// When a socket write was last partial.
    sent: Option<Moment>,
    /// When a socket read last ended in the middle of a message.
    received: Option<Moment>,
    /// The heartbeat that is being timed: its sequence number, and when it was sent.
    probe: Option<(u64, Moment)>,
    /// Everything that the node had answered by this time has arrived.
    pub(crate) caught_up: Moment,
}

impl Flow {
    /// Records a partial write.
    pub const fn note_sent(&mut self, now: Moment) {
        self.sent = Some(now);
    }

    /// Records that part of a message has arrived.
    pub const fn note_received(&mut self, now: Moment) {
        self.received = Some(now);
    }

    /// Records that a heartbeat was sent.
    pub fn note_heartbeat(&mut self, sequence: u64, now: Moment) {
        self.probe.get_or_insert((sequence, now));
    }

    /// Records the response to a heartbeat, which was queued behind all earlier replies.
    pub fn note_status(&mut self, sequence: u64) {
        if let Some((_, sent)) = self.probe.take_if(|(probe, _)| *probe <= sequence) {
            self.caught_up = sent;
        }
    }

    /// Whether the connection has a backlog of requests and is still making progress.
    pub fn is_sending(&self, now: Moment) -> bool {
        self.sent.is_some_and(|sent| now.since(sent) < STALLED_AFTER)
    }

    /// Whether a reply that the node sent by `due` may still be queued behind incoming data.
    pub fn may_bring(&self, due: Deadline, now: Moment) -> bool {
        !due.has_passed_for_good(self.caught_up, now)
            && self.received.is_some_and(|received| now.since(received) < STALLED_AFTER)
    }
}
