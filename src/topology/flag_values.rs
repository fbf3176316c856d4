//! Parsers for flag values that name parts of a cluster or amounts of data.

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
