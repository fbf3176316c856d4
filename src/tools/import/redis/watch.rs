//! Listens to the keyspace notifications of a source that accepts no replicas, and collects the names of the keys that have changed.
//!
//! Notifications only reduce the lag. A server may have them off, and announces no flush and few changes of a consumer group. So
//! correctness rests on the passes of `repair`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{BufRead, ErrorKind};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::super::backoff::RetryBackoff;
use super::super::connection::{SILENCE_MAX, is_refusal};
use super::super::job::{ImportJob, POLL_INTERVAL, StopRequested};
use super::server::RedisMaster;
use crate::net::lock;
use crate::net::resp_client::{RespConnection, RespValue, reason};

/// The size of the names that may wait. Beyond it they are dropped, and a pass finds their keys.
const NAMES_BYTES_MAX: usize = 64 << 20;
const BYTES_PER_NAME: usize = 64;
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The events that happen without a writer.
const TIMED_EVENTS: [&[u8]; 3] = [b"expired", b"evicted", b"hexpired"];

/// The number of a master, one of its databases, and a key's name.
pub type ChangedKey = (usize, u32, Vec<u8>);

/// Counters that tell what has happened between two readings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCounts {
    pub events: u64,
    /// The events that a client has caused on a selected key.
    pub writes: u64,
    /// The times that events may have been missed.
    pub gaps: u64,
}

/// What the listeners of all masters have heard.
pub struct Announcements(Mutex<Heard>);

#[derive(Default)]
struct Heard {
    names: BTreeSet<ChangedKey>,
    names_bytes: usize,
    counts: EventCounts,
    /// The number of the latest barrier, and for each master that of the latest one behind all the events that it has received.
    barrier: u64,
    passed_barriers: Vec<u64>,
}

impl Announcements {
    pub fn new(masters: usize) -> Self {
        Self(Mutex::new(Heard { passed_barriers: vec![0; masters], ..Heard::default() }))
    }

    pub fn counts(&self) -> EventCounts {
        lock(&self.0).counts
    }

    /// Removes the names. A key that changes while it is read is therefore named again.
    pub fn take(&self) -> BTreeSet<ChangedKey> {
        let mut heard = lock(&self.0);
        heard.names_bytes = 0;
        std::mem::take(&mut heard.names)
    }

    pub fn add(&self, key: ChangedKey) {
        let (mut heard, bytes) = (lock(&self.0), key.2.len() + BYTES_PER_NAME);
        if heard.names_bytes + bytes > NAMES_BYTES_MAX {
            heard.names.clear();
            heard.names_bytes = 0;
            heard.counts.gaps += 1;
        } else if heard.names.insert(key) {
            heard.names_bytes += bytes;
        }
    }

    /// Waits until each master's listener is subscribed, and has received every event before now. Returns the counts.
    pub fn catch_up(&self, job: &ImportJob) -> Result<EventCounts> {
        lock(&self.0).barrier += 1;
        loop {
            let heard = lock(&self.0);
            if heard.passed_barriers.iter().all(|passed| *passed >= heard.barrier) {
                return Ok(heard.counts);
            }
            drop(heard);
            job.pause(POLL_INTERVAL)?;
        }
    }

    fn pass_barrier(&self, master: usize, barrier: u64) {
        lock(&self.0).passed_barriers[master] = barrier;
    }
}

/// Listens to one master until the import is stopped, reconnecting as needed.
pub fn listen(job: &ImportJob, (part, master): (usize, &RedisMaster), announcements: &Announcements) -> Result<()> {
    let mut backoff = RetryBackoff::default();
    loop {
        let endpoint = master.endpoint();
        let Err(error) = endpoint.connect().and_then(|mut connection| {
            connection.ask(&["PSUBSCRIBE", "__keyevent@*__:*"])?;
            backoff = RetryBackoff::default();
            job.meter.set_trouble(&endpoint.address, None);
            lock(&announcements.0).counts.gaps += 1;
            receive(job, part, connection, announcements)
        });
        if error.is::<StopRequested>() {
            return Err(error);
        }
        if is_refusal(&error) {
            tracing::warn!("{} sends no notifications, so only passes find its changes: {error:#}", endpoint.address);
            announcements.pass_barrier(part, u64::MAX);
            loop {
                job.pause(PING_INTERVAL)?;
            }
        }
        job.meter.set_trouble(&endpoint.address, Some(reason(&error)));
        job.pause(backoff.next_pause())?;
        master.find_again()?;
        job.meter.set_trouble(&endpoint.address, None);
    }
}

fn receive(job: &ImportJob, part: usize, mut connection: RespConnection, to: &Announcements) -> Result<Infallible> {
    let (mut pinged, mut heard_at) = (None, job.clock.now());
    loop {
        job.check()?;
        let (now, barrier) = (job.clock.now(), lock(&to.0).barrier);
        if pinged.is_none_or(|(sent, at)| sent != barrier || now.since(at) >= PING_INTERVAL) {
            connection.push(&["PING", &barrier.to_string()]);
            connection.flush()?;
            pinged = Some((barrier, now));
        }
        if !has_input(&mut connection)? {
            ensure!(now.since(heard_at) < SILENCE_MAX, "it has sent nothing for a minute");
            continue;
        }
        heard_at = now;
        let parts = connection.success()?.into_list()?.into_iter().map(RespValue::into_bytes);
        match &parts.collect::<Result<Vec<_>>>()?[..] {
            [_pong, barrier] => to.pass_barrier(part, str::from_utf8(barrier)?.parse()?),
            [_, _, channel, name] => note_event(job, part, (channel, name), to),
            _ => bail!("it has sent something other than a message"),
        }
    }
}

/// Waits briefly for input.
fn has_input(connection: &mut RespConnection) -> Result<bool> {
    if !connection.input.buffer().is_empty() {
        return Ok(true);
    }
    connection.set_read_timeout(POLL_INTERVAL)?;
    let is_idle = |kind| matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted);
    let has_input = !connection.input.fill_buf().is_err_and(|error| is_idle(error.kind()));
    connection.set_read_timeout(SILENCE_MAX)?;
    Ok(has_input)
}

fn note_event(job: &ImportJob, part: usize, (channel, name): (&[u8], &[u8]), to: &Announcements) {
    let Some((database, event)) = parse_channel(channel) else { return };
    let is_wanted = job.wants(database, name);
    let mut heard = lock(&to.0);
    heard.counts.events += 1;
    heard.counts.writes += u64::from(is_wanted && !TIMED_EVENTS.contains(&event.as_bytes()));
    drop(heard);
    if is_wanted {
        to.add((part, database, name.to_vec()));
    }
}

fn parse_channel(channel: &[u8]) -> Option<(u32, &str)> {
    let (database, event) = str::from_utf8(channel).ok()?.strip_prefix("__keyevent@")?.split_once("__:")?;
    Some((database.parse().ok()?, event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beyond_the_limit_become_a_gap() {
        let (announcements, name) = (Announcements::new(1), vec![b'k'; NAMES_BYTES_MAX / 3]);
        for (database, gaps) in [(0, 0), (0, 0), (1, 0), (2, 1), (3, 1)] {
            announcements.add((0, database, name.clone()));
            assert_eq!(announcements.counts().gaps, gaps);
        }
        assert_eq!(Vec::from_iter(announcements.take().into_iter().map(|(_, database, _)| database)), [3]);
        assert_eq!(parse_channel(b"__keyevent@300__:xadd"), Some((300, "xadd")));
    }
}
