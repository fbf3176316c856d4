//! What the follower's thread shares with the threads of connections: the newest cut, the backlog, and who the replica is.
//!
//! Invariants:
//! - A backlog has a batch for every cut from its first to `newest`.
//! - At most one connection is the replica's. Any other that thinks so ends when it next looks.

use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;

use super::backlog::{Backlog, StreamFormat};
use super::connection::SILENCE_MAX;
use super::probe::Probe;
use super::refusals::{Counters, Refusals};
use crate::keyspace::{Batch, LackingKeys};
use crate::net::lock;
use crate::tools::backup::Manifest;
use crate::tools::backup::follow::{CutMark, FollowedCut, FollowerMetrics};

/// While more than this is unacknowledged, the follower waits for a connected replica, and gives up on one that is not.
const UNACKNOWLEDGED_BYTES_MAX: u64 = 64 << 20;

pub struct Link {
    state: Mutex<State>,
    changed: Condvar,
    pub metrics: Arc<FollowerMetrics>,
}

#[derive(Default)]
struct State {
    newest: Option<Arc<FollowedCut>>,
    /// The resolved time of the newest cut whose batch had entries of clients.
    written_until_ms: u64,
    backlog: Option<Backlog>,
    replica: Option<Replica>,
    connections: u64,
}

struct Replica {
    ticket: Ticket,
    peer: Peer,
    /// Whether it reads the backlog, rather than waiting for a full sync.
    is_streaming: bool,
}

/// The two ways to a replica.
pub struct Peer {
    pub socket: TcpStream,
    pub probe: Probe,
}

/// Why a cut has not reached the replica in time.
#[derive(Clone, Copy, Debug)]
pub enum Undelivered {
    Unacknowledged,
    NoReplica,
}

/// Identifies the connection of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(u64);

/// The connection is no longer the replica's.
#[derive(Clone, Copy, Debug)]
pub struct Dismissed;

/// Waits for a cut that has every write that was acknowledged before it began, without comparing two machines' clocks.
#[derive(Clone, Copy, Debug)]
pub struct CatchUp {
    backup: u64,
    /// The segment that the backup was working on. Any later one is written after the wait began.
    segment: u64,
    until_ms: Option<u64>,
}

impl CatchUp {
    /// `manifest` must have been read after the wait began.
    pub const fn new(manifest: &Manifest) -> Self {
        Self { backup: manifest.backup, segment: manifest.next_segment, until_ms: None }
    }

    fn is_met_by(&mut self, cut: &FollowedCut) -> bool {
        if cut.manifest.backup != self.backup {
            // A new backup has its own segment numbers.
            *self = Self::new(&cut.manifest);
        }
        if cut.mark.position.segment > self.segment {
            self.until_ms.get_or_insert(cut.mark.written_ms);
        }
        self.until_ms.is_some_and(|until_ms| cut.mark.resolved_ms >= until_ms)
    }
}

impl State {
    fn is_replica(&self, ticket: Ticket) -> Result<(), Dismissed> {
        self.replica.as_ref().filter(|replica| replica.ticket == ticket).map(drop).ok_or(Dismissed)
    }

    fn backlog_of(&mut self, ticket: Ticket) -> Result<&mut Backlog, Dismissed> {
        self.is_replica(ticket)?;
        self.backlog.as_mut().ok_or(Dismissed)
    }

    fn is_streaming(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_streaming)
    }

    fn is_full(&self) -> bool {
        self.backlog.as_ref().is_some_and(|backlog| backlog.unacknowledged_bytes() > UNACKNOWLEDGED_BYTES_MAX)
    }

    fn set_replica(&mut self, replica: Option<Replica>) {
        if let Some(old) = std::mem::replace(&mut self.replica, replica) {
            // It may be closed already.
            let _ = old.peer.socket.shutdown(Shutdown::Both);
        }
    }

    fn admit(&mut self, peer: Peer, is_streaming: bool) -> Ticket {
        self.connections += 1;
        let ticket = Ticket(self.connections);
        self.set_replica(Some(Replica { ticket, peer, is_streaming }));
        ticket
    }

    fn end_backlog(&mut self, reason: &str) {
        if self.backlog.take().is_some() {
            tracing::warn!("the replica needs a full sync: {reason}");
        }
        if self.is_streaming() {
            self.set_replica(None);
        }
    }
}

impl Link {
    pub fn new(metrics: Arc<FollowerMetrics>) -> Self {
        Self { state: Mutex::default(), changed: Condvar::new(), metrics }
    }

    fn change<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        self.metrics.replicas.set(state.is_streaming().into());
        self.changed.notify_all();
        result
    }

    /// Returns `None` if `find` has found nothing in time.
    fn wait<R>(&self, patience: Duration, mut find: impl FnMut(&mut State) -> Option<R>) -> Option<R> {
        let mut found = None;
        let is_missing = |state: &mut State| {
            found = find(state);
            found.is_none()
        };
        let waited = self.changed.wait_timeout_while(lock(&self.state), patience, is_missing);
        drop::<(MutexGuard<'_, State>, _)>(waited.expect("no thread panics with the lock"));
        found
    }
}

/// The follower's side.
impl Link {
    /// Waits between two batches, because a replica acknowledges nothing inside one.
    pub fn wait_for_room(&self) {
        loop {
            self.wait(Duration::MAX, |state| (!state.is_full() || !state.is_streaming()).then_some(()));
            // A replica whose connection has just broken gets time to resume.
            self.wait(SILENCE_MAX, |state| (!state.is_full() || state.replica.is_some()).then_some(()));
            let has_room = self.change(|state| {
                if state.is_full() && !state.is_streaming() {
                    state.end_backlog("it is not connected, and too much has changed");
                }
                !state.is_full()
            });
            if has_room {
                return;
            }
        }
    }

    /// Forgets the newest cut, unless a replica needs the batch that follows it. Returns whether it is forgotten.
    pub fn forget_unless_needed(&self) -> bool {
        self.change(|state| {
            state.newest.take_if(|_| state.backlog.is_none());
            state.backlog.is_none()
        })
    }

    /// Forgets the newest cut, because no batch can follow it.
    pub fn forget(&self, reason: &str) {
        self.change(|state| {
            state.newest = None;
            state.end_backlog(reason);
        });
    }

    /// Makes a cut the newest. If a replica needs its batch, calls `commands` with the cut before it, outside the lock.
    pub fn publish<E>(
        &self,
        cut: FollowedCut,
        commands: impl FnOnce(&FollowedCut, &FollowedCut, StreamFormat) -> Result<Option<Batch>, E>,
    ) -> Result<(), E> {
        let cut = Arc::new(cut);
        let replace = |state: &mut State| {
            if cut.has_client_entries {
                state.written_until_ms = cut.mark.resolved_ms;
            }
            state.newest.replace(Arc::clone(&cut))
        };
        let (before, format) = self.change(|state| match &state.backlog {
            Some(backlog) => (state.newest.clone(), Some(backlog.format)),
            None => (replace(state), None),
        });
        if let Some(format) = format {
            // A full sync that starts meanwhile starts from the same cut.
            let batch = commands(&cut, before.as_deref().expect("a backlog has a newest cut"), format)?;
            self.change(|state| {
                replace(state);
                match (batch, &mut state.backlog) {
                    (_, Some(backlog)) if backlog.format != format => {
                        state.end_backlog("a batch was made for the server that it has replaced");
                    }
                    (Some(batch), Some(backlog)) => {
                        backlog.lacking += batch.lacking;
                        backlog.add_batch(batch.commands, cut.mark);
                    }
                    _ => state.end_backlog("one batch is larger than a replica can buffer"),
                }
            });
        }
        Ok(())
    }
}

/// The side of a replica's connection.
impl Link {
    /// Lets a replica continue that has `offset` bytes of the stream `id`. Its earlier connection may not have been noticed to be dead.
    pub fn resume(&self, id: &[u8], offset: u64, peer: Peer) -> Option<Ticket> {
        self.change(|state| {
            let backlog =
                state.backlog.as_mut().filter(|backlog| backlog.id.as_bytes() == id && backlog.has(offset))?;
            if backlog.refusals.errors() > 0 {
                state.end_backlog("it has refused commands");
                return None;
            }
            backlog.refusals.note_resume(offset);
            Some(state.admit(peer, true))
        })
    }

    /// Reserves the mirror for a full sync, unless another replica is connected.
    pub fn reserve(&self, peer: Peer) -> Option<Ticket> {
        self.change(|state| state.replica.is_none().then(|| state.admit(peer, false)))
    }

    pub fn release(&self, ticket: Ticket) {
        self.change(|state| {
            if state.is_replica(ticket).is_ok() {
                state.set_replica(None);
            }
        });
    }

    /// Returns the cut that ends the wait, or `None` if there is none in time.
    pub fn wait_for_cut(&self, catch_up: &mut CatchUp, patience: Duration) -> Option<Arc<FollowedCut>> {
        self.wait(patience, |state| state.newest.clone().filter(|cut| catch_up.is_met_by(cut)))
    }

    /// Starts a new stream with this cut. Returns `false` if it is no longer the newest.
    pub fn begin_stream(&self, ticket: Ticket, backlog: Backlog, cut: &Arc<FollowedCut>) -> Result<bool, Dismissed> {
        self.change(|state| {
            state.is_replica(ticket)?;
            let is_newest = state.newest.as_ref().is_some_and(|newest| Arc::ptr_eq(newest, cut));
            if is_newest {
                state.backlog = Some(backlog);
                state.replica.iter_mut().for_each(|replica| replica.is_streaming = true);
            }
            Ok(is_newest)
        })
    }

    /// Notes what the full sync has left out.
    pub fn note_lacking(&self, ticket: Ticket, lacking: LackingKeys) -> Result<(), Dismissed> {
        self.change(|state| state.backlog_of(ticket).map(|backlog| backlog.lacking += lacking))
    }

    /// Notes an acknowledgment.
    pub fn acknowledge(&self, ticket: Ticket, offset: u64) -> Result<(), Dismissed> {
        let marks = self.change(|state| Ok(state.backlog_of(ticket)?.acknowledge(offset)))?;
        marks.iter().for_each(|mark| self.metrics.note_delivered(mark.resolved_ms));
        Ok(())
    }

    /// Waits until the replica has acknowledged its full sync.
    pub fn wait_until_loaded(&self, ticket: Ticket) -> Result<(), Dismissed> {
        let look = |state: &mut State| state.backlog_of(ticket).map(|backlog| backlog.delivered.map(drop)).transpose();
        self.wait(Duration::MAX, look).unwrap_or(Err(Dismissed))
    }

    /// The next bytes of the stream. If there are none for `patience`, they are a `PING`.
    pub fn next_bytes(&self, ticket: Ticket, offset: u64, patience: Duration) -> Result<Bytes, Dismissed> {
        let look = |state: &mut State| state.backlog_of(ticket).map(|backlog| backlog.read(offset)).transpose();
        self.wait(patience, look).unwrap_or_else(|| {
            self.change(|state| {
                let backlog = state.backlog_of(ticket)?;
                backlog.add_ping();
                backlog.read(offset).ok_or(Dismissed)
            })
        })
    }
}

/// The check of the replica's errors.
impl Link {
    /// The replica's probe, and the ID of its stream.
    pub fn probe_of(&self, ticket: Ticket) -> Result<(Probe, String), Dismissed> {
        let mut state = lock(&self.state);
        let id = state.backlog_of(ticket)?.id.clone();
        Ok((state.replica.as_ref().ok_or(Dismissed)?.peer.probe.clone(), id))
    }

    pub fn note_counters(&self, ticket: Ticket, counters: Counters) -> Result<(), Dismissed> {
        self.change(|state| {
            if state.backlog_of(ticket)?.refusals.update(counters).is_err() {
                state.end_backlog("its count of errors was reset before the mirror had read it");
            }
            state.is_replica(ticket)
        })
    }

    pub fn with_refusals<R>(&self, ticket: Ticket, read: impl FnOnce(&Refusals) -> R) -> Result<R, Dismissed> {
        Ok(read(&lock(&self.state).backlog_of(ticket)?.refusals))
    }

    /// Waits for this long, unless the connection ends first.
    pub fn pause(&self, ticket: Ticket, time: Duration) -> Result<(), Dismissed> {
        self.wait(time, |state| state.is_replica(ticket).err()).map_or(Ok(()), Err)
    }
}

/// The side of an operator's connection.
impl Link {
    /// Waits for a cut that is resolved later than `after`. Also returns whether clients have written since `after`.
    pub fn wait_for_later_cut(&self, after: CutMark, patience: Duration) -> Option<(CutMark, bool)> {
        self.wait(patience, |state| {
            let mark = state.newest.as_ref().map(|cut| cut.mark).filter(|mark| mark.resolved_ms > after.resolved_ms)?;
            Some((mark, state.written_until_ms > after.resolved_ms))
        })
    }

    /// The newest cut, the format in which the replica gets it, and the keys that this leaves out.
    pub fn stream_of(&self, ticket: Ticket) -> Result<(Arc<FollowedCut>, StreamFormat, LackingKeys), Dismissed> {
        let mut state = lock(&self.state);
        let newest = state.newest.clone().ok_or(Dismissed)?;
        state.backlog_of(ticket).map(|backlog| (newest, backlog.format, backlog.lacking))
    }

    /// Waits until a connected replica has acknowledged a cut.
    pub fn wait_for_replica(&self, mark: CutMark, patience: Duration) -> Result<Ticket, Undelivered> {
        let has_it = |state: &mut State| {
            let delivered = state.backlog.as_ref().filter(|_| state.is_streaming())?.delivered?;
            (delivered.resolved_ms >= mark.resolved_ms).then_some(state.replica.as_ref()?.ticket)
        };
        self.wait(patience, has_it).ok_or_else(|| match lock(&self.state).replica {
            Some(_) => Undelivered::Unacknowledged,
            None => Undelivered::NoReplica,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::mpsc::{RecvTimeoutError, channel};

    use super::*;
    use crate::net::Clock;
    use crate::tools::backup::follow::FollowerKind;

    const BATCH_BYTES: u64 = UNACKNOWLEDGED_BYTES_MAX + 1;

    /// A link whose backlog is full, and whose replica has just lost its connection.
    fn full_link() -> Link {
        let position = "0000000000000001-0000000001-00000001-0001".parse().unwrap();
        let mark = CutMark { position, resolved_ms: 1, written_ms: 1 };
        let mut backlog = Backlog::new("id".to_owned(), mark, StreamFormat::default(), None);
        backlog.add_batch(vec![0; BATCH_BYTES as usize], mark);
        let link = Link::new(Arc::new(FollowerMetrics::new(Clock::system(), FollowerKind::Mirror)));
        link.change(|state| state.backlog = Some(backlog));
        link
    }

    fn peer() -> Peer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        Peer { socket: TcpStream::connect(listener.local_addr().unwrap()).unwrap(), probe: Probe::new(None, &[]) }
    }

    #[test]
    fn a_replica_resumes_while_the_follower_waits_for_room() {
        let link = full_link();
        let (has_room, room) = channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                link.wait_for_room();
                has_room.send(()).unwrap();
            });
            assert_eq!(room.recv_timeout(Duration::from_millis(100)), Err(RecvTimeoutError::Timeout));
            let ticket = link.resume(b"id", 0, peer()).expect("the backlog is kept");
            link.acknowledge(ticket, BATCH_BYTES).unwrap();
        });
        assert!(lock(&link.state).backlog.is_some());
    }

    #[test]
    fn a_request_for_a_full_sync_ends_the_wait_and_the_backlog() {
        let link = full_link();
        link.reserve(peer()).unwrap();
        link.wait_for_room();
        assert_eq!(link.resume(b"id", 0, peer()), None);
    }
}
