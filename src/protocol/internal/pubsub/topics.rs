//! Who listens to what. A worker keeps this of its clients, and a node of workers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::protocol::wire::{Wire, wire_enum};
use crate::protocol::{errors, glob};

const KINDS: usize = 6;
/// Of a channel or a pattern: as long as a key.
const NAME_BYTES_MAX: usize = 64 << 10;
/// A message cannot be refused for a subscriber's pattern. So this and the length of a channel bound the work of matching the two.
const RETRIED_BYTES_MAX: usize = 256;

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
    /// What one can listen to. Each kind has names of its own.
    pub enum TopicKind {
        /// One channel.
        Channel = 0,
        /// All channels whose names fit.
        Pattern = 1,
        /// One sharded channel.
        Sharded = 2,
        /// Changes of the keys that begin so.
        Prefix = 3,
        /// Without a name: changes of the keys that were read.
        Reads = 4,
        /// Without a name: keyspace events, as far as channels and patterns fit.
        Events = 5,
    }
}

/// Topics and their listeners, with a `T` for each pair.
#[derive(Debug, Default)]
pub struct Topics<T> {
    by_name: [BTreeMap<Arc<[u8]>, Listeners<T>>; KINDS],
    by_listener: [BTreeMap<u32, BTreeSet<Arc<[u8]>>>; KINDS],
}

type Listeners<T> = BTreeMap<u32, T>;

impl TopicKind {
    /// All of them.
    pub const ALL: [Self; KINDS] =
        [Self::Channel, Self::Pattern, Self::Sharded, Self::Prefix, Self::Reads, Self::Events];
    /// Those that clients subscribe to.
    pub const SUBSCRIBED: [Self; 3] = [Self::Channel, Self::Pattern, Self::Sharded];
}

impl<T> Topics<T> {
    /// Lets somebody listen, or replaces what is kept of that.
    pub fn insert(&mut self, kind: TopicKind, name: &[u8], listener: u32, value: T) {
        let topic = self.by_name[kind as usize].entry(name.into());
        self.by_listener[kind as usize].entry(listener).or_default().insert(Arc::clone(topic.key()));
        topic.or_default().insert(listener, value);
    }

    /// Ends that.
    pub fn remove(&mut self, kind: TopicKind, name: &[u8], listener: u32) {
        let (by_name, by_listener) = (&mut self.by_name[kind as usize], &mut self.by_listener[kind as usize]);
        if by_name.get_mut(name).is_some_and(|all| all.remove(&listener).is_some() && all.is_empty()) {
            by_name.remove(name);
        }
        if by_listener.get_mut(&listener).is_some_and(|names| names.remove(name) && names.is_empty()) {
            by_listener.remove(&listener);
        }
    }

    /// Who listens to a topic, if anybody does.
    pub fn listeners(&self, kind: TopicKind, name: &[u8]) -> Option<&Listeners<T>> {
        self.by_name[kind as usize].get(name)
    }

    /// Whether somebody listens to a topic.
    pub fn has(&self, kind: TopicKind, name: &[u8], listener: u32) -> bool {
        self.listeners(kind, name).is_some_and(|all| all.contains_key(&listener))
    }

    /// All topics of a kind.
    pub fn all(&self, kind: TopicKind) -> impl ExactSizeIterator<Item = (&[u8], &Listeners<T>)> {
        self.by_name[kind as usize].iter().map(|(name, listeners)| (&**name, listeners))
    }

    /// How many listen to topics of a kind.
    pub fn listener_count(&self, kind: TopicKind) -> usize {
        self.by_listener[kind as usize].len()
    }

    /// To how many topics of a kind somebody listens.
    pub fn count_of(&self, kind: TopicKind, listener: u32) -> usize {
        self.by_listener[kind as usize].get(&listener).map_or(0, BTreeSet::len)
    }

    /// Their names.
    pub fn names_of(&self, kind: TopicKind, listener: u32) -> Vec<Arc<[u8]>> {
        self.by_listener[kind as usize].get(&listener).into_iter().flatten().cloned().collect()
    }

    /// Whether one of those begins so.
    pub fn has_name_starting(&self, kind: TopicKind, start: &[u8], listener: u32) -> bool {
        let names = self.by_listener[kind as usize].get(&listener);
        let next = names.and_then(|names| names.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).next());
        next.is_some_and(|name| name.starts_with(start))
    }

    /// Who gets a message: the listeners of its channel, then those of each pattern that fits, with that.
    pub fn matching<'a>(
        &'a self,
        is_sharded: bool,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Option<&'a [u8]>, &'a Listeners<T>)> {
        let exact = self.listeners(if is_sharded { TopicKind::Sharded } else { TopicKind::Channel }, channel);
        let patterns = self.all(TopicKind::Pattern).take_while(move |_| !is_sharded);
        let fitting = patterns.filter(|(pattern, _)| glob::matches(pattern, channel));
        exact.map(|all| (None, all)).into_iter().chain(fitting.map(|(pattern, all)| (Some(pattern), all)))
    }
}
