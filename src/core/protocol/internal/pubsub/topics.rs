//! The subscription index. A worker uses it for its clients, and a node for its workers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::protocol::wire::{Wire, wire_enum};
use crate::protocol::{errors, glob};

const KINDS: usize = 6;
/// The maximum length of a channel name or pattern, the same as for a key.
const NAME_BYTES_MAX: usize = 64 << 10;
/// A publish cannot be rejected because of a subscriber's pattern, so this limit and the channel length bound the cost of matching.
const RETRIED_BYTES_MAX: usize = 256;

/// About what each subscription to a topic takes in memory.
pub const SUBSCRIPTION_BYTES: usize = 48;

/// About what a topic takes in memory. It is the unit of [`FromHub::Allowance`](super::FromHub::Allowance).
pub const fn topic_bytes(name: &[u8]) -> usize {
    384 + name.len()
}

/// Checks the name of a channel.
///
/// # Errors
/// The error for the client.
pub fn check_channel(name: &[u8]) -> Result<(), String> {
    if name.len() > NAME_BYTES_MAX { Err(errors::too_large("the channel's name", NAME_BYTES_MAX)) } else { Ok(()) }
}

/// Checks a pattern that a client wants to subscribe to.
///
/// # Errors
/// The error for the client.
pub fn check_pattern(pattern: &[u8]) -> Result<(), String> {
    if pattern.len() > NAME_BYTES_MAX {
        return Err(errors::too_large("the pattern", NAME_BYTES_MAX));
    }
    if glob::longest_retried_bytes(pattern) > RETRIED_BYTES_MAX {
        return Err(errors::too_large("a part of the pattern after a '*'", RETRIED_BYTES_MAX));
    }
    Ok(())
}

wire_enum! {
    /// The kinds of subscription. Each kind has its own namespace.
    pub enum TopicKind {
        /// One channel.
        Channel = 0,
        /// All channels that match a glob pattern.
        Pattern = 1,
        /// One sharded channel.
        Sharded = 2,
        /// Changes to keys with this prefix.
        Prefix = 3,
        /// Without a name: changes of the keys that were read.
        Reads = 4,
        /// Without a name: keyspace events that match the subscribed channels and patterns.
        Events = 5,
    }
}

type TopicName = Arc<[u8]>;

/// Topics and their subscribers, with a `T` for each subscription.
#[derive(Debug)]
pub struct Topics<T, L = u32> {
    by_name: [BTreeMap<TopicName, Listeners<T, L>>; KINDS],
    by_listener: [BTreeMap<L, BTreeSet<TopicName>>; KINDS],
    /// The subscribers that have left, and whose subscriptions are not all freed yet.
    departed: BTreeSet<L>,
    bytes: usize,
}

impl<T, L> Default for Topics<T, L> {
    fn default() -> Self {
        Self { by_name: Default::default(), by_listener: Default::default(), departed: BTreeSet::new(), bytes: 0 }
    }
}

type Listeners<T, L> = BTreeMap<L, T>;

impl TopicKind {
    pub const ALL: [Self; KINDS] =
        [Self::Channel, Self::Pattern, Self::Sharded, Self::Prefix, Self::Reads, Self::Events];
    /// Those that clients subscribe to.
    pub const SUBSCRIBED: [Self; 3] = [Self::Channel, Self::Pattern, Self::Sharded];

    /// Whether clients choose the names, so that their memory needs a limit.
    pub const fn has_names(self) -> bool {
        !matches!(self, Self::Reads | Self::Events)
    }
}

/// A node's index, in which each worker has its number of clients. A worker can have so many channels that freeing them at once would
/// stall the node.
impl Topics<u32> {
    /// The number of clients behind these subscribers of a topic.
    pub fn clients(&self, workers: &Listeners<u32, u32>) -> u32 {
        workers.iter().filter(|(worker, _)| !self.departed.contains(worker)).map(|(_, clients)| clients).sum()
    }

    /// Ends a worker's subscriptions. Its channels and patterns have no [clients](Self::clients) until they are freed.
    pub fn depart(&mut self, worker: u32) {
        for kind in TopicKind::ALL.into_iter().filter(|kind| !TopicKind::SUBSCRIBED.contains(kind)) {
            self.names_of(kind, worker).iter().for_each(|name| self.remove(kind, name, worker));
        }
        self.departed.insert(worker);
    }

    pub fn has_departed(&self, worker: u32) -> bool {
        self.departed.contains(&worker)
    }

    /// Frees up to `count` subscriptions of departed workers.
    pub fn free_departed(&mut self, count: usize) {
        for _ in 0..count {
            let Some(&worker) = self.departed.first() else { return };
            let first =
                |kind: TopicKind| Some((kind, Arc::clone(self.by_listener[kind as usize].get(&worker)?.first()?)));
            match TopicKind::SUBSCRIBED.into_iter().find_map(first) {
                Some((kind, name)) => self.remove(kind, &name, worker),
                None => _ = self.departed.pop_first(),
            }
        }
    }
}

impl<T, L: Copy + Ord> Topics<T, L> {
    /// Adds a subscription, or replaces its value.
    pub fn insert(&mut self, kind: TopicKind, name: &[u8], listener: L, value: T) {
        let topic = self.by_name[kind as usize].entry(name.into());
        self.by_listener[kind as usize].entry(listener).or_default().insert(Arc::clone(topic.key()));
        let listeners = topic.or_default();
        if listeners.is_empty() {
            self.bytes += topic_bytes(name);
        }
        if listeners.insert(listener, value).is_none() {
            self.bytes += SUBSCRIPTION_BYTES;
        }
    }

    /// The approximate memory usage.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes a subscription.
    pub fn remove(&mut self, kind: TopicKind, name: &[u8], listener: L) {
        let (by_name, by_listener) = (&mut self.by_name[kind as usize], &mut self.by_listener[kind as usize]);
        if let Some(listeners) = by_name.get_mut(name)
            && listeners.remove(&listener).is_some()
        {
            self.bytes -= SUBSCRIPTION_BYTES;
            if listeners.is_empty() {
                self.bytes -= topic_bytes(name);
                by_name.remove(name);
            }
        }
        if by_listener.get_mut(&listener).is_some_and(|names| names.remove(name) && names.is_empty()) {
            by_listener.remove(&listener);
        }
    }

    /// The subscribers of a topic, if it has any.
    pub fn listeners(&self, kind: TopicKind, name: &[u8]) -> Option<&Listeners<T, L>> {
        self.by_name[kind as usize].get(name)
    }

    /// Whether `listener` subscribes to the topic.
    pub fn has(&self, kind: TopicKind, name: &[u8], listener: L) -> bool {
        self.listeners(kind, name).is_some_and(|all| all.contains_key(&listener))
    }

    /// All topics of a kind.
    pub fn all(&self, kind: TopicKind) -> impl ExactSizeIterator<Item = (&[u8], &Listeners<T, L>)> {
        self.by_name[kind as usize].iter().map(|(name, listeners)| (&**name, listeners))
    }

    /// The topics of a kind whose names sort after `start`.
    pub fn all_after(&self, kind: TopicKind, start: Bound<&[u8]>) -> impl Iterator<Item = (&[u8], &Listeners<T, L>)> {
        self.by_name[kind as usize]
            .range::<[u8], _>((start, Bound::Unbounded))
            .map(|(name, listeners)| (&**name, listeners))
    }

    /// The number of subscribers to topics of this kind.
    pub fn listener_count(&self, kind: TopicKind) -> usize {
        self.by_listener[kind as usize].len()
    }

    /// The number of topics of this kind that `listener` subscribes to.
    pub fn count_of(&self, kind: TopicKind, listener: L) -> usize {
        self.by_listener[kind as usize].get(&listener).map_or(0, BTreeSet::len)
    }

    /// The topics of this kind that `listener` subscribes to.
    pub fn names_of(&self, kind: TopicKind, listener: L) -> Vec<Arc<[u8]>> {
        self.by_listener[kind as usize].get(&listener).into_iter().flatten().cloned().collect()
    }

    /// Whether `listener` subscribes to a topic whose name begins with `start`.
    pub fn has_name_starting(&self, kind: TopicKind, start: &[u8], listener: L) -> bool {
        let names = self.by_listener[kind as usize].get(&listener);
        let next = names.and_then(|names| names.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).next());
        next.is_some_and(|name| name.starts_with(start))
    }

    /// The recipients of a message: the channel's subscribers, then each matching pattern with its subscribers.
    pub fn matching<'a>(
        &'a self,
        is_sharded: bool,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a [u8]>, &'a Listeners<T, L>)> {
        let exact = self.listeners(if is_sharded { TopicKind::Sharded } else { TopicKind::Channel }, channel);
        let patterns = self.all(TopicKind::Pattern).take_while(move |_| !is_sharded);
        let fitting = patterns.filter(|(pattern, _)| glob::matches(pattern, channel));
        exact.map(|all| (None, all)).into_iter().chain(fitting.map(|(pattern, all)| (Some(pattern), all)))
    }
}
