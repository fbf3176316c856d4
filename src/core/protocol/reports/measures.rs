//! Load measurements for operators: request rates, hot keys, big keys and slow requests. Proxies send them to the catalog's nodes, where
//! operators query them. They need no quorum and drive no decisions.
//!
//! Keys are reported as text, escaped where they are not printable, and truncated to [`KEY_CHARS_MAX`] bytes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::internal::frame::{Kind, put_numbered};
use crate::topology::{ShardId, ShardName, Slot};

pub const BIG_KEY_BYTES_MIN: u64 = 1 << 20;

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

/// The client load of one process over its last second. An idle process reports once and then stays silent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    /// The label of the proxy, or the name of the node.
    pub name: String,
    /// The unique ID of the process.
    pub run_id: String,
    /// The report's sequence number, since nodes may hold different reports from the same process.
    pub number: u64,
    pub span_ms: u64,
    pub clients: u64,
    /// Requests that wait for a leader, or for a node that can be reached.
    pub waiting: u64,
    pub all: Tally,
    /// Requests by shard, for as many shards as fit: those with the most failures first, then the busiest.
    pub shards: BTreeMap<ShardName, Tally>,
    /// Requests by command, of the most frequent ones.
    pub commands: BTreeMap<String, Tally>,
    /// Request counts of the busiest users. Empty if no users are defined.
    pub users: BTreeMap<String, u64>,
    /// The microseconds that nodes have spent on the scripts, transactions, searches and slow requests of the costliest users.
    pub user_node_us: BTreeMap<String, u64>,
    /// Failed requests by error code, such as `TIMEOUT`.
    pub failures: BTreeMap<String, u64>,
    /// The hottest keys first.
    pub hot_keys: Vec<HotKey>,
    /// The newest slow requests first, however old they are.
    pub slow: Vec<SlowReport>,
}

/// Statistics of answered requests. The total and per-command tallies count requests on arrival, which differs only for slow ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    pub requests: u64,
    /// Failures caused by the cluster: timeouts, no leader, no memory or no disk space. Client errors are not counted.
    pub failed: u64,
    /// A histogram over [`BUCKETS_US`] plus an overflow bucket, without trailing zeros. Excludes blocking commands and commands that need
    /// no shard.
    pub latencies: Vec<u64>,
}

/// A frequently accessed key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    pub key: String,
    /// The number that clients select its database by.
    pub database: u8,
    pub slot: Slot,
    /// An estimate.
    pub reads_per_second: u64,
    /// An estimate.
    pub writes_per_second: u64,
}

/// A key of 1 MiB or more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BigKey {
    pub key: String,
    pub database: u8,
    pub shard: ShardId,
    /// Its type, as `TYPE` returns it.
    #[serde(rename = "type")]
    pub kind: String,
    /// The size of the key and its value, as the keyspace counts it.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowReport {
    /// When it was answered, in Unix milliseconds.
    pub at_ms: u64,
    pub took_us: u64,
    /// The command, without values.
    pub command: String,
    /// The text of its first key.
    pub key: Option<String>,
    pub shard: Option<ShardName>,
    pub client: String,
    /// The client's user, unless that is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// What it waited for, in a few words that follow "it waited for": "a leader".
    pub waited_for: String,
}

impl LoadReport {
    /// The maximum JSON size.
    pub const BYTES_MAX: usize = 250 * 1024;

    /// Whether the process is idle, so that no report follows until it has load again.
    pub fn is_at_rest(&self) -> bool {
        self.all == Tally::default() && self.waiting == 0 && self.shards.is_empty() && self.hot_keys.is_empty()
    }

    /// Encodes the report as a frame, or returns `None` if it is too long.
    pub fn frame(&self) -> Option<Vec<u8>> {
        let json = serde_json::to_vec(self).ok().filter(|json| json.len() <= Self::BYTES_MAX)?;
        let mut frame = Vec::new();
        put_numbered(&mut frame, Kind::Load, self.is_at_rest().into(), &json);
        Some(frame)
    }
}

/// Whether a character shows as itself. That excludes controls, invisible ones such as direction marks, and the backslash of escapes.
fn is_printable(character: char) -> bool {
    let is_invisible = matches!(character, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}');
    !character.is_control() && !is_invisible && character != '\\'
}

/// Formats a key for reports: printable UTF-8 stays as it is, other bytes are escaped as in a Rust string, and a truncated key ends in `...`.
pub fn key_text(key: &[u8]) -> String {
    const CUT: &str = "...";
    let (mut text, mut cut_at) = (String::new(), 0);
    let escaped = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let shown = |it: char| if is_printable(it) { it.to_string() } else { escaped(it.to_string().as_bytes()) };
    let chunks = key[..key.len().min(2 * KEY_CHARS_MAX)].utf8_chunks();
    for piece in chunks.flat_map(|it| it.valid().chars().map(shown).chain(it.invalid().chunks(1).map(escaped))) {
        text.push_str(&piece);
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
        assert_eq!(key_text(b"a b\\\r\n\x1b[2J\xff"), r"a b\\\r\n\x1b[2J\xff");
        for typed in ["用户:1", "a  b", "it's \"हिन्दी\""] {
            assert_eq!(key_text(typed.as_bytes()), typed);
        }
        assert_eq!(key_text("\u{202e}\u{9b}".as_bytes()), r"\xe2\x80\xae\xc2\x9b");
        assert_eq!(key_text("用".repeat(50).as_bytes()), "用".repeat(41) + "...");
        assert_eq!(key_text(&[b'k'; 128]), "k".repeat(128));
        assert_eq!(key_text(&[b'k'; 129]), "k".repeat(125) + "...");
        assert_eq!(key_text(&[0; 1000]), r"\x00".repeat(31) + "...", "no escape is cut");
    }
}
