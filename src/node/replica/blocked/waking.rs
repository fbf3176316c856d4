//! A leader's timers for task queues: it wakes blocked clients when a task becomes due, drains backlogs of due tasks, and schedules the
//! next run of `CRON` tasks. It also wakes the clients that wait for idle stream entries.
//!
//! Invariant: every queue that needs attention has an alarm, or is in the keyspace's list of changed queues. An alarm may fire early, in
//! which case the queue is simply checked again.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyspace::{Entry, FullKey, Keyspace, OwnedKey, QueueAttention, QueueStep};
use crate::net::time_zones::time_zone;
use crate::node::replica::proposals::Proposals;
use crate::node::replica::{AppliedLog, Context, ReplicaCounts, Turn};
use crate::protocol::command::resolve;
use crate::protocol::cron::Cron;
use crate::protocol::internal::orphan::OrphanResult;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, Selection};

/// The retry interval. A step that has had no effect by then was lost or hit a lock.
const AGAIN_MS: u64 = 200;
/// The most queues checked in one tick.
const LOOKS_MAX: usize = 2048;
/// How late a sleeping node may be.
const SLEEP_MAX_MS: u64 = 2000;

/// A leader's alarms.
#[derive(Debug, Default)]
pub struct Alarms {
    /// The ownership counter and wall clock offset that the alarms were computed from.
    basis: Option<(u64, i64)>,
    by_key: BTreeMap<OwnedKey, LogTime>,
    by_time: BTreeSet<(LogTime, OwnedKey)>,
    is_one_near: bool,
    /// When each queue will have a backlog of due tasks, and the earliest of these times.
    backlogs: BTreeMap<OwnedKey, LogTime>,
    first_backlog: Option<LogTime>,
    /// Whether the last tick came while a write was on a fork.
    is_overdue: bool,
}

impl Alarms {
    /// Whether an alarm is so close that the node must not sleep.
    pub const fn is_one_near(&self) -> bool {
        self.is_one_near
    }

    /// Whether a write names a queue that has a backlog of due tasks. Apply would move all of them at once, and stall the node.
    #[inline]
    pub fn meets_backlog<'a>(
        &self,
        body: impl FnOnce() -> RequestBody<'a>,
        selection: Selection,
        time: LogTime,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        self.first_backlog.is_some_and(|first| first <= time) && names_backlog(body(), selection, time, cx)
    }

    /// On a leader: logs the queue steps that are due.
    pub fn tick(&mut self, log: &mut AppliedLog, proposals: &mut Proposals, turn: &Turn<'_>) {
        if !log.led_keyspace().is_some_and(|keyspace| keyspace.has_queues() || keyspace.has_claimers()) {
            *self = Self::default();
            return;
        }
        let (time, level) = (log.clock_at(turn.now, turn.wall), log.entry_level());
        let keyspace = log.keyspace_mut();
        self.is_overdue = keyspace.is_none();
        let Some(keyspace) = keyspace else { return };
        for step in self.ring(keyspace, time) {
            proposals.pack(&Entry::Queue { time, step: &step }, level, |_| None);
        }
    }

    /// Makes up for a tick that came during a fork. In a stream of slow writes, all ticks do.
    pub fn catch_up(&mut self, log: &mut AppliedLog, proposals: &mut Proposals, turn: &Turn<'_>) {
        if self.is_overdue {
            self.tick(log, proposals, turn);
        }
    }

    fn set(&mut self, key: OwnedKey, at: Option<LogTime>) {
        if let Some(before) = self.by_key.remove(&key) {
            self.by_time.remove(&(before, key.clone()));
        }
        if let Some(at) = at {
            self.by_key.insert(key.clone(), at);
            self.by_time.insert((at, key));
        }
    }

    /// Fires the due alarms, and returns the steps to log.
    fn ring(&mut self, keyspace: &mut Keyspace, time: LogTime) -> Vec<Vec<u8>> {
        let basis = Some((keyspace.ownership(), keyspace.wall_distance_ms()));
        let news = keyspace.take_queue_news().filter(|_| std::mem::replace(&mut self.basis, basis) == basis);
        let news = news.unwrap_or_else(|| {
            keyspace.queues().map(|(key, _)| key).chain(keyspace.claimed_keys()).map(OwnedKey::from).collect()
        });
        news.into_iter().for_each(|key| self.set(key, Some(time)));
        let due = self.by_time.iter().take_while(|(at, _)| *at <= time).take(LOOKS_MAX);
        let mut steps = Vec::new();
        for key in due.map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            let (attention, after) =
                (keyspace.attention_for(key.as_key(), time), |ms| LogTime(time.0.saturating_add(ms)));
            match attention.backlog_in_ms {
                Some(ms) => self.backlogs.insert(key.clone(), after(ms)),
                None => self.backlogs.remove(&key),
            };
            let again_ms = look_at(&attention, &key, &mut steps);
            self.set(key, again_ms.map(after));
        }
        self.first_backlog = self.backlogs.values().min().copied();
        self.is_one_near = self.by_time.first().is_some_and(|(at, _)| at.0 < time.0 + SLEEP_MAX_MS);
        steps
    }
}

/// Appends the steps to log for a queue. Returns the delay until its next check.
fn look_at(attention: &QueueAttention, key: &OwnedKey, steps: &mut Vec<Vec<u8>>) -> Option<u64> {
    let before = steps.len();
    let (database, key) = (key.as_key().database, key.as_key().bytes);
    for task in &attention.unplanned {
        let (name, after_ms) = (task.id.text(), attention.date_ms.max(task.due_ms));
        let next_ms = Cron::parse(&task.cron).ok().zip(time_zone(&task.zone));
        let next_ms = next_ms.and_then(|(cron, zone)| cron.next_after(after_ms, &zone));
        if next_ms.is_none() {
            let [queue, task, zone] = [key, &name, &task.zone].map(<[u8]>::escape_ascii);
            tracing::warn!(%queue, %task, %zone, "a task has failed: its time zone is unknown here, or it never runs");
        }
        steps.push(QueueStep::Plan { database, key, name: &name, since: task.since, next_ms }.encoded());
    }
    if attention.backlog_in_ms == Some(0) {
        steps.push(QueueStep::Advance { database, key }.encoded());
    } else if attention.wake_in_ms == Some(0) {
        steps.push(QueueStep::Wake { database, key }.encoded());
    }
    if steps.len() > before {
        Some(AGAIN_MS)
    } else {
        attention.wake_in_ms.into_iter().chain(attention.backlog_in_ms).min()
    }
}

#[cold]
fn names_backlog(body: RequestBody<'_>, selection: Selection, time: LogTime, cx: &mut Context<'_, '_>) -> bool {
    let Some(keyspace) = cx.log.keyspace() else { return false };
    body.any_selected(selection, cx.turn.spans, |args, selection| {
        let has_backlog = |position| keyspace.has_backlog(FullKey::new(selection.database, args.get(position)), time);
        resolve(args).is_ok_and(|spec| spec.key_positions(args).any(has_backlog))
    })
}

/// On a leader: logs the results of orphaned tasks that would change something. Returns, for each, whether it needs no further work.
pub fn merge_results(
    results: &[OrphanResult],
    time: LogTime,
    log: &AppliedLog,
    proposals: &mut Proposals,
    counts: &mut ReplicaCounts,
) -> Option<Vec<bool>> {
    let keyspace = log.led_keyspace()?;
    let merge = |result: &OrphanResult| {
        let is_wanted = keyspace.wants_result(result);
        if is_wanted == Some(true) {
            let OrphanResult { database, ref key, ref id, number, deadline_ms, ref data } = *result;
            let step = QueueStep::Merge { database, key, id, number, deadline_ms, data }.encoded();
            proposals.push_entry(&Entry::Queue { time, step: &step }, log.entry_level(), None);
            counts.orphan_results += 1;
        }
        is_wanted == Some(false)
    };
    Some(results.iter().map(merge).collect())
}
