//! The optional features that both ends of a connection announce with `ID`, from Tarantool 2.10 on.

use super::key;
use super::msgpack::{Packer, Unpacker};

/// The number of each known feature, and the protocol version that introduced it.
const ERROR_OBJECTS: (u8, u8) = (2, 2);
const WATCHERS: (u8, u8) = (3, 3);
const TUPLE_RESULTS: (u8, u8) = (8, 7);
const TUPLE_ARGUMENTS: (u8, u8) = (9, 7);
const KNOWN: [(u8, u8); 4] = [ERROR_OBJECTS, WATCHERS, TUPLE_RESULTS, TUPLE_ARGUMENTS];

/// A set of the known features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u16);

impl Features {
    /// Those that only change how a call's values are encoded. A proxy supports them by passing them on.
    pub const ENCODINGS: Self = Self(1 << ERROR_OBJECTS.0 | 1 << TUPLE_RESULTS.0 | 1 << TUPLE_ARGUMENTS.0);
    pub const WATCHERS: Self = Self(1 << WATCHERS.0);

    /// Parses the body of an `ID` request or reply.
    pub fn parse(body: &[u8]) -> Self {
        let list = Unpacker(body).fields([key::FEATURES]).and_then(|[list]| list);
        let numbers = list.into_iter().flat_map(Unpacker::values).filter_map(|mut number| number.unsigned());
        let known = numbers.filter(|number| KNOWN.iter().any(|(known, _)| u64::from(*known) == *number));
        Self(known.fold(0, |bits, number| bits | 1 << number))
    }

    /// Such a body, with the lowest protocol version that has these features.
    pub fn body(self) -> Vec<u8> {
        let own = KNOWN.into_iter().filter(|(number, _)| self.0 & 1 << number != 0);
        let version = own.clone().map(|(_, version)| version).max().unwrap_or(1);
        let head = Packer::body(2).number(key::VERSION).number(version).number(key::FEATURES);
        own.fold(head.array(self.0.count_ones()), |body, (number, _)| body.number(number)).0
    }

    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn has_watchers(self) -> bool {
        self.0 & Self::WATCHERS.0 != 0
    }
}
