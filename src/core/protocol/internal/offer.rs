//! The memory that a node offers to the leaders of its shards (docs/internals/memory.md). Every replica applies every write, so a leader
//! admits only what all members can hold.

use crate::protocol::wire::Wire;
use crate::protocol::work_limit::WorkLimit;

/// Whether a node can take more data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    #[default]
    None,
    /// Its container is nearly full. Writes that add data wait.
    Short,
    /// That has lasted for a while. They fail.
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    pub work: WorkLimit,
    /// The long replies that each shard may cache.
    pub reply_bytes: u64,
    /// The writes that a leader's node may have proposed and not applied.
    pub in_flight_bytes: u64,
    pub pressure: Pressure,
}

impl Default for Offer {
    fn default() -> Self {
        Self::UNLIMITED
    }
}

impl Offer {
    pub const UNLIMITED: Self =
        Self { work: WorkLimit::NONE, reply_bytes: u64::MAX, in_flight_bytes: u64::MAX, pressure: Pressure::None };

    /// What both nodes can hold.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            work: self.work.min(other.work),
            reply_bytes: self.reply_bytes.min(other.reply_bytes),
            in_flight_bytes: self.in_flight_bytes.min(other.in_flight_bytes),
            pressure: self.pressure.max(other.pressure),
        }
    }

    pub fn put(self, out: &mut Vec<u8>) {
        self.work.0.put(out);
        self.reply_bytes.put(out);
        self.in_flight_bytes.put(out);
        out.push(self.pressure as u8);
    }

    pub fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            work: WorkLimit(u64::take(rest)?),
            reply_bytes: u64::take(rest)?,
            in_flight_bytes: u64::take(rest)?,
            pressure: *[Pressure::None, Pressure::Short, Pressure::Full].get(usize::from(u8::take(rest)?))?,
        })
    }
}
