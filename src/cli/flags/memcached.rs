//! A proxy's flags for memcached clients.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use crate::cli::args::listen_address;
use crate::protocol::memcached::DATA_BYTES_MAX;
use crate::proxy::{MemcachedOptions, ProxyOptions};
use crate::topology::flag_values::bytes;

/// The flags for the memcached port.
#[derive(Clone, Debug, Args)]
pub struct MemcachedFlags {
    /// Address to listen on for memcached clients [default: disabled]
    #[arg(long, env = "PONTOON_MEMCACHED_LISTEN", value_parser = listen_address)]
    pub memcached_listen: Option<SocketAddr>,
    /// Unix socket to listen on for memcached clients [default: disabled]
    #[arg(long, env = "PONTOON_MEMCACHED_UNIX_SOCKET", value_name = "PATH")]
    pub memcached_unix_socket: Option<PathBuf>,
    /// Allow memcached's flush_all, which removes all keys of database 0, including those of Redis clients
    #[arg(long, env = "PONTOON_MEMCACHED_FLUSH")]
    pub memcached_flush: bool,
    /// Maximum value size for memcached clients, like memcached's -I (1kb to 64mb)
    #[arg(long, env = "PONTOON_MEMCACHED_MAX_VALUE", value_name = "BYTES", default_value = "1mb", value_parser = value_bytes)]
    pub memcached_max_value: usize,
}

impl MemcachedFlags {
    pub fn apply(&self, options: &mut ProxyOptions) {
        let (may_flush, data_bytes_max) = (self.memcached_flush, self.memcached_max_value);
        let is_on = self.memcached_listen.is_some() || self.memcached_unix_socket.is_some();
        options.ports.memcached =
            is_on.then_some(MemcachedOptions { listen: self.memcached_listen, may_flush, data_bytes_max });
    }
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(bytes(text)?).ok().filter(|bytes| (1024..=DATA_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| "expected 1kb to 64mb".to_owned())
}
