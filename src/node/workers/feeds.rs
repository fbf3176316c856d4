//! The pub/sub [`Hub`], which connections and engines share behind a lock.
//!
//! Whatever the hub sends is queued for its connection before the lock is released. So a heartbeat's feed position cannot overtake a
//! notification (C5).

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use super::{ConnectionId, Outlet};
use crate::keyspace::Recording;
use crate::net::{Moment, lock};
use crate::node::memory::reclaiming::Reclaiming;
use crate::node::pubsub::{Hub, LogProgress, Outlets};
use crate::protocol::internal::frame::FrameError;
use crate::protocol::internal::pubsub::{FromHub, ToHub};
use crate::protocol::work_limit::WorkLimit;
use crate::topology::LogTime;

#[derive(Default)]
pub struct SharedHub {
    locked: Mutex<(Hub, BTreeMap<ConnectionId, Arc<Outlet>>)>,
    /// What the hub wants recorded, for reading without the lock.
    records_events: AtomicBool,
    records_changes: AtomicBool,
}

/// The hub's view of its connections.
struct Members<'a> {
    outlets: &'a BTreeMap<ConnectionId, Arc<Outlet>>,
    /// Queues a frame for a connection.
    queue: &'a mut dyn FnMut(&Outlet, FromHub<'_>),
}

impl Outlets for Members<'_> {
    fn send(&mut self, key: u32, frame: FromHub<'_>) {
        if let Some(outlet) = self.outlets.get(&key) {
            (self.queue)(outlet, frame);
        }
    }

    fn is_clogged(&self, key: u32) -> bool {
        self.outlets.get(&key).is_some_and(|outlet| outlet.is_clogged())
    }
}

/// Queues a frame behind a connection's other output.
pub(super) fn queue_frame(outlet: &Outlet, frame: FromHub<'_>) {
    outlet.send(|out| frame.frame(out));
}

impl SharedHub {
    /// Runs `work` on the hub. `queue` gets each frame that it sends.
    pub(super) fn with<R>(
        &self,
        queue: &mut dyn FnMut(&Outlet, FromHub<'_>),
        work: impl FnOnce(&mut Hub, &mut dyn Outlets) -> R,
    ) -> R {
        let (hub, outlets) = &mut *lock(&self.locked);
        let result = work(hub, &mut Members { outlets, queue });
        if hub.recording() != self.recording() {
            self.records_events.store(hub.recording().events, Relaxed);
            self.records_changes.store(hub.recording().changes, Relaxed);
        }
        result
    }

    pub(super) fn recording(&self) -> Recording {
        Recording { events: self.records_events.load(Relaxed), changes: self.records_changes.load(Relaxed) }
    }

    /// Handles a pub/sub frame. Fails if it is malformed.
    pub(super) fn take(
        &self,
        from: &Arc<Outlet>,
        payload: &[u8],
        now: Moment,
        wall: LogTime,
    ) -> Result<(), FrameError> {
        let frame = ToHub::decode(payload)?;
        if matches!(frame, ToHub::Join { .. }) {
            lock(&self.locked).1.insert(from.id, Arc::clone(from));
        }
        let changes_topics = matches!(frame, ToHub::Topic { .. });
        self.with(&mut queue_frame, |hub, out| {
            hub.start_relay(now, wall);
            hub.take(from.id, frame, now, out)?;
            if changes_topics {
                from.set_tracks_reads(hub.tracks_reads(from.id));
            }
            Ok(())
        })
    }

    /// Answers publishers, and discards expired data.
    pub fn turn(&self, now: Moment, wall: LogTime) {
        self.with(&mut queue_frame, |hub, out| hub.turn(now, wall, out));
    }

    /// Subscriptions may take half of the node's working memory.
    pub fn follow(&self, work: WorkLimit) {
        lock(&self.locked).0.limit_topics(work.is_set().then_some(work.0 as usize / 2));
    }

    pub fn reclaim(&self, reclaiming: Reclaiming) {
        lock(&self.locked).0.reclaim(reclaiming);
    }

    pub fn heartbeat(&self, from: &Arc<Outlet>, now: Moment) {
        // A worker needs its allowance before it joins. A connection that has closed may have left already.
        let mut locked = lock(&self.locked);
        if from.dialect == super::Dialect::Proxy && from.is_open() {
            let (hub, outlets) = &mut *locked;
            outlets.entry(from.id).or_insert_with(|| Arc::clone(from));
            hub.heartbeat(from.id, now, &mut Members { outlets, queue: &mut queue_frame });
        }
    }

    pub(super) fn leave(&self, id: ConnectionId) {
        let (hub, outlets) = &mut *lock(&self.locked);
        outlets.remove(&id);
        hub.leave(id);
    }
}

/// The movements of an engine's feeds that the hub does not know yet. They are collected so that a turn needs the lock only once.
#[derive(Default)]
pub(super) struct FeedSteps(Vec<(LogProgress, Option<Recording>)>);

impl FeedSteps {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn resume(&mut self, progress: LogProgress) {
        self.0.push((progress, None));
    }

    pub(super) fn advance(&mut self, progress: LogProgress, recorded: Recording) {
        self.0.push((progress, Some(recorded)));
    }

    pub(super) fn pass_to(&mut self, hub: &mut Hub, now: Moment, out: &mut dyn Outlets) {
        for step in self.0.drain(..) {
            match step {
                (progress, None) => hub.resume(progress, now),
                (progress, Some(recorded)) => hub.advance(progress, recorded, now, out),
            }
        }
    }
}
