//! Sends a worker's topics over a new link in steps, so that heartbeats pass between them.
//!
//! Changes of subscriptions are sent as they happen, and each step reads the current counts, so the node ends with the worker's topics.

use std::ops::Bound;

use crate::protocol::internal::pubsub::{FeedPosition, RELAY, ToHub, TopicKind, Topics};

/// Each step takes a round trip, and all of them must end while the node still retains what the worker has missed.
const TOPICS_MAX: usize = 20_000;
const NAME_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Registration {
    /// The kinds that are not complete. The last one is sent first, so the node learns at once whether reads are tracked.
    kinds: &'static [TopicKind],
    /// The last name of that kind that was sent.
    sent: Bound<Vec<u8>>,
    /// Where the relay's feed resumes.
    after: Option<FeedPosition>,
}

impl Registration {
    pub const fn new(after: Option<FeedPosition>) -> Self {
        Self { kinds: &TopicKind::ALL, sent: Bound::Unbounded, after }
    }

    /// Sends the next topics. If more remain, the step ends with a `Sync`, and the next step is due when that is answered.
    pub fn step<T, L: Copy + Ord>(mut self, topics: &Topics<T, L>, mut send: impl FnMut(ToHub<'_>)) -> Option<Self> {
        let (mut count, mut bytes) = (0, 0);
        while let Some((&kind, others)) = self.kinds.split_last() {
            let start = std::mem::replace(&mut self.sent, Bound::Unbounded);
            for (name, clients) in topics.all_after(kind, start.as_ref().map(Vec::as_slice)) {
                send(ToHub::Topic { kind, name, clients: clients.len() as u32 });
                count += 1;
                bytes += name.len();
                if count == TOPICS_MAX || bytes >= NAME_BYTES_MAX {
                    send(ToHub::Sync { number: 0 });
                    return Some(Self { sent: Bound::Excluded(name.to_vec()), ..self });
                }
            }
            self.kinds = others;
        }
        send(ToHub::Follow { feed: RELAY, after: self.after });
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_is_sent_once_with_tracking_first_and_the_feed_last() {
        let mut topics = Topics::<()>::default();
        for number in 0..TOPICS_MAX {
            for kind in [TopicKind::Channel, TopicKind::Sharded] {
                topics.insert(kind, number.to_string().as_bytes(), 1, ());
            }
        }
        topics.insert(TopicKind::Reads, b"", 1, ());
        let mut received = Topics::<()>::default();
        let mut steps = Vec::new();
        let mut count = 0;
        let mut next = Some(Registration::new(None));
        while let Some(registration) = next {
            next = registration.step(&topics, |frame| match frame {
                ToHub::Topic { kind, name, .. } => {
                    assert_eq!(kind == TopicKind::Reads, count == 0);
                    assert!(!received.has(kind, name, 1));
                    received.insert(kind, name, 1, ());
                    count += 1;
                }
                other => steps.push((count, matches!(other, ToHub::Follow { .. }))),
            });
        }
        assert_eq!(steps, [(TOPICS_MAX, false), (2 * TOPICS_MAX, false), (2 * TOPICS_MAX + 1, true)]);
    }
}
