//! The memory that a node offers to the leaders of its shards (docs/internals/containers.md). Every replica applies
//! every write, so a leader admits only what all members can hold.

use crate::protocol::wire::Wire;
use crate::protocol::work_limit::WorkLimit;

const PRESSURE_BITS: u8 = 3;
const CRITICAL_BIT: u8 = 4;
const FROZEN_COPY_BIT: u8 = 8;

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
    /// Whether the node is so short that only the writes known to be safe may run.
    pub is_critical: bool,
    /// Whether it is critical and holds a frozen copy. Even a removal then takes memory, because it copies what it changes.
    pub has_frozen_copy: bool,
}

impl Default for Offer {
    fn default() -> Self {
        Self::UNLIMITED
    }
}

impl Offer {
    /// The least that a node offers for one shard's cached replies, and so for its blocked clients.
    pub const REPLY_BYTES_MIN: u64 = 256 << 10;

    pub const UNLIMITED: Self = Self {
        work: WorkLimit::NONE,
        reply_bytes: u64::MAX,
        in_flight_bytes: u64::MAX,
        pressure: Pressure::None,
        is_critical: false,
        has_frozen_copy: false,
    };

    /// What both nodes can hold.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            work: self.work.min(other.work),
            reply_bytes: self.reply_bytes.min(other.reply_bytes),
            in_flight_bytes: self.in_flight_bytes.min(other.in_flight_bytes),
            pressure: self.pressure.max(other.pressure),
            is_critical: self.is_critical || other.is_critical,
            has_frozen_copy: self.has_frozen_copy || other.has_frozen_copy,
        }
    }

    #[inline]
    pub fn is_short(self) -> bool {
        self.pressure > Pressure::None
    }

    /// Whether a critical state has lasted so long that writes fail instead of waiting.
    pub fn stays_critical(self) -> bool {
        self.is_critical && self.pressure == Pressure::Full
    }

    pub fn put(self, out: &mut Vec<u8>) {
        self.work.0.put(out);
        self.reply_bytes.put(out);
        self.in_flight_bytes.put(out);
        out.push(match self.is_critical {
            false => self.pressure as u8,
            true if self.has_frozen_copy => self.pressure as u8 | CRITICAL_BIT | FROZEN_COPY_BIT,
            true => self.pressure as u8 | CRITICAL_BIT,
        });
    }

    pub fn take(rest: &mut &[u8]) -> Option<Self> {
        let work = WorkLimit(u64::take(rest)?);
        let reply_bytes = u64::take(rest)?;
        let in_flight_bytes = u64::take(rest)?;
        let state = u8::take(rest)?;
        let pressure = *[Pressure::None, Pressure::Short, Pressure::Full].get(usize::from(state & PRESSURE_BITS))?;
        let is_critical = state & CRITICAL_BIT != 0;
        let has_frozen_copy = state & FROZEN_COPY_BIT != 0;
        Some(Self { work, reply_bytes, in_flight_bytes, pressure, is_critical, has_frozen_copy })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_read_back_what_they_wrote() {
        let critical = Offer { pressure: Pressure::Short, is_critical: true, ..Offer::UNLIMITED };
        let full = Offer { pressure: Pressure::Full, ..Offer::UNLIMITED };
        let copying = Offer { has_frozen_copy: true, ..critical };
        for offer in [copying, critical, full] {
            let mut bytes = Vec::new();
            offer.put(&mut bytes);
            assert_eq!(Offer::take(&mut &bytes[..]), Some(offer));
        }
    }
}
