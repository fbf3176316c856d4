//! Parsers for flag values that name parts of a cluster or amounts of data or time.

use std::time::Duration;

use crate::topology::config::{check_name, parse_bytes};
use crate::topology::{HostPort, NodeName, ShardName};

/// Parses a size, with the units of `maxmemory` in redis.conf.
pub fn bytes(text: &str) -> Result<u64, String> {
    parse_bytes(text).ok_or_else(|| "a number of bytes is like 1000000, 512mb or 4gb".to_owned())
}

/// A number of bytes above zero.
pub fn rate(text: &str) -> Result<u64, String> {
    bytes(text).and_then(|rate| if rate > 0 { Ok(rate) } else { Err("nothing would ever move".to_owned()) })
}

/// Validates a node or shard name.
pub fn name(text: &str) -> Result<&str, String> {
    check_name(text).map(|()| text).map_err(str::to_owned)
}

pub fn node_name(text: &str) -> Result<NodeName, String> {
    name(text).map(NodeName::new)
}

pub fn shard_name(text: &str) -> Result<ShardName, String> {
    name(text).map(ShardName::new)
}

pub fn host_port(text: &str) -> Result<HostPort, String> {
    text.parse().map_err(|error: crate::topology::address::InvalidAddress| error.to_string())
}

/// Parses a duration like `500ms`, `10s`, `5m`, `36h` or `7d`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let unit_ms = units.into_iter().find(|(name, _)| *name == unit).map(|(_, ms)| ms);
    let ms = count.parse().ok().zip(unit_ms).and_then(|(count, unit_ms)| u64::checked_mul(count, unit_ms));
    let ms = ms.filter(|ms| *ms > 0).ok_or("expected a positive duration like 500ms, 10s, 5m, 36h or 7d")?;
    Ok(Duration::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(["500ms", "5m", "7d"].map(|text| duration(text).unwrap().as_millis()), [500, 300_000, 604_800_000]);
        assert!(["", "7", "d", "0s", "-1s", "1.5h", "99999999999999999d"].iter().all(|text| duration(text).is_err()));
    }
}
