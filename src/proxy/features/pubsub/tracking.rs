//! Client-side caching: tracks which client has read which key, and sends invalidations.
//!
//! A worker with tracking clients is notified of every changed key, and keeps the tracking table itself, so the table survives failovers
//! and slot moves. Tracked reads are `strong` and go to the leader, which sends replies and changes over the same connection.
//!
//! Invariant: if a read did not see a change, the invalidation follows the read's reply. A key is recorded when the reply arrives. A change
//! that has overtaken the reply is found in the table of recent changes.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::time::Duration;

use indexmap::IndexMap;
use xxhash_rust::xxh3::xxh3_64;

use super::feeds::BatchSource;
use super::subscriptions::Subscriptions;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{Flag, Route, resolve};
use crate::protocol::internal::frame::ReplyHead;
use crate::protocol::internal::pubsub::{Notice, TopicKind, notices};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::script::listed_keys;
use crate::proxy::clients::{Invalidation, Session, TrackingMode};
use crate::proxy::forward::{Clients, Request};
use crate::proxy::process::{ClientId, ClientRef, NodeIndex};
use crate::topology::{ShardId, WriteId};

/// The number of hash buckets for recent changes. A collision during a read causes a spurious invalidation.
const RECENT_CHANGES: usize = 4096;
/// What a key takes besides its name, in a table that may be half empty, and what each of its readers takes.
const KEY_BYTES: usize = 128;
const READER_BYTES: usize = 24;
/// Flushes of different shards that follow each other within this time count as one.
const SAME_FLUSH: Duration = Duration::from_secs(1);
/// The channel on which RESP2 clients receive invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// The last change among the keys in one bucket.
#[derive(Clone, Copy, Debug, Default)]
struct RecentChange {
    hash: u64,
    /// Indexes of another origin cannot be compared with this one.
    origin: Option<(NodeIndex, ShardId)>,
    rank: u64,
    came: Option<Moment>,
    /// When the last change that was evicted from this bucket arrived.
    displaced: Option<Moment>,
}

/// The node and shard that answered a read, and the [`rank`] up to which it has seen all changes.
type ReadPosition = ((NodeIndex, ShardId), u64);

/// Orders positions in a log: the first part of a pack, then its other parts. A slow read can be forked between two parts, and
/// answered after their changes.
const fn rank(index: u64, is_past_first_part: bool) -> u64 {
    index * 2 + is_past_first_part as u64
}

/// The invalidations to send, in order.
pub type Invalidations = Vec<(ClientId, Invalidation)>;

/// The keys that clients of a worker have read.
#[derive(Debug, Default)]
pub struct TrackedKeys {
    /// Each key's readers, sorted. A disconnected reader stays until its ID is reused.
    readers: IndexMap<Box<[u8]>, Vec<ClientRef>>,
    items: usize,
    name_bytes: usize,
    /// Counts evictions, and so seeds the choice of the next.
    evictions: u64,
    recent: Vec<RecentChange>,
    flushed: Option<Moment>,
    /// The shards that have reported the latest flush.
    flushed_shards: BTreeSet<ShardId>,
    /// The last answered write of a `NOLOOP` client, and that client's serial number.
    own_write: Option<(WriteId, u64)>,
    /// The ID of the last tracked request that was answered.
    last_reply: Option<(u64, ReadPosition)>,
    /// The redirect targets, by serial number.
    redirected: HashMap<u64, ClientId>,
    /// The script whose reply comes next, if it has read no key.
    read_nothing: Option<u64>,
}

impl TrackedKeys {
    /// The number of keys, and of (key, reader) pairs.
    pub fn size(&self) -> (usize, usize) {
        (self.readers.len(), self.items)
    }

    /// The approximate memory usage.
    pub fn bytes(&self) -> usize {
        self.name_bytes + KEY_BYTES * self.readers.len() + READER_BYTES * self.items
    }

    /// If it is larger than this, how many keys to keep. They leave a sixteenth free, so that not every read has to evict.
    pub fn keys_that_fit(&self, bytes_max: usize) -> Option<usize> {
        (self.bytes() > bytes_max).then(|| bytes_max / 16 * 15 / self.bytes().div_ceil(self.readers.len()))
    }

    fn add(&mut self, key: &[u8], reader: ClientRef) {
        let readers = match self.readers.get_mut(key) {
            Some(readers) => readers,
            None => {
                self.name_bytes += key.len();
                self.readers.entry(key.into()).or_insert(Vec::with_capacity(1))
            }
        };
        match readers.binary_search_by_key(&reader.id, |it| it.id) {
            Ok(at) => readers[at] = reader,
            Err(at) => {
                readers.insert(at, reader);
                self.items += 1;
            }
        }
    }

    fn take(&mut self, key: &[u8]) -> Vec<ClientRef> {
        let Some(readers) = self.readers.swap_remove(key) else { return Vec::new() };
        self.name_bytes -= key.len();
        self.items -= readers.len();
        readers
    }

    pub fn clear(&mut self) {
        self.readers = IndexMap::new();
        self.items = 0;
        self.name_bytes = 0;
    }

    /// Records a shard's flush. Returns whether another shard has just reported the same one, and no key has been read since.
    fn repeats_flush(&mut self, shard: ShardId, now: Moment) -> bool {
        let is_recent = self.flushed.is_some_and(|at| now.since(at) < SAME_FLUSH);
        let is_same = is_recent && self.flushed_shards.insert(shard);
        if !is_same {
            self.flushed_shards = BTreeSet::from([shard]);
        }
        is_same && self.readers.is_empty()
    }

    fn note_change(&mut self, key: &[u8], (node, shard, position): BatchSource, now: Moment) {
        self.recent.resize(RECENT_CHANGES, RecentChange::default());
        let (hash, origin) = (xxh3_64(key), Some((node, shard)));
        let location = &mut self.recent[hash as usize % RECENT_CHANGES];
        let displaced =
            if (location.hash, location.origin) == (hash, origin) { location.displaced } else { location.came };
        *location =
            RecentChange { hash, origin, rank: rank(position.index, position.part > 0), came: Some(now), displaced };
    }

    /// Whether a change may already have arrived that a read did not see. The read started at `accepted_at` and was answered at `position`.
    fn is_overtaken(&self, key: &[u8], accepted_at: Moment, position: Option<ReadPosition>) -> bool {
        if planted::is(Bug::InvalidationBeforeValue) {
            return false;
        }
        let hash = xxh3_64(key);
        let last = self.recent.get(hash as usize % RECENT_CHANGES).copied().unwrap_or_default();
        let is_unseen =
            last.hash == hash && position.is_none_or(|(origin, seen)| last.origin != Some(origin) || last.rank > seen);
        let latest = self.flushed.max(last.displaced).max(last.came.filter(|_| is_unseen));
        latest >= Some(accepted_at)
    }

    pub const fn note_read_nothing(&mut self, request: u64) {
        self.read_nothing = Some(request);
    }

    /// Tracks the keys that a request has read, just before its reply goes to the client. Returns those that are already outdated.
    pub fn track(
        &mut self,
        request: &Request,
        head: ReplyHead,
        origin: (NodeIndex, ShardId),
        clients: &Clients,
    ) -> Option<Invalidation> {
        let (tracking, reader) = (clients[request.client].session.tracking()?, clients.reference(request.client));
        if let Some(identity) = request.backend.identity.filter(|_| tracking.no_loop) {
            self.own_write = Some((identity.id, reader.serial));
        }
        let has_read = self.read_nothing.take() != Some(head.id) || request.is_transaction();
        if !request.backend.is_tracked || !has_read {
            return None;
        }
        // A retried write may get a cached reply from an earlier index.
        let index = if request.backend.attempts > 1 { 0 } else { head.index.0 };
        let seen = rank(index, request.write || request.backend.read.after_writes);
        self.last_reply = Some((head.id, (origin, seen)));
        let mut overtaken = Vec::new();
        request.parsed_body().any_command(&mut Vec::new(), |args| {
            let spec = resolve(args).ok().filter(|spec| spec.flags.has(Flag::Read) || spec.route == Route::Script);
            for key in spec.into_iter().flat_map(|spec| spec.key_positions(args)).map(|at| args.get(at)) {
                overtaken.extend(self.track_key(key, request, Some((origin, seen)), clients));
            }
            false
        });
        (!overtaken.is_empty()).then_some(Invalidation::Keys(overtaken))
    }

    /// Like [`Self::track`], for the keys that the scripts of a request have read, declared or not.
    pub fn track_listed(&mut self, id: u64, request: &Request, list: &[u8], clients: &Clients) -> Option<Invalidation> {
        clients[request.client].session.tracking().filter(|_| request.backend.is_tracked)?;
        let Some(keys) = listed_keys(list) else { return Some(Invalidation::All) };
        let position = self.last_reply.filter(|(answered, _)| *answered == id).map(|(_, position)| position);
        let overtaken = Vec::from_iter(keys.filter_map(|key| self.track_key(key, request, position, clients)));
        (!overtaken.is_empty()).then_some(Invalidation::Keys(overtaken))
    }

    /// Tracks a key that a request has read, or returns it if it is already outdated. A client in broadcast mode needs no entry, but an
    /// invalidation can overtake its reply too.
    fn track_key(
        &mut self,
        key: &[u8],
        request: &Request,
        position: Option<ReadPosition>,
        clients: &Clients,
    ) -> Option<Box<[u8]>> {
        let tracking = clients[request.client].session.tracking()?;
        let mut is_outdated = self.is_overtaken(key, request.accepted_at, position);
        if tracking.mode == TrackingMode::Broadcast {
            is_outdated = is_outdated && tracking.prefixes.iter().any(|prefix| key.starts_with(prefix));
        } else if !is_outdated {
            self.add(key, clients.reference(request.client));
        }
        is_outdated.then(|| key.into())
    }

    /// Applies the changes in a batch.
    pub fn invalidate(
        &mut self,
        source: BatchSource,
        batch: &[u8],
        audience: Audience<'_>,
        now: Moment,
    ) -> Invalidations {
        let has_prefixes = audience.subscriptions.topics().listener_count(TopicKind::Prefix) > 0;
        let (mut writer, mut changes, mut out) = (None, Vec::new(), Vec::new());
        for notice in notices(batch) {
            match notice {
                Notice::Writer { session, sequence } => {
                    writer = self.own_write.filter(|(id, _)| *id == WriteId { session, sequence }).map(|(_, id)| id);
                }
                Notice::Changed { key, by_writer } => {
                    self.note_change(key, source, now);
                    let spared = writer.filter(|_| by_writer);
                    self.invalidate_key(key, spared, audience, &mut out);
                    changes.extend(has_prefixes.then_some((key, spared)));
                }
                Notice::Flushed => {
                    let is_repeat = self.repeats_flush(source.1, now);
                    out.extend(self.invalidate_all(!is_repeat, audience.subscriptions, now));
                }
                _ => {}
            }
        }
        if !changes.is_empty() {
            audience.broadcast(&changes, &mut out);
        }
        out
    }

    /// Invalidates a key for all readers except client `spared`. That one keeps tracking it, as it may have read it in the same
    /// transaction.
    fn invalidate_key(&mut self, key: &[u8], spared: Option<u64>, audience: Audience<'_>, out: &mut Invalidations) {
        for reader in self.take(key) {
            if spared == Some(reader.serial) {
                self.add(key, reader);
            } else if audience.subscriptions.topics().has(TopicKind::Reads, b"", reader.id)
                && audience.clients.get(reader.id).is_some_and(|it| it.serial == reader.serial)
            {
                out.push((reader.id, Invalidation::Keys(vec![key.into()])));
            }
        }
    }

    /// Clients in broadcast mode are always notified, because the worker does not know what they have read.
    pub fn invalidate_all(&mut self, notifies_readers: bool, all: &Subscriptions, now: Moment) -> Invalidations {
        self.clear();
        self.flushed = Some(now);
        let readers = all.topics().all(TopicKind::Reads).filter(|_| notifies_readers);
        let topics = readers.chain(all.topics().all(TopicKind::Prefix));
        let ids: BTreeSet<ClientId> = topics.flat_map(|(_, clients)| clients.keys().copied()).collect();
        ids.into_iter().map(|id| (id, Invalidation::All)).collect()
    }

    /// Invalidates keys until at most `keys_max` are left.
    pub fn evict(&mut self, keys_max: usize, audience: Audience<'_>) -> Invalidations {
        let mut out = Vec::new();
        while let Some(key) = self.next_victim(keys_max) {
            self.invalidate_key(&key, None, audience, &mut out);
        }
        out
    }

    /// A random key, if there are more than `keys_max`. It visits no other entry.
    fn next_victim(&mut self, keys_max: usize) -> Option<Box<[u8]>> {
        if self.readers.len() <= keys_max {
            return None;
        }
        self.evictions += 1;
        let at = xxh3_64(&self.evictions.to_le_bytes()) as usize % self.readers.len();
        self.readers.get_index(at).map(|(key, _)| key.clone())
    }

    /// The client of this worker that has this serial number.
    pub fn redirect_target(&mut self, serial: u64, clients: &Clients) -> Option<ClientId> {
        let is_it = |id: &ClientId| clients.get(*id).is_some_and(|it| it.serial == serial && !it.is_closing());
        let ids = &mut self.redirected;
        ids.get(&serial).copied().filter(is_it).or_else(|| {
            ids.retain(|serial, id| clients.get(*id).is_some_and(|client| client.serial == *serial));
            clients.iter().map(|(id, _)| id).find(is_it).inspect(|id| _ = ids.insert(serial, *id))
        })
    }
}

/// What decides who receives an invalidation.
#[derive(Clone, Copy)]
pub struct Audience<'a> {
    pub subscriptions: &'a Subscriptions,
    pub clients: &'a Clients,
}

impl Audience<'_> {
    /// Adds one invalidation per prefix and client.
    fn broadcast(self, changes: &[(&[u8], Option<u64>)], out: &mut Invalidations) {
        for (prefix, clients) in self.subscriptions.topics().all(TopicKind::Prefix) {
            let fitting: Vec<_> = changes.iter().filter(|(key, _)| key.starts_with(prefix)).collect();
            for id in clients.keys().take_while(|_| !fitting.is_empty()) {
                let serial = Some(self.clients[*id].serial);
                let keys: BTreeSet<&[u8]> =
                    fitting.iter().filter(|(_, spared)| *spared != serial).map(|(key, _)| *key).collect();
                if !keys.is_empty() {
                    out.push((*id, Invalidation::Keys(keys.into_iter().map(Box::from).collect())));
                }
            }
        }
    }
}

/// Writes nothing if the client cannot receive the invalidation.
pub fn write_invalidation(out: &mut Vec<u8>, news: &Invalidation, session: &Session) {
    let words: &[&[u8]] = match (news, session.resp3()) {
        (Invalidation::Undeliverable, true) => &[b"tracking-redir-broken"],
        (_, true) => &[b"invalidate"],
        (Invalidation::Keys(_) | Invalidation::All, _) if session.only_listens() => &[b"message", CHANNEL],
        _ => return,
    };
    let mut writer = ReplyWriter::new(out, session.resp3());
    writer.array(words.len() + 1);
    words.iter().for_each(|word| writer.bulk(word));
    match news {
        Invalidation::Keys(keys) => {
            writer.array(keys.len());
            keys.iter().for_each(|key| writer.bulk(key));
        }
        Invalidation::All => writer.null(),
        Invalidation::Undeliverable => writer.integer(session.redirect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::pubsub::FeedPosition;

    #[test]
    fn eviction_takes_only_the_excess_from_all_over_the_table() {
        let mut tracked = TrackedKeys::default();
        for number in 0..1000_u16 {
            tracked.add(&number.to_be_bytes(), ClientRef { id: ClientId(1), serial: 1 });
        }
        let mut evict_to = |keys_max| {
            let mut victims = Vec::new();
            while let Some(key) = tracked.next_victim(keys_max) {
                assert_eq!(tracked.take(&key).len(), 1);
                victims.push(u16::from_be_bytes([key[0], key[1]]));
            }
            assert_eq!(tracked.size(), (keys_max, keys_max));
            victims
        };
        assert_eq!(BTreeSet::from_iter(evict_to(900).into_iter().map(|number| number / 100)).len(), 10);
        assert_eq!([3, 3, 2, 0].map(|keys_max| evict_to(keys_max).len()), [897, 0, 1, 2]);
        assert_eq!(tracked.evictions, 1000, "each draw evicts a key");
    }

    #[test]
    fn a_read_that_was_forked_within_a_pack_may_have_missed_its_later_parts() {
        let (mut tracked, now, origin) = (TrackedKeys::default(), Moment::default(), (NodeIndex(0), ShardId(1)));
        tracked.note_change(b"k", (origin.0, origin.1, FeedPosition { index: 7, part: 1 }), now);
        let is_overtaken = |seen| tracked.is_overtaken(b"k", now, Some((origin, seen)));
        assert_eq!([rank(7, false), rank(7, true), rank(8, false)].map(is_overtaken), [true, false, false]);
    }
}
