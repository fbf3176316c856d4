//! The setting behind `--order` and `CLIENT ORDER`.

use std::fmt;
use std::num::NonZeroU16;
use std::str::FromStr;

use crate::protocol::errors;

/// The longest pipeline that keeps its order across shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderLimit(NonZeroU16);

impl OrderLimit {
    pub const OFF: Self = Self(NonZeroU16::MIN);
    /// The default until an upgrade is finished. Four commits over the longest supported links take 1.6 s, which is within Jedis's timeout of 2 s.
    pub const SHORT: Self = Self(NonZeroU16::new(4).unwrap());
    pub const ALL: Self = Self(NonZeroU16::MAX);
    /// No more requests of a client are in flight at once.
    const NUMBER_MAX: u16 = 1024;

    /// `None` if there is no limit.
    pub fn requests(self) -> Option<usize> {
        (self != Self::ALL).then_some(self.0.get().into())
    }
}

impl FromStr for OrderLimit {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse::<NonZeroU16>() {
            Ok(number) if number.get() <= Self::NUMBER_MAX => Ok(Self(number)),
            _ if text.eq_ignore_ascii_case("all") => Ok(Self::ALL),
            _ => Err(errors::ORDER_LIMIT.trim_start_matches("ERR ")),
        }
    }
}

impl fmt::Display for OrderLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.requests() {
            Some(number) => number.fmt(f),
            None => f.write_str("all"),
        }
    }
}
