//! Work that goes on without a majority: what a proxy that knows of no leader asks a replica, and what its node keeps of the results.
//!
//! The question is a [`Kind::Orphan`](super::frame::Kind::Orphan) frame behind the id of a waiting request. The answer has the same id, and
//! the client's reply or nothing: then the request waits on for a leader.

use serde::{Deserialize, Serialize};

use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::Database;

/// A token that a replica without a leader gave out has this bit, and the number of its task. No version comes so far.
pub const ORPHAN_TOKEN: u64 = 1 << 52;

wire_struct! {
    /// A `TASK.TAKE`, `RELEASE` or `GET` that waits for a leader.
    pub struct OrphanRequest<'a> {
        /// Its client's database.
        pub database: Database,
        /// Whether that speaks RESP3.
        pub resp3: bool,
        /// The request as one RESP array.
        pub request: &'a [u8],
    }
}

/// What a worker has made of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanResult {
    /// The database of the queue.
    pub database: Database,
    /// Its key.
    #[serde(with = "as_text")]
    pub key: Vec<u8>,
    /// The task's id.
    #[serde(with = "as_text")]
    pub id: Vec<u8>,
    /// Its number then.
    pub number: u64,
    /// Its new deadline.
    pub deadline_ms: u64,
    /// Its data.
    #[serde(with = "as_text")]
    pub data: Vec<u8>,
}

/// Bytes as the characters of their numbers, so that text stays readable.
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
