//! The requests of a *hosted read*: a read of several shards that one of them runs, with copies of the others' values
//! (docs/internals/order.md).
//!
//! | request | reply |
//! | --- | --- |
//! | `READ.COPY key... bytes_max` | for each key, a copy of its value, null if it has none, or its approximate size if that exceeds the limit |
//! | `READ.HOST request guests key...` | the reply to `request`, or [`NEEDS_LOCKS`](super::txn::NEEDS_LOCKS) if only a coordinator can give it |
//!
//! The `guests` are the copies, as [`Operation::Put`]s. The keys of `READ.HOST` are those of the request that the shard has itself.

use super::txn::Operation;
use crate::protocol::command::{CommandSpec, command_of};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply_scan::{array, bulk, integer};
use crate::protocol::resp::request::{Args, Span, request_of};
use crate::protocol::wire::Wire;
use crate::topology::Database;

pub fn copy_request(keys: &[&[u8]], bytes_max: usize) -> Vec<u8> {
    request_of(&[&[&b"READ.COPY"[..]], keys, &[bytes_max.to_string().as_bytes()]].concat())
}

/// The size limit of a `READ.COPY`. It is at least 1, because a limit of zero would ask for placeholders.
pub fn copy_limit(args: Args<'_>) -> usize {
    parse_i64(args.get(args.len() - 1)).and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(0).max(1)
}

/// What a shard has answered to a `READ.COPY`.
#[derive(Debug, PartialEq, Eq)]
pub enum Copies {
    /// All values, as guests.
    Complete(Vec<u8>),
    /// Some values are too long. They have about this size.
    TooLong { bytes: u64 },
}

impl Copies {
    /// Returns `None` for an error, or for a reply that does not match the keys.
    pub fn of_reply(reply: &[u8], database: Database, keys: &[&[u8]]) -> Option<Self> {
        let elements = array(reply).filter(|elements| elements.len() == keys.len())?;
        let sizes = elements.iter().filter_map(|element| integer(element)).map(i64::unsigned_abs);
        if let Some(bytes) = sizes.reduce(u64::saturating_add) {
            return Some(Self::TooLong { bytes });
        }
        let mut guests = Vec::with_capacity(reply.len());
        for (key, element) in keys.iter().zip(elements) {
            if let Some(value) = bulk(element) {
                Operation::Put { database, key, value }.put(&mut guests);
            }
        }
        Some(Self::Complete(guests))
    }
}

/// The contents of a `READ.HOST`.
#[derive(Clone, Copy, Debug)]
pub struct Hosted<'a> {
    pub spec: &'static CommandSpec,
    pub args: Args<'a>,
    pub guests: &'a [u8],
}

impl<'a> Hosted<'a> {
    pub fn request(request: &[u8], guests: &[u8], keys: &[&[u8]]) -> Vec<u8> {
        request_of(&[&[&b"READ.HOST"[..], request, guests], keys].concat())
    }

    /// Returns `None` unless the hosted request is a read of a client. `spans` is scratch space.
    pub fn of(outer: Args<'a>, spans: &'a mut Vec<Span>) -> Option<Self> {
        let (spec, args) = command_of(outer.get(1), spans)?;
        (!spec.is_write() && !spec.is_internal()).then_some(Self { spec, args, guests: outer.get(2) })
    }
}
