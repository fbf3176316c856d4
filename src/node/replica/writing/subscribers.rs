//! Counts the subscribers of the channels that a script may publish to, before it runs (docs/internals/scripts.md).
//!
//! The candidates are the call's keys, its other arguments, and the string constants of its source. A call that cannot
//! publish does not take the hub's lock.

use std::collections::BTreeMap;

use crate::keyspace::Keyspace;
use crate::lua::string_constants;
use crate::node::answers::Answers;
use crate::protocol::internal::pubsub::{TopicKind, Topics, check_channel};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{
    CallHead, SHORT_SOURCE_BYTES_MAX, ScriptFlags, Sha, SubscriberCounts, is_publish, mentions_publish, without_shebang,
};

/// Longer arguments and constants are taken for data. A key may be as long as any channel.
const NAME_BYTES_MAX: usize = 1024;
/// The limits for each of a call's three kinds of candidate. With a pattern such as `*`, every name has a count.
const LOOKUPS_MAX: usize = 4096;
const COUNTS_MAX: usize = 256;
/// The limits for all calls of a request. Constants are the least likely channels, and stop at half of each.
const REQUEST_LOOKUPS_MAX: usize = 1 << 17;
const REQUEST_COUNTS_MAX: usize = 1 << 16;
/// Once a request has matched so many bytes against patterns, only the subscribers of the channels themselves count.
const MATCHED_BYTES_MAX: usize = 4 << 20;
/// What matching or storing a name costs in addition to its bytes.
const OVERHEAD_BYTES: usize = 32;
/// A replica's cache starts over at this size.
const CACHE_BYTES_MAX: usize = 256 << 10;
/// A source's further constants are ignored.
const CONSTANTS_BYTES_MAX: usize = 64 << 10;

/// What a source reveals about its channels.
#[derive(Debug)]
struct SourceChannels {
    mentions_publish: bool,
    /// `None` until a call may publish.
    constants: Option<Vec<Box<[u8]>>>,
}

/// Keeps a leader from scanning a long source at each call.
#[derive(Debug, Default)]
pub struct ChannelCache {
    sources: BTreeMap<Sha, SourceChannels>,
    bytes: usize,
}

impl ChannelCache {
    /// `is_named`: whether an argument of the call names the command.
    fn get(&mut self, head: &CallHead<'_>, is_named: bool, keyspace: Option<&Keyspace>) -> Option<&SourceChannels> {
        if self.sources.get(&head.sha).is_none_or(|known| is_named && known.constants.is_none()) {
            let known = keyspace.and_then(|keyspace| keyspace.source_for(head));
            let source = head.source.or(known.as_deref())?;
            if self.bytes > CACHE_BYTES_MAX {
                *self = Self::default();
            }
            let mentions_publish = mentions_publish(source);
            let constants = (mentions_publish || is_named).then(|| short_constants(source));
            self.bytes += size_of::<(Sha, SourceChannels)>();
            self.bytes += constants.iter().flatten().map(|name| name.len() + OVERHEAD_BYTES).sum::<usize>();
            self.sources.insert(head.sha, SourceChannels { mentions_publish, constants });
        }
        self.sources.get(&head.sha)
    }
}

fn short_constants(source: &[u8]) -> Vec<Box<[u8]>> {
    let mut constants = Vec::new();
    let mut bytes = 0;
    for name in string_constants(without_shebang(source)).filter(|name| name.len() <= NAME_BYTES_MAX) {
        bytes += name.len() + OVERHEAD_BYTES;
        if bytes > CONSTANTS_BYTES_MAX {
            break;
        }
        constants.push(name);
    }
    constants
}

/// The number of clients that would receive a message.
pub fn count_subscribers(hub: &dyn Answers, is_sharded: bool, channel: &[u8]) -> u32 {
    let mut count = 0;
    hub.read_topics(&mut |topics| {
        count = topics.matching(is_sharded, channel).map(|(_, workers)| topics.clients(workers)).sum();
    });
    count
}

/// Counts for the calls of one request, within its limits.
#[derive(Debug, Default)]
pub struct SubscriberCounter {
    lookups: usize,
    counts: usize,
    matched_bytes: usize,
    /// Whether names without subscribers get an entry too, so that the script does not ask for them.
    lists_all: bool,
}

impl SubscriberCounter {
    /// The encoded counts for a call's head.
    pub fn count(
        &mut self,
        head: &CallHead<'_>,
        args: Args<'_>,
        cache: &mut ChannelCache,
        keyspace: Option<&Keyspace>,
        hub: &dyn Answers,
    ) -> Vec<u8> {
        // Redisson passes the command's name as an argument.
        let is_named = args.from(3).any(is_publish);
        let short_source = head.source.filter(|source| source.len() <= SHORT_SOURCE_BYTES_MAX);
        if head.read_only || !is_named && short_source.is_some_and(|source| !mentions_publish(source)) {
            return Vec::new();
        }
        let channels = cache.get(head, is_named, keyspace);
        if !is_named && channels.is_some_and(|channels| !channels.mentions_publish) {
            return Vec::new();
        }
        let key_count = parse_i64(args.get(2)).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        let constants = channels.and_then(|channels| channels.constants.as_deref()).unwrap_or_default();
        let mut counts = SubscriberCounts::default();
        hub.read_topics(&mut |topics| {
            self.lists_all = head.flags.has(ScriptFlags::ASKS_FOR_COUNTS);
            self.look_up(args.from(3).take(key_count).filter(|name| check_channel(name).is_ok()), topics, &mut counts);
            self.look_up(args.from(3).skip(key_count).filter(|name| name.len() <= NAME_BYTES_MAX), topics, &mut counts);
            self.lists_all = false;
            if self.lookups < REQUEST_LOOKUPS_MAX / 2 && self.counts < REQUEST_COUNTS_MAX / 2 {
                self.look_up(constants.iter().map(Box::as_ref), topics, &mut counts);
            }
        });
        counts.encode()
    }

    fn look_up<'a>(
        &mut self,
        names: impl Iterator<Item = &'a [u8]>,
        topics: &Topics<u32>,
        counts: &mut SubscriberCounts,
    ) {
        let counts_end = (self.counts + COUNTS_MAX).min(REQUEST_COUNTS_MAX);
        let clients = |workers: &BTreeMap<u32, u32>| topics.clients(workers);
        for name in names.take(LOOKUPS_MAX.min(REQUEST_LOOKUPS_MAX - self.lookups)) {
            let mut plain = topics.listeners(TopicKind::Channel, name).map_or(0, clients);
            let sharded = topics.listeners(TopicKind::Sharded, name).map_or(0, clients);
            self.lookups += 1;
            // Names that only match a pattern must not crowd out a channel with subscribers of its own.
            let counts_end = if plain > 0 || sharded > 0 { REQUEST_COUNTS_MAX } else { counts_end };
            if self.counts >= counts_end {
                continue;
            }
            if self.matched_bytes < MATCHED_BYTES_MAX {
                self.matched_bytes += topics.all(TopicKind::Pattern).len() * (name.len() + OVERHEAD_BYTES);
                plain = topics.matching(false, name).map(|(_, workers)| clients(workers)).sum();
            }
            if plain > 0 || sharded > 0 || self.lists_all {
                self.counts += usize::from(counts.add(name, plain, sharded));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::script::subscriber_count;

    #[test]
    fn a_pattern_that_matches_everything_fills_no_entry_and_hides_no_channel() {
        let mut topics = Topics::default();
        topics.insert(TopicKind::Pattern, b"*", 1, 2);
        topics.insert(TopicKind::Channel, b"3000", 2, 3);
        topics.insert(TopicKind::Sharded, b"3000", 2, 7);
        let names = Vec::from_iter((0..10_000).map(|number| number.to_string()));
        let mut counter = SubscriberCounter::default();
        let mut counts = SubscriberCounts::default();
        counter.look_up(names.iter().map(String::as_bytes), &topics, &mut counts);
        assert_eq!((counter.lookups, counter.counts), (LOOKUPS_MAX, COUNTS_MAX + 1));
        let of =
            |name| [false, true].map(|is_sharded| subscriber_count(&counts.encode(), is_sharded, name).unwrap_or(0));
        assert_eq!([of(b"0"), of(b"3000"), of(b"2999")], [[2, 0], [5, 7], [0, 0]]);
    }
}
