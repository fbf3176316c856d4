//! Notifications for subscribers. The notifications of one log entry, or of one `PUBLISH`, are sent together as a *batch*.

use std::io::Write;

use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::SessionId;

wire_enum! {
    pub enum Notice<'a> {
        Message { is_sharded: bool, channel: &'a [u8], body: &'a [u8] } = 0,
        /// A keyspace event, in the database of this number.
        Event { class: EventClass, database: u8, name: &'a [u8], key: &'a [u8] } = 1,
        /// A key has changed, either by the batch's write (`by_writer`) or for another reason.
        Changed { key: &'a [u8], by_writer: bool } = 2,
        Flushed = 3,
        /// Precedes changes and gives the batch's write ID.
        Writer { session: SessionId, sequence: u64 } = 4,
        /// Precedes a relayed message and gives its ID, for deduplication.
        Publisher { session: SessionId, lane: u8, sequence: u64 } = 5,
        /// The entry has raised more events than a batch holds.
        EventsLost = 6,
    }
}

wire_enum! {
    /// The classes of keyspace events, with their letters in `notify-keyspace-events`.
    pub enum EventClass {
        Generic = b'g',
        String = b'$',
        List = b'l',
        Set = b's',
        Hash = b'h',
        SortedSet = b'z',
        Expired = b'x',
        Evicted = b'e',
        Stream = b't',
        New = b'n',
        Module = b'd',
    }
}

wire_enum! {
    /// Classifies notifications by consumer. Each kind is recorded, and may be lost, independently of the others.
    pub enum NoticeKind {
        Messages = 0,
        Events = 1,
        Changes = 2,
    }
}

impl NoticeKind {
    pub const ALL: [Self; 3] = [Self::Messages, Self::Events, Self::Changes];
}

impl Notice<'_> {
    pub fn append(&self, batch: &mut Vec<u8>) {
        self.put(batch);
    }

    pub const fn kind(&self) -> NoticeKind {
        match self {
            Self::Message { .. } | Self::Publisher { .. } => NoticeKind::Messages,
            Self::Event { .. } | Self::EventsLost => NoticeKind::Events,
            Self::Changed { .. } | Self::Flushed | Self::Writer { .. } => NoticeKind::Changes,
        }
    }
}

pub fn notices(mut batch: &[u8]) -> impl Iterator<Item = Notice<'_>> {
    std::iter::from_fn(move || Notice::take(&mut batch))
}

impl EventClass {
    /// Whether this value of `notify-keyspace-events` has the class.
    pub fn is_among(self, letters: &str) -> bool {
        letters.contains(char::from(self.tag())) || self != Self::New && letters.contains('A')
    }
}

/// How the channels begin that are named after a key.
pub const KEY_CHANNELS: &[u8] = b"__keyspace@";

/// The database and the key that a message tells about, if its channel is one of [`event_messages`].
pub fn event_subject<'a>(channel: &'a [u8], body: &'a [u8]) -> Option<(u8, &'a [u8])> {
    let of_key = channel.strip_prefix(KEY_CHANNELS);
    let rest = of_key.or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    let subject = rest.strip_prefix(b"__:")?;
    // A Redis server may have more databases than any rule can name.
    let database = str::from_utf8(digits).ok()?.parse().unwrap_or(u8::MAX);
    Some((database, if of_key.is_some() { subject } else { body }))
}

/// Calls `each` for both messages of an event, with the `notify-keyspace-events` letter, channel and body. `channel` is scratch space.
pub fn event_messages(
    (database, name, key): (u8, &[u8], &[u8]),
    channel: &mut Vec<u8>,
    mut each: impl FnMut(char, &[u8], &[u8]),
) {
    for (letter, start, subject, body) in [('K', "__keyspace", key, name), ('E', "__keyevent", name, key)] {
        channel.clear();
        write!(channel, "{start}@{database}__:").expect("a vector takes all bytes");
        channel.extend_from_slice(subject);
        each(letter, channel, body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_messages_of_an_event_name_its_key() {
        let key = &b"a__:b"[..];
        event_messages((12, b"set", key), &mut Vec::new(), |_, channel, body| {
            assert_eq!(event_subject(channel, body), Some((12, key)));
        });
        assert_eq!(event_subject(b"__keyevent@300__:del", key), Some((u8::MAX, key)));
        assert_eq!(event_subject(b"__redis__:invalidate", key), None);
    }
}
