//! The flags for serving clients, which `proxy` and `dev` share.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;

use super::beanstalk::BeanstalkFlags;
use super::cluster_clients::ClusterClientFlags;
use super::keys::KeyFlags;
use super::memcached::MemcachedFlags;
use crate::cli::args::{listen_address, read_level};
use crate::net::listen::listen_single;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::OutageErrors;
use crate::protocol::prose::os_reason;
use crate::proxy::clients::ClientProtocol;
use crate::proxy::process::{OrderLimit, Preset, SentinelMaster};
use crate::proxy::{ProxyError, ProxyOptions, UnixSocket};

/// A proxy's ports and protocols.
#[derive(Clone, Debug, Args)]
pub struct ClientFlags {
    /// Address to listen on for Redis clients, or for Tarantool's if the shards.toml lists Tarantool groups
    #[arg(long, env = "PONTOON_LISTEN", default_value = "127.0.0.1:6379", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// Unix socket to listen on for Redis clients, in addition to --listen [default: disabled]
    #[arg(long, env = "PONTOON_UNIX_SOCKET", value_name = "PATH")]
    unix_socket: Option<PathBuf>,
    /// Permissions of the Unix sockets, in octal. Their clients need no TLS
    #[arg(long, env = "PONTOON_UNIX_SOCKET_MODE", value_name = "MODE", default_value = "660", value_parser = file_mode)]
    unix_socket_mode: u32,
    /// Master names to list for Sentinel clients that search a list, such as redis-py, separated by commas
    #[arg(long, env = "PONTOON_SENTINEL_NAME", value_name = "NAME", default_value = "mymaster", value_delimiter = ',')]
    sentinel_name: Vec<String>,
    /// Proxy to name as the master to Sentinel clients
    #[arg(long, env = "PONTOON_SENTINEL_MASTER", value_name = "WHICH", value_enum, default_value_t)]
    sentinel_master: SentinelMaster,
    /// Address to listen on for Sentinel clients, which need no login there [default: disabled]
    #[arg(long, env = "PONTOON_SENTINEL_LISTEN", value_name = "ADDRESS", value_parser = listen_address)]
    sentinel_listen: Option<SocketAddr>,
    /// Address to listen on for clients that read from a replica, and cannot write there; it has the login and TLS of --listen
    /// [default: disabled]
    #[arg(long, env = "PONTOON_REPLICA_LISTEN", value_name = "ADDRESS", value_parser = listen_address)]
    replica_listen: Option<SocketAddr>,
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
    /// Longest pipeline that keeps its order across shards, which a connection can override: 1 to 1024 requests, or all. With a number,
    /// commands over several shards are not atomic [default: all]
    #[arg(long, env = "PONTOON_ORDER", value_name = "REQUESTS")]
    order: Option<OrderLimit>,
    /// How Redis clients learn that a shard did not answer in time
    #[arg(long, env = "PONTOON_OUTAGE_ERRORS", value_name = "STYLE", value_enum, default_value_t)]
    outage_errors: OutageErrors,
    /// Connections that CLIENT LIST, KILL and PAUSE cover; no effect with Redis servers as shards
    #[arg(long, env = "PONTOON_CLIENT_LIST", value_name = "SCOPE", value_enum, default_value_t)]
    client_list: ClientListScope,
    /// With several Redis shards: run scripts that may use undeclared keys, although those may belong to another shard
    #[arg(long, env = "PONTOON_ALLOW_UNDECLARED_KEYS")]
    allow_undeclared_keys: bool,
    /// With Redis shards: subscribe once for all clients of a worker. This saves connections, but the servers then count workers as
    /// subscribers
    #[arg(long, env = "PONTOON_SHARE_SUBSCRIPTIONS")]
    share_subscriptions: bool,
    /// Initial value of a CONFIG parameter, such as timeout=300. Repeat the flag, or separate several by commas
    #[arg(long, env = "PONTOON_PARAMETER", value_name = "NAME=VALUE", value_delimiter = ',')]
    parameter: Vec<Preset>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum ClientListScope {
    /// Those of this proxy
    Proxy,
    /// Those of all proxies
    #[default]
    Cluster,
}

impl ClientFlags {
    /// Fails if one of the addresses cannot be listened on.
    pub fn check_addresses(&self) -> Result<(), ProxyError> {
        for (flag, address) in self.addresses() {
            listen_single(address).map_err(|error| ProxyError::Listen { flag, address, reason: os_reason(&error) })?;
        }
        Ok(())
    }

    fn addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let flags = [
            ("--listen", Some(self.listen)),
            ("--admin-listen", self.admin_listen),
            ("--sentinel-listen", self.sentinel_listen),
            ("--replica-listen", self.replica_listen),
            ("--memcached-listen", self.memcached.memcached_listen),
            ("--beanstalk-listen", self.beanstalk.beanstalk_listen),
        ];
        flags.into_iter().filter_map(|(flag, address)| Some((flag, address?)))
    }

    /// The first flag that asks for more than one plaintext TCP port for clients.
    pub fn beyond_one_port(&self) -> Option<&'static str> {
        let ports =
            self.addresses().map(|(flag, _)| flag).filter(|flag| !["--listen", "--admin-listen"].contains(flag));
        ports.chain(self.unix_sockets().map(|socket| socket.flag)).chain(self.keys.tls.as_ref().map(|_| "--tls")).next()
    }

    pub fn unix_sockets(&self) -> impl Iterator<Item = UnixSocket> {
        let flags = [
            ("--unix-socket", ClientProtocol::Redis, &self.unix_socket),
            ("--memcached-unix-socket", ClientProtocol::Memcached, &self.memcached.memcached_unix_socket),
            ("--beanstalk-unix-socket", ClientProtocol::Beanstalk, &self.beanstalk.beanstalk_unix_socket),
        ];
        let mode = self.unix_socket_mode;
        flags
            .into_iter()
            .filter_map(move |(flag, protocol, path)| Some(UnixSocket { protocol, path: path.clone()?, mode, flag }))
    }

    pub fn apply(&self, options: &mut ProxyOptions) -> anyhow::Result<()> {
        (options.admin_listen, options.reads) = (self.admin_listen, self.reads);
        options.order = self.order;
        options.outage_errors = self.outage_errors;
        options.lists_cluster = self.client_list == ClientListScope::Cluster;
        options.redis_shards.allows_undeclared_keys = self.allow_undeclared_keys;
        options.redis_shards.shares_subscriptions = self.share_subscriptions;
        options.sentinel_names.clone_from(&self.sentinel_name);
        options.sentinel_master = self.sentinel_master;
        options.parameters.clone_from(&self.parameter);
        options.ports.sentinel = self.sentinel_listen;
        options.ports.replica = self.replica_listen;
        options.unix_sockets = self.unix_sockets().collect();
        self.memcached.apply(options);
        self.beanstalk.apply(options);
        self.cluster.apply(options)
    }
}

fn file_mode(text: &str) -> Result<u32, &'static str> {
    u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777).ok_or("expected octal permissions, such as 660")
}
