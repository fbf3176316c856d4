//! What proxies and nodes measure for people: the load, hot and big keys, slow requests. Proxies tell the catalog's nodes, and operators
//! ask those. Nothing here needs a majority, and nothing is decided by it.
//!
//! Keys are told as text: all that is not printable ASCII is escaped, and what is longer than [`KEY_CHARS_MAX`] is cut.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::internal::frame::{Kind, put_numbered};
use crate::topology::{Level, ShardId, ShardName, Slot};

/// The level from which on proxies tell nodes of their load.
pub const LOADS_FROM: Level = Level(1);
/// A key is big from here on.
pub const BIG_KEY_BYTES_MIN: u64 = 1 << 20;

/// Of a key's text so much is told.
pub const KEY_CHARS_MAX: usize = 128;

/// Upper bounds of the latency buckets.
pub const BUCKETS_US: [u64; 16] = [
    100, 200, 400, 800, 1_500, 3_000, 6_000, 12_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 3_000_000,
    10_000_000,
];

/// What a node knows of the load.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MeasuresReport {
    /// The last report of each proxy that is connected, and that of the node's own port.
    pub loads: Vec<LoadReport>,
    /// The big keys of the shards that it leads; of those without a leader, what its replica has.
    pub big_keys: Vec<BigKey>,
}

/// What the clients of one process did in its last second. One that has nothing to do says so once, and is silent then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    /// The label of the proxy, or the name of the node.
    pub name: String,
    /// What tells its process from all others.
    pub run_id: String,
    /// Counts the reports of the process: nodes may have different ones.
    pub number: u64,
    /// The time in which this was counted.
    pub span_ms: u64,
    /// Its connections of clients.
    pub clients: u64,
    /// Requests that wait for a leader, or for a node that can be reached.
    pub waiting: u64,
    /// All requests.
    pub all: Tally,
    /// Requests by shard: of those where most fail, then of the busiest, as many as there is room for.
    pub shards: BTreeMap<ShardName, Tally>,
    /// Requests by command, of the most frequent ones.
    pub commands: BTreeMap<String, Tally>,
    /// How many requests each user made, of the busiest ones; none where there are no users.
    pub users: BTreeMap<String, u64>,
    /// How many of the failed requests had which code, like `TIMEOUT`.
    pub failures: BTreeMap<String, u64>,
    /// The hottest keys first.
    pub hot_keys: Vec<HotKey>,
    /// The newest slow requests first, however old they are.
    pub slow: Vec<SlowReport>,
}

/// Requests that were answered. Of all and by command they count when they come, which is the same unless they take long.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// How many.
    pub requests: u64,
    /// Those that failed by the cluster's fault: no answer in time, no leader, no memory, no disk. A client's mistake is none of them.
    pub failed: u64,
    /// How many took up to each of [`BUCKETS_US`], and then longer, without the zeros at the end. Blocking commands are not among them,
    /// nor those that need no shard.
    pub latencies: Vec<u64>,
}

/// A key that is asked for often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// Its text.
    pub key: String,
    /// The number that clients select its database by.
    pub database: u8,
    /// Its slot.
    pub slot: Slot,
    /// An estimate.
    pub reads_per_second: u64,
    /// Likewise.
    pub writes_per_second: u64,
}

/// A key of 1 MiB or more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BigKey {
    /// Its text.
    pub key: String,
    /// The number of its database.
    pub database: u8,
    /// Where it is.
    pub shard: ShardId,
    /// Its type, as `TYPE` says.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its bytes and those of its value, as the keyspace counts them.
    pub bytes: u64,
}

/// A request that took long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowReport {
    /// When it was answered, in milliseconds since 1970.
    pub at_ms: u64,
    /// How long it took.
    pub took_us: u64,
    /// Its command. Values are not told.
    pub command: String,
    /// The text of its first key.
    pub key: Option<String>,
    /// The shard that it went to.
    pub shard: Option<ShardName>,
    /// The address of its client.
    pub client: String,
    /// What it waited for, in a few words that follow "it waited for": "a leader".
    pub waited_for: String,
}

impl LoadReport {
    /// The longest one, as JSON.
    pub const BYTES_MAX: usize = 250 * 1024;

    /// Whether it tells of no load, so that no other follows until there is some.
    pub fn is_at_rest(&self) -> bool {
        self.all == Tally::default() && self.waiting == 0 && self.shards.is_empty() && self.hot_keys.is_empty()
    }

    /// As a node is sent it; none if that would be too long.
    pub fn frame(&self) -> Option<Vec<u8>> {
        let json = serde_json::to_vec(self).ok().filter(|json| json.len() <= Self::BYTES_MAX)?;
        let mut frame = Vec::new();
        put_numbered(&mut frame, Kind::Load, self.is_at_rest().into(), &json);
        Some(frame)
    }
}

/// A key as it is told: other bytes than printable ASCII as `\xff`, a backslash twice, and `...` at the end of what is cut.
pub fn key_text(key: &[u8]) -> String {
    const CUT: &str = "...";
    let (mut text, mut cut_at) = (String::new(), 0);
    for &byte in key {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b' '..=b'~' => text.push(byte.into()),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
        if text.len() > KEY_CHARS_MAX {
            return text[..cut_at].to_owned() + CUT;
        }
        if text.len() + CUT.len() <= KEY_CHARS_MAX {
            cut_at = text.len();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_is_short_printable_text() {
        assert_eq!(key_text(b"a b\\\r\n\x1b[2J\xff"), r"a b\\\x0d\x0a\x1b[2J\xff");
        assert_eq!(key_text(&[b'k'; 128]), "k".repeat(128));
        assert_eq!(key_text(&[b'k'; 129]), "k".repeat(125) + "...");
        assert_eq!(key_text(&[0; 1000]), r"\x00".repeat(31) + "...", "no escape is cut");
    }
}
