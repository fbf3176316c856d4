//! The flags for serving clients, which `proxy` and `dev` share.

use std::net::{SocketAddr, TcpListener};

use clap::Args;

use super::beanstalk::BeanstalkFlags;
use super::cluster_clients::ClusterClientFlags;
use super::keys::KeyFlags;
use super::memcached::MemcachedFlags;
use crate::cli::args::{listen_address, read_level};
use crate::frontend::OrderLimit;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::OutageErrors;
use crate::protocol::prose::os_reason;
use crate::proxy::{ProxyError, ProxyOptions};

/// A proxy's ports and protocols.
#[derive(Clone, Debug, Args)]
pub struct ClientFlags {
    /// Address to listen on for Redis clients
    #[arg(long, env = "PONTOON_LISTEN", default_value = "127.0.0.1:6379", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// Address to serve metrics and health checks on
    #[arg(long, env = "PONTOON_ADMIN_LISTEN", value_parser = listen_address)]
    admin_listen: Option<SocketAddr>,
    #[command(flatten)]
    pub keys: KeyFlags,
    #[command(flatten)]
    cluster: ClusterClientFlags,
    #[command(flatten)]
    memcached: MemcachedFlags,
    #[command(flatten)]
    beanstalk: BeanstalkFlags,
    /// Default read level, which a connection can override: strong, session or any
    #[arg(long, env = "PONTOON_READS", default_value = ReadLevel::default().name(), value_parser = read_level)]
    reads: ReadLevel,
    /// Longest pipeline that keeps its order across shards, which a connection can override: a number of requests, or all
    #[arg(long, env = "PONTOON_ORDER", value_name = "REQUESTS", default_value_t = OrderLimit::DEFAULT)]
    order: OrderLimit,
    /// How Redis clients learn that a shard did not answer in time
    #[arg(long, env = "PONTOON_OUTAGE_ERRORS", value_name = "STYLE", value_enum, default_value_t)]
    outage_errors: OutageErrors,
}

impl ClientFlags {
    /// Fails if one of the addresses cannot be listened on.
    pub fn check_addresses(&self) -> Result<(), ProxyError> {
        let flags = [
            ("--listen", Some(self.listen)),
            ("--admin-listen", self.admin_listen),
            ("--memcached-listen", self.memcached.memcached_listen),
            ("--beanstalk-listen", self.beanstalk.beanstalk_listen),
        ];
        for (flag, address) in flags.into_iter().filter_map(|(flag, address)| Some((flag, address?))) {
            TcpListener::bind(address).map_err(|error| ProxyError::Listen {
                flag,
                address,
                reason: os_reason(&error),
            })?;
        }
        Ok(())
    }

    pub fn apply(&self, options: &mut ProxyOptions) -> anyhow::Result<()> {
        (options.admin_listen, options.reads) = (self.admin_listen, self.reads);
        options.order = self.order;
        options.outage_errors = self.outage_errors;
        self.memcached.apply(options);
        self.beanstalk.apply(options);
        self.cluster.apply(options)
    }
}
