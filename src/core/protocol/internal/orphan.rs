//! Task queues without a quorum: the requests that a proxy sends to a replica when it knows no leader, and the results that the node keeps.
//!
//! A request is a [`Kind::Orphan`](super::frame::Kind::Orphan) frame that starts with the ID of a waiting request. The response has the
//! same ID, followed by the client's reply. If the reply is empty, the request keeps waiting for a leader.

use serde::{Deserialize, Serialize};

use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::Database;

/// Marks a token issued by a leaderless replica; the other bits hold the task's number. No version ever reaches this bit.
pub const ORPHAN_TOKEN: u64 = 1 << 52;

wire_struct! {
    /// A `TASK.TAKE`, `RELEASE` or `GET` that waits for a leader.
    pub struct OrphanRequest<'a> {
        /// Its client's database.
        pub database: Database,
        /// Whether the client uses RESP3.
        pub resp3: bool,
        /// The request as one RESP array.
        pub request: &'a [u8],
    }
}

/// A worker's result for a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanResult {
    pub database: Database,
    #[serde(with = "as_text")]
    pub key: Vec<u8>,
    #[serde(with = "as_text")]
    pub id: Vec<u8>,
    /// The task's number at the time.
    pub number: u64,
    /// Its new deadline.
    pub deadline_ms: u64,
    #[serde(with = "as_text")]
    pub data: Vec<u8>,
}

/// Serializes each byte as the character with that code point, so that text stays readable.
mod as_text {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&bytes.iter().copied().map(char::from).collect::<String>())
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        String::deserialize(deserializer)?.chars().map(|it| u8::try_from(it).map_err(D::Error::custom)).collect()
    }
}
