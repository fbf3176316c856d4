//! Pub/sub messages, keyspace events and cache invalidations between nodes and proxies (docs/internals/messages.md).

mod frames;
mod logged;
mod notice;
mod topics;

pub use frames::{FeedPosition, FromHub, KEPT, LANES, RELAY, ToHub};
pub use logged::{LoggedMessage, MESSAGE_BYTES_MAX};
pub use notice::{EventClass, KEY_CHANNELS, Notice, NoticeKind, event_messages, event_subject, notices};
pub use topics::{SUBSCRIPTION_BYTES, TopicKind, Topics, check_channel, check_pattern, topic_bytes};
