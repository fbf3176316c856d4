//! Client-side caching: tracks which client has read which key, and sends invalidations.
//!
//! A worker with tracking clients is notified of every changed key, and keeps the tracking table itself, so the table survives failovers
//! and slot moves. Tracked reads are `strong` and go to the leader, which sends replies and changes over the same connection.
//!
//! Invariant: if a read did not see a change, the invalidation follows the read's reply. A key is recorded when the reply arrives. A change
//! that has overtaken the reply is found in the table of recent changes.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::feeds::BatchSource;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::connection::subscriptions::{Invalidation, Redirected, TrackingMode};
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::{Action, ClientId, ClientRef, Frontend};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Flag, Route, resolve};
use crate::protocol::internal::frame::{ReadLevel, ReplyHead};
use crate::protocol::internal::pubsub::{Notice, TopicKind, notices};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::script::listed_keys;
use crate::proxy::raft::RaftShards;
use crate::topology::{ShardId, WriteId};

/// The number of hash buckets for recent changes. A collision during a read causes a spurious invalidation.
const RECENT_CHANGES: usize = 4096;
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
    index: u64,
    came: Option<Moment>,
    /// When the last change that was evicted from this bucket arrived.
    displaced: Option<Moment>,
}

/// The node and shard that answered a read, and the log index at which they did.
type ReadPosition = ((NodeIndex, ShardId), u64);

/// The keys that clients of a worker have read.
#[derive(Debug, Default)]
pub struct TrackedKeys {
    /// Each key's readers, sorted. A disconnected reader stays until its ID is reused.
    readers: HashMap<Box<[u8]>, Vec<ClientRef>>,
    items: usize,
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
    pub read_nothing: Option<u64>,
    /// `tracking-table-max-keys`.
    pub keys_max: Option<usize>,
}

impl TrackedKeys {
    /// The number of keys, and of (key, reader) pairs.
    pub fn size(&self) -> (usize, usize) {
        (self.readers.len(), self.items)
    }

    fn add(&mut self, key: &[u8], reader: ClientRef) {
        let readers = match self.readers.get_mut(key) {
            Some(readers) => readers,
            None => self.readers.entry(key.into()).or_insert(Vec::with_capacity(1)),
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
        let readers = self.readers.remove(key).unwrap_or_default();
        self.items -= readers.len();
        readers
    }

    fn clear(&mut self) {
        (self.readers, self.items) = (HashMap::new(), 0);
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
        let place = &mut self.recent[hash as usize % RECENT_CHANGES];
        let displaced = if (place.hash, place.origin) == (hash, origin) { place.displaced } else { place.came };
        *place = RecentChange { hash, origin, index: position.index, came: Some(now), displaced };
    }

    /// Whether a change may already have arrived that a read did not see. The read started at `born` and was answered at `position`.
    fn is_overtaken(&self, key: &[u8], born: Moment, position: Option<ReadPosition>) -> bool {
        if planted::is(Bug::InvalidationBeforeValue) {
            return false;
        }
        let hash = xxh3_64(key);
        let last = self.recent.get(hash as usize % RECENT_CHANGES).copied().unwrap_or_default();
        let is_unseen = last.hash == hash
            && position.is_none_or(|(origin, index)| last.origin != Some(origin) || last.index > index);
        let latest = self.flushed.max(last.displaced).max(last.came.filter(|_| is_unseen));
        latest >= Some(born)
    }
}

impl Frontend<RaftShards> {
    /// Updates a client's topics to match its tracking options.
    pub(super) fn follow_tracking(&mut self, id: ClientId) {
        let tracking = self.clients[id].session.tracking();
        let tracks_reads = tracking.is_some_and(|it| it.mode != TrackingMode::Broadcast);
        match tracking.map(|it| it.prefixes.clone()) {
            Some(prefixes) => prefixes.iter().for_each(|prefix| self.set_topic(id, TopicKind::Prefix, prefix, true)),
            None => self.end_topics(id, TopicKind::Prefix),
        }
        self.set_topic(id, TopicKind::Reads, b"", tracks_reads);
        if self.backend.messages.topics.listener_count(TopicKind::Reads) == 0 {
            self.backend.messages.tracked.clear();
            self.count_listeners();
        }
    }

    /// Marks a request as tracked before it is sent, if its client tracks it.
    #[cold]
    pub(in crate::proxy::raft) fn mark_tracked(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        // A queued `CLIENT CACHING` runs after the reads that it applies to. Tracking too many keys is harmless.
        let is_caching = |spec: &CommandSpec, _: Args<'_>| spec.name == "client|caching";
        let may_cache = matches!(&request.answer, Answer::Exec(plan) if plan.any_here(is_caching));
        if self.clients[request.client].session.tracking().is_some_and(|it| it.tracks_next() || may_cache) {
            (request.backend.is_tracked, request.backend.leader_only, request.level) = (true, true, ReadLevel::Strong);
        }
    }

    /// Tracks the keys that a request has read, just before its reply goes to the client.
    #[cold]
    pub(in crate::proxy::raft) fn track(&mut self, key: RequestKey, node: NodeIndex, head: ReplyHead) {
        let request = &self.requests[key];
        let (client, tracked) = (&self.clients[request.client], &mut self.backend.messages.tracked);
        let Some(tracking) = client.session.tracking() else { return };
        if let Some(identity) = request.backend.identity.filter(|_| tracking.no_loop) {
            tracked.own_write = Some((identity.id, client.serial));
        }
        let has_read = tracked.read_nothing.take() != Some(head.id) || request.is_transaction();
        if !request.backend.is_tracked || !has_read {
            return;
        }
        let (reader, origin) = (client.reference(request.client), (node, self.backend.routing.shard(request.shard).id));
        // A retried write may get a cached reply from an earlier index.
        let index = if request.backend.hands > 1 { 0 } else { head.index.0 };
        tracked.last_reply = Some((head.id, (origin, index)));
        let mut overtaken = Vec::new();
        request.parsed_body().any_command(&mut Vec::new(), |args| {
            let spec = resolve(args).ok().filter(|spec| spec.flags.has(Flag::Read) || spec.route == Route::Script);
            for key in spec.into_iter().flat_map(|spec| spec.key_positions(args)).map(|at| args.get(at)) {
                match tracked.is_overtaken(key, request.born, Some((origin, index))) {
                    true => overtaken.push(key.into()),
                    false => tracked.add(key, reader),
                }
            }
            false
        });
        if !overtaken.is_empty() {
            self.tell_tracker(reader.id, Invalidation::Keys(overtaken));
        }
        self.count_listeners();
    }

    /// Tracks the keys that the scripts of a request have read, declared or not. The reply is about to be passed on.
    #[cold]
    pub(in crate::proxy::raft) fn track_keys_read(&mut self, key: RequestKey, list: &[u8]) {
        let request = &self.requests[key];
        let (id, client) = (request.client, &self.clients[request.client]);
        if !request.backend.is_tracked || client.session.tracking().is_none() {
            return;
        }
        let Some(keys) = listed_keys(list) else { return self.tell_tracker(id, Invalidation::All) };
        let (request_id, tracked) = (self.requests.id(key), &mut self.backend.messages.tracked);
        let position = tracked.last_reply.filter(|(answered, _)| *answered == request_id).map(|(_, position)| position);
        let mut overtaken = Vec::new();
        for key in keys {
            match tracked.is_overtaken(key, request.born, position) {
                true => overtaken.push(key.into()),
                false => tracked.add(key, client.reference(id)),
            }
        }
        if !overtaken.is_empty() {
            self.tell_tracker(id, Invalidation::Keys(overtaken));
        }
        self.count_listeners();
    }

    /// Sends invalidations for the changes in a batch.
    pub(super) fn invalidate(&mut self, source: BatchSource, batch: &[u8]) {
        let has_prefixes = self.backend.messages.topics.listener_count(TopicKind::Prefix) > 0;
        let (mut writer, mut changes) = (None, Vec::new());
        for notice in notices(batch) {
            let tracked = &mut self.backend.messages.tracked;
            match notice {
                Notice::Writer { session, sequence } => {
                    writer = tracked.own_write.filter(|(id, _)| *id == WriteId { session, sequence }).map(|(_, id)| id);
                }
                Notice::Changed { key, by_writer } => {
                    tracked.note_change(key, source, self.now);
                    let spared = writer.filter(|_| by_writer);
                    self.tell_readers(key, spared);
                    changes.extend(has_prefixes.then_some((key, spared)));
                }
                Notice::Flushed => {
                    let is_repeat = tracked.repeats_flush(source.1, self.now);
                    self.invalidate_all_for(!is_repeat);
                }
                _ => {}
            }
        }
        if !changes.is_empty() {
            self.broadcast(&changes);
        }
    }

    /// Invalidates a key for all readers except client `spared`. That one keeps tracking it, as it may have read it in the same
    /// transaction.
    fn tell_readers(&mut self, key: &[u8], spared: Option<u64>) {
        for reader in self.backend.messages.tracked.take(key) {
            if spared == Some(reader.serial) {
                self.backend.messages.tracked.add(key, reader);
            } else if self.backend.messages.topics.has(TopicKind::Reads, b"", reader.id)
                && self.clients.find(reader).is_some()
            {
                self.tell_tracker(reader.id, Invalidation::Keys(vec![key.into()]));
            }
            self.count_listeners();
        }
    }

    /// Sends one invalidation per prefix and client.
    fn broadcast(&mut self, changes: &[(&[u8], Option<u64>)]) {
        let topics = std::mem::take(&mut self.backend.messages.topics);
        for (prefix, clients) in topics.all(TopicKind::Prefix) {
            let fitting: Vec<_> = changes.iter().filter(|(key, _)| key.starts_with(prefix)).collect();
            for id in clients.keys().take_while(|_| !fitting.is_empty()) {
                let serial = Some(self.clients[*id].serial);
                let keys: BTreeSet<&[u8]> =
                    fitting.iter().filter(|(_, spared)| *spared != serial).map(|(key, _)| *key).collect();
                if !keys.is_empty() {
                    self.tell_tracker(*id, Invalidation::Keys(keys.into_iter().map(Box::from).collect()));
                }
            }
        }
        self.backend.messages.topics = topics;
    }

    pub(super) fn invalidate_all(&mut self) {
        self.invalidate_all_for(true);
    }

    /// Clients in broadcast mode are always notified, because the worker does not know what they have read.
    fn invalidate_all_for(&mut self, tells_readers: bool) {
        let messages = &mut self.backend.messages;
        messages.tracked.clear();
        messages.tracked.flushed = Some(self.now);
        let all = messages
            .topics
            .all(TopicKind::Reads)
            .filter(|_| tells_readers)
            .chain(messages.topics.all(TopicKind::Prefix));
        let ids: BTreeSet<ClientId> = all.flat_map(|(_, clients)| clients.keys().copied()).collect();
        ids.into_iter().for_each(|id| self.tell_tracker(id, Invalidation::All));
        self.count_listeners();
    }

    /// Invalidates keys until the table is within its limit.
    pub(super) fn evict_tracked(&mut self) {
        let TrackedKeys { readers, keys_max, .. } = &self.backend.messages.tracked;
        let excess = keys_max.map_or(0, |most| readers.len().saturating_sub(most));
        let keys: Vec<Box<[u8]>> = readers.keys().take(excess).cloned().collect();
        keys.iter().for_each(|key| self.tell_readers(key, None));
    }

    fn tell_tracker(&mut self, id: ClientId, news: Invalidation) {
        let client = &self.clients[id];
        self.stats.invalidations.add(1);
        match client.session.tracking().and_then(|tracking| tracking.redirect) {
            Some(to) => self.actions.push(Action::Redirect(Redirected { to, from: client.serial, news })),
            None if client.session.resp3() => self.push_invalidation(id, &news),
            None => {}
        }
    }

    /// Handles a redirected invalidation whose target client belongs to this worker.
    pub(in crate::proxy::raft) fn take_redirected(&mut self, Redirected { to, from, news }: Redirected) {
        let is_it = |id: &ClientId| self.clients.get(*id).is_some_and(|it| it.serial == to && !it.closing);
        let ids = &mut self.backend.messages.tracked.redirected;
        let found = ids.get(&to).copied().filter(is_it).or_else(|| {
            ids.retain(|serial, id| self.clients.get(*id).is_some_and(|client| client.serial == *serial));
            self.clients.iter().map(|(id, _)| id).find(is_it).inspect(|id| _ = ids.insert(to, *id))
        });
        match (found, news) {
            (None, Invalidation::Undeliverable) => {}
            (None, _) => {
                self.actions.push(Action::Redirect(Redirected {
                    to: from,
                    from: to,
                    news: Invalidation::Undeliverable,
                }));
            }
            (Some(id), news @ Invalidation::Undeliverable) => {
                let session = &mut self.clients[id].session;
                let Some(tracking) = session.tracking_mut().filter(|it| it.redirect == Some(from)) else { return };
                tracking.is_broken = true;
                self.push_invalidation(id, &news);
            }
            (Some(id), news) => self.push_invalidation(id, &news),
        }
    }

    fn push_invalidation(&mut self, id: ClientId, news: &Invalidation) {
        let mut bytes = self.clients.take_buffer();
        let session = &self.clients[id].session;
        let words: &[&[u8]] = match (news, session.resp3()) {
            (Invalidation::Undeliverable, true) => &[b"tracking-redir-broken"],
            (_, true) => &[b"invalidate"],
            (Invalidation::Keys(_) | Invalidation::All, _) if session.only_listens() => &[b"message", CHANNEL],
            _ => return self.clients.recycle(bytes),
        };
        let mut writer = ReplyWriter::new(&mut bytes, session.resp3());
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
        self.push_in_order(id, &bytes, None);
        self.clients.recycle(bytes);
    }
}
