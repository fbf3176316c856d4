//! The flags of a proxy for clients of memcached.

use std::net::SocketAddr;

use clap::Args;

use crate::cli::args::listen_address;
use crate::protocol::memcached::DATA_BYTES_MAX;
use crate::proxy::{MemcachedOptions, ProxyOptions};
use crate::topology::flag_values::bytes;

/// Whether a proxy serves them, and how.
#[derive(Clone, Debug, Args)]
pub struct MemcachedFlags {
    /// Where clients of memcached connect; nowhere when not given
    #[arg(long, env = "PONTOON_MEMCACHED_LISTEN", value_parser = listen_address)]
    pub memcached_listen: Option<SocketAddr>,
    /// Let their flush_all remove all keys of database 0, those of Redis clients too
    #[arg(long, env = "PONTOON_MEMCACHED_FLUSH")]
    pub memcached_flush: bool,
    /// The longest value that they may store, like memcached's -I: from 1kb to 64mb
    #[arg(long, env = "PONTOON_MEMCACHED_MAX_VALUE", value_name = "BYTES", default_value = "1mb", value_parser = value_bytes)]
    pub memcached_max_value: usize,
}

impl MemcachedFlags {
    /// Puts them into a proxy's options.
    pub fn apply(&self, options: &mut ProxyOptions) {
        let (may_flush, data_bytes_max) = (self.memcached_flush, self.memcached_max_value);
        options.ports.memcached =
            self.memcached_listen.map(|listen| MemcachedOptions { listen, may_flush, data_bytes_max });
    }
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(bytes(text)?).ok().filter(|bytes| (1024..=DATA_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| "it is from 1kb to 64mb".to_owned())
}
