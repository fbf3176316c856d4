//! The recent messages of idempotent producers (`XADD IDMP`), so that a message that is sent again adds no second entry.
//!
//! Producers and messages are known by 128-bit hashes of their names, so every row has a fixed size. Messages are numbered as they come.
//!
//! | prefix | first part | second part |
//! | --- | --- | --- |
//! | producers | | [`Producers`] |
//! | message | producer, message | entry ID, number |
//! | by producer | producer, number | message |
//! | by age | number | producer, message |
//!
//! Invariant: a message has all of its three rows or none.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use super::rows::{BY_AGE, BY_PRODUCER, GROUP, MESSAGE, PRODUCERS, StreamRow, decode, encode};
use super::{Stream, StreamId};

/// The most expired messages that one new message removes. Any number above one keeps the rows from piling up.
const EXPIRED_MAX: usize = 8;
const HASH_BYTES: usize = 16;

/// A stream's settings and counters for idempotent producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producers {
    /// How long a message is remembered, from the time in its entry's ID.
    pub seconds: u64,
    /// How many messages of each producer are remembered.
    pub messages_max: u64,
    /// How many producers have a remembered message.
    pub count: u64,
    pub added: u64,
    pub duplicates: u64,
}

impl Default for Producers {
    fn default() -> Self {
        Self { seconds: 100, messages_max: 100, count: 0, added: 0, duplicates: 0 }
    }
}

impl Producers {
    const fn has_expired(self, id: StreamId, now_ms: u64) -> bool {
        now_ms.saturating_sub(id.ms) >= self.seconds.saturating_mul(1000)
    }
}

/// One message of one producer.
#[derive(Clone, Copy, Debug)]
pub struct Message([[u8; HASH_BYTES]; 2]);

impl Message {
    pub fn named(producer: &[u8], name: &[u8]) -> Self {
        Self([xxh3_128(producer).to_be_bytes(), xxh3_128(name).to_be_bytes()])
    }

    /// A message that is known by its fields and values, in any order of the pairs.
    pub fn of_content<'a>(producer: &[u8], mut strings: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut sum = 0_u128;
        while let (Some(field), Some(value)) = (strings.next(), strings.next()) {
            sum = sum.wrapping_add(xxh3_128(Self::named(field, value).key()));
        }
        Self([xxh3_128(producer).to_be_bytes(), sum.to_be_bytes()])
    }

    fn of_hashes(producer: &[u8], name: &[u8]) -> Option<Self> {
        Some(Self([producer.try_into().ok()?, name.try_into().ok()?]))
    }

    const fn key(&self) -> &[u8] {
        self.0.as_flattened()
    }

    fn key_by_producer(&self, number: u64) -> [u8; 24] {
        let mut key = [0; 24];
        key[..HASH_BYTES].copy_from_slice(&self.0[0]);
        key[HASH_BYTES..].copy_from_slice(&number.to_be_bytes());
        key
    }
}

impl Stream {
    /// `None` unless the stream has had an idempotent producer, or settings for one.
    pub fn producers(&self) -> Option<Producers> {
        let [seconds, messages_max, count, added, duplicates] = decode(self.rows.find(PRODUCERS, &[])?);
        Some(Producers { seconds, messages_max, count, added, duplicates })
    }

    /// How many messages are remembered, including expired ones that no later message has removed yet.
    pub fn message_count(&self) -> usize {
        self.rank(BY_PRODUCER, &[]) - self.rank(MESSAGE, &[])
    }

    /// Changes the settings. Any change forgets all messages.
    pub fn configure_producers(&mut self, seconds: Option<u64>, messages_max: Option<u64>) {
        let before = self.producers().unwrap_or_default();
        let mut producers = before;
        producers.seconds = seconds.unwrap_or(before.seconds);
        producers.messages_max = messages_max.unwrap_or(before.messages_max);
        if producers != before {
            self.rows.remove_range(self.rank(MESSAGE, &[])..self.rank(GROUP, &[]));
            producers.count = 0;
        }
        self.set_producers(producers);
    }

    /// The ID of a message's entry, unless the message is unknown or has expired.
    pub fn remembered(&self, message: Message, now_ms: u64) -> Option<StreamId> {
        let producers = self.producers()?;
        self.find_message(message).map(|(id, _)| id).filter(|id| !producers.has_expired(*id, now_ms))
    }

    /// If a message is remembered, counts it as a duplicate and returns the ID of its entry.
    pub fn note_if_duplicate(&mut self, message: Message, now_ms: u64) -> Option<StreamId> {
        let id = self.remembered(message, now_ms)?;
        let producers = self.producers()?;
        self.set_producers(Producers { duplicates: producers.duplicates.wrapping_add(1), ..producers });
        Some(id)
    }

    /// Remembers a message's entry, unless the message has one already.
    pub fn remember(&mut self, message: Message, id: StreamId, now_ms: u64) {
        if self.remembered(message, now_ms).is_some() {
            return;
        }
        let mut producers = self.producers().unwrap_or_default();
        self.forget(message, &mut producers);
        self.forget_expired(&mut producers, now_ms);
        let own = self.messages_of_producer(message);
        if own.len() as u64 >= producers.messages_max
            && let Some(oldest) = self.rows.get(own.start).and_then(message_by_producer)
        {
            self.forget(oldest, &mut producers);
        }
        producers.count += u64::from(self.messages_of_producer(message).is_empty());
        let number = producers.added;
        producers.added = number.wrapping_add(1);
        self.set_row(MESSAGE, message.key(), &encode::<3, 24>([id.ms, id.sequence, number]));
        self.set_row(BY_PRODUCER, &message.key_by_producer(number), &message.0[1]);
        self.set_row(BY_AGE, &number.to_be_bytes(), message.key());
        self.set_producers(producers);
    }

    fn set_producers(&mut self, Producers { seconds, messages_max, count, added, duplicates }: Producers) {
        self.set_row(PRODUCERS, &[], &encode::<5, 40>([seconds, messages_max, count, added, duplicates]));
    }

    /// A message's entry ID and number.
    fn find_message(&self, message: Message) -> Option<(StreamId, u64)> {
        let [ms, sequence, number] = decode(self.rows.find(MESSAGE, message.key())?);
        Some((StreamId { ms, sequence }, number))
    }

    /// The ranks of the rows that list all messages of this message's producer, oldest first.
    fn messages_of_producer(&self, message: Message) -> Range<usize> {
        let rank = |number| self.rank(BY_PRODUCER, &message.key_by_producer(number));
        rank(0)..rank(u64::MAX)
    }

    fn forget(&mut self, message: Message, producers: &mut Producers) {
        let Some((_, number)) = self.find_message(message) else { return };
        self.rows.remove_found(MESSAGE, message.key());
        self.rows.remove_found(BY_PRODUCER, &message.key_by_producer(number));
        self.rows.remove_found(BY_AGE, &number.to_be_bytes());
        if self.messages_of_producer(message).is_empty() {
            producers.count = producers.count.saturating_sub(1);
        }
    }

    fn forget_expired(&mut self, producers: &mut Producers, now_ms: u64) {
        for _ in 0..EXPIRED_MAX {
            let oldest = self.rows.get(self.rank(BY_AGE, &[])).and_then(message_by_age);
            let has_expired =
                |it: &Message| self.find_message(*it).is_some_and(|(id, _)| producers.has_expired(id, now_ms));
            let Some(expired) = oldest.filter(has_expired) else { return };
            self.forget(expired, producers);
        }
    }
}

fn message_by_producer(row: StreamRow<'_>) -> Option<Message> {
    Message::of_hashes(row.part(0).get(..HASH_BYTES)?, row.part(1))
}

fn message_by_age(row: StreamRow<'_>) -> Option<Message> {
    let (producer, name) = row.part(1).split_at_checked(HASH_BYTES).filter(|_| row.prefix() == BY_AGE)?;
    Message::of_hashes(producer, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_expire_and_producers_that_are_gone_leave_nothing() {
        let (mut stream, id) = (Stream::default(), |ms| StreamId { ms, sequence: 0 });
        let message = |producer: u64| Message::named(&producer.to_le_bytes(), b"m");
        for second in 1..=1000 {
            stream.remember(message(second), id(second * 1000), second * 1000);
        }
        assert_eq!((stream.message_count(), stream.producers().unwrap().count), (100, 100));
        assert_eq!(stream.len(), 2 + 3 * 100);
        assert_eq!(stream.note_if_duplicate(message(1000), 1_099_999), Some(id(1_000_000)));
        assert_eq!(stream.note_if_duplicate(message(1000), 1_100_000), None);
        stream.remember(message(1000), id(1_100_000), 1_100_000);
        assert_eq!(stream.note_if_duplicate(message(1000), 1_100_000), Some(id(1_100_000)));
    }
}
