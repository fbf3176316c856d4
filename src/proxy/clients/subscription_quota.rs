//! Limits on the subscriptions of one worker's clients. Every node stores all subscriptions, and matches every pattern against each
//! message.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::internal::pubsub::{SUBSCRIPTION_BYTES, TopicKind, check_channel, check_pattern, topic_bytes};
use crate::proxy::process::{ClientId, TopicCounts};

const CLIENT_MAX: SubscriptionUsage = SubscriptionUsage { channels: 1_000_000, patterns: 10_000, bytes: 64 << 20 };
/// The limit for all clients together. A pattern counts once here, however many clients subscribe to it.
const WORKER_MAX: SubscriptionUsage = SubscriptionUsage { channels: 4_000_000, patterns: 100_000, bytes: 256 << 20 };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SubscriptionUsage {
    /// Includes sharded channels, and the key prefixes of caching clients.
    channels: usize,
    patterns: usize,
    /// The total length of the names.
    bytes: usize,
}

#[derive(Debug, Default)]
pub struct SubscriptionQuota {
    by_client: BTreeMap<ClientId, SubscriptionUsage>,
    /// The number of each subscriber's channels and patterns. Tracked prefixes do not make a client a subscriber.
    subscribers: BTreeMap<ClientId, usize>,
    total: SubscriptionUsage,
    /// The memory of the distinct channels and patterns, and with all subscriptions to them.
    topic_bytes: usize,
    memory_bytes: usize,
}

/// The limits that follow from containers.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionRoom {
    /// How much more the proxy can hold.
    pub free_bytes: usize,
    /// What all topics of the worker may take on the node with the least room.
    pub node_bytes: usize,
}

/// One client's subscription to one name.
#[derive(Clone, Copy, Debug)]
pub struct Subscription<'a> {
    pub name: &'a [u8],
    pub kind: TopicKind,
    /// Whether another client of the worker has it.
    pub is_shared: bool,
}

impl Subscription<'_> {
    const fn is_pattern(self) -> bool {
        matches!(self.kind, TopicKind::Pattern)
    }

    const fn topic_bytes(self) -> usize {
        if self.is_shared { 0 } else { topic_bytes(self.name) }
    }

    /// Includes two more copies of the name, because ending all subscriptions at once sends it to the nodes and to the client.
    const fn proxy_bytes(self) -> usize {
        let session_bytes = if matches!(self.kind, TopicKind::Prefix) { self.name.len() } else { 0 };
        SUBSCRIPTION_BYTES + session_bytes + self.topic_bytes() + if self.is_shared { 0 } else { 2 * self.name.len() }
    }
}

fn lacks_memory(who: &str) -> String {
    format!(
        "OOM too many subscriptions for the memory of {who}: use fewer channels or prefixes, or give it more memory; nothing was subscribed"
    )
}

impl SubscriptionUsage {
    /// Adds or removes a subscription. `is_free` means that it is a pattern that is already counted.
    fn change(&mut self, subscription: Subscription<'_>, is_free: bool, sign: isize) {
        let count = if subscription.is_pattern() { &mut self.patterns } else { &mut self.channels };
        *count = count.saturating_add_signed(if is_free { 0 } else { sign });
        self.bytes = self.bytes.saturating_add_signed(sign * subscription.name.len().cast_signed());
    }

    fn check(self, most: Self, whose: &str) -> Result<(), String> {
        let limit = match self {
            _ if self.channels > most.channels => format!("{} channels", most.channels),
            _ if self.patterns > most.patterns => format!("{} patterns", most.patterns),
            _ if self.bytes > most.bytes => format!("{} MiB of names", most.bytes >> 20),
            _ => return Ok(()),
        };
        Err(format!("ERR too many subscriptions: the limit of {whose} is {limit}; nothing was subscribed"))
    }
}

impl SubscriptionQuota {
    /// Checks whether a client may add all of these new subscriptions.
    ///
    /// # Errors
    /// A name is invalid, or a limit would be exceeded. The text is the error reply.
    pub fn admit<'a>(
        &self,
        client: ClientId,
        wanted: impl Iterator<Item = Subscription<'a>>,
        room: SubscriptionRoom,
    ) -> Result<(), String> {
        let (mut own, mut total) = (self.by_client.get(&client).copied().unwrap_or_default(), self.total);
        let mut topic_bytes = self.topic_bytes;
        let mut free_bytes = room.free_bytes;
        let mut seen = BTreeSet::new();
        for it in wanted.filter(|it| seen.insert(it.name)) {
            if it.is_pattern() { check_pattern(it.name) } else { check_channel(it.name) }?;
            own.change(it, false, 1);
            total.change(it, it.is_pattern() && it.is_shared, 1);
            own.check(CLIENT_MAX, "one connection")?;
            total.check(WORKER_MAX, "one proxy thread")?;
            free_bytes = free_bytes.checked_sub(it.proxy_bytes()).ok_or_else(|| lacks_memory("this proxy"))?;
            topic_bytes += it.topic_bytes();
            if !it.is_shared && topic_bytes > room.node_bytes {
                return Err(lacks_memory("a node"));
            }
        }
        Ok(())
    }

    /// Counts a subscription that begins or ends.
    pub fn count(&mut self, client: ClientId, subscription: Subscription<'_>, begins: bool, counts: &TopicCounts) {
        if !subscription.is_shared {
            counts.change_topic(subscription.kind, subscription.name, begins);
        }
        let (own, sign) = (self.by_client.entry(client).or_default(), if begins { 1 } else { -1 });
        if subscription.kind != TopicKind::Prefix {
            let topics = self.subscribers.entry(client).or_default();
            *topics = topics.saturating_add_signed(sign);
            if *topics == usize::from(begins) {
                counts.change_subscribers(begins);
            }
            if *topics == 0 {
                self.subscribers.remove(&client);
            }
        }
        own.change(subscription, false, sign);
        if *own == SubscriptionUsage::default() {
            self.by_client.remove(&client);
        }
        self.total.change(subscription, subscription.is_pattern() && subscription.is_shared, sign);
        let change = |total: &mut usize, bytes: usize| *total = total.saturating_add_signed(sign * bytes.cast_signed());
        change(&mut self.topic_bytes, subscription.topic_bytes());
        change(&mut self.memory_bytes, subscription.proxy_bytes());
    }

    pub const fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(quota: &SubscriptionQuota, client: u32, names: &[&str], is_pattern: bool, is_shared: bool) -> String {
        let kind = if is_pattern { TopicKind::Pattern } else { TopicKind::Channel };
        let wanted = names.iter().map(|name| Subscription { name: name.as_bytes(), kind, is_shared });
        quota
            .admit(ClientId(client), wanted, SubscriptionRoom { free_bytes: usize::MAX, node_bytes: usize::MAX })
            .err()
            .unwrap_or_default()
    }

    #[test]
    fn each_limit_refuses_the_whole_request_and_names_itself() {
        let one_less = |most: SubscriptionUsage| SubscriptionUsage {
            channels: most.channels - 1,
            patterns: most.patterns - 1,
            bytes: most.bytes - 2,
        };
        let own = SubscriptionQuota {
            by_client: [(ClientId(1), one_less(CLIENT_MAX))].into(),
            ..SubscriptionQuota::default()
        };
        assert_eq!(refusal(&own, 1, &["a", "a"], false, false), "");
        assert!(refusal(&own, 1, &["a", "b"], false, false).contains("one connection is 1000000 channels"));
        assert!(refusal(&own, 1, &["a", "b"], true, true).contains("one connection is 10000 patterns"));
        assert!(refusal(&own, 1, &["abc"], false, false).contains("one connection is 64 MiB"));
        assert_eq!(refusal(&own, 2, &["a", "b"], false, false), "");

        let all = SubscriptionQuota { total: one_less(WORKER_MAX), ..SubscriptionQuota::default() };
        assert!(refusal(&all, 1, &["a", "b"], true, false).contains("one proxy thread is 100000 patterns"));
        assert_eq!(refusal(&all, 1, &["a", "b"], true, true), "");
    }

    #[test]
    fn subscriptions_that_ended_count_for_nothing() {
        let (mut quota, counts) = (SubscriptionQuota::default(), TopicCounts::default());
        for (client, is_shared, begins) in [(1, false, true), (2, true, true), (1, true, false), (2, false, false)] {
            let subscription = Subscription { name: b"a*", kind: TopicKind::Pattern, is_shared };
            quota.count(ClientId(client), subscription, begins, &counts);
            assert_eq!(quota.total.patterns, usize::from(begins || is_shared));
            assert_eq!(counts.topics(TopicKind::Pattern), quota.total.patterns as u64);
            assert_eq!(counts.subscribers(), u64::from(begins) + u64::from(is_shared));
        }
        assert_eq!((quota.total, quota.by_client.len()), (SubscriptionUsage::default(), 0));
        assert_eq!((quota.topic_bytes, quota.memory_bytes), (0, 0));
    }
}
