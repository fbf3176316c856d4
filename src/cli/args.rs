//! The command-line definition: every flag, with its default and its environment variable.

use std::ffi::OsString;
use std::net::{SocketAddr, ToSocketAddrs};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};

use super::commands::backup::args::{BackupArgs, RecoverArgs, RestoreArgs};
use super::commands::reshard::args::ReshardArgs;
use super::commands::secret::SecretArgs;
use super::commands::serve::dashboard::DashboardArgs;
use super::commands::user::args::UserArgs;
use super::flags::clients::ClientFlags;
use super::flags::keys::KeyFlags;
use super::flags::node_admin::AdminAddress;
use super::flags::output::OutputFlag;
use super::flags::threads::ThreadsFlag;
use super::process::profile::VERSION;
use crate::cli::status::cluster_files::{ClusterFiles, SecretFlag};
use crate::cluster::scheduler::autopilot::WORK_FLOOR;
use crate::protocol::deadlines;
use crate::protocol::internal::frame::ReadLevel;
use crate::tools::import::args::ImportArgs;
use crate::topology::balance::Weigh;
use crate::topology::config::EvictionPolicy;
use crate::topology::flag_values::{bytes, host_port, node_name, rate, shard_name};
use crate::topology::{HostPort, NodeName, ShardName};

const SHORT_MS: u64 = deadlines::SHORT.as_millis() as u64;
const LONGEST_MS: u64 = deadlines::LONGEST.as_millis() as u64;

const AFTER_HELP: &str = "\
Start with `pontoon dev`, which runs a whole cluster on this machine. Then look at it with `pontoon status` or `pontoon dashboard`.

Commands by task:
  run a cluster        dev, setup, node, init, proxy
  look at it           status, dashboard, top, where, indexes, verify
  change it            check, plan, apply, reshard, autopilot, balance, evict-leaders, may-stop, upgrade
  secure it            secret, user
  move data in or out  import, export, mirror, feed
  survive a disaster   backup, restore, recover, release-locks

Exit codes: 0 success; 1 refused, invalid or not possible now (the reason is on standard error); 2 usage error";

const VERIFY_EXIT_CODES: &str =
    "Exit codes: 0 all replicas are identical; 1 there are differences; 2 not all replicas could be compared";

/// Many Raft groups that look like one Redis.
#[derive(Debug, Parser)]
#[command(name = "pontoon", version = VERSION, arg_required_else_help = true, after_help = AFTER_HELP)]
pub struct CommandLine {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
    /// The logging flags.
    #[command(flatten)]
    pub logging: LoggingArgs,
    /// Whether the subcommand has a `--config` that neither the command line nor the environment sets.
    #[arg(skip)]
    pub has_default_config: bool,
}

impl CommandLine {
    /// Parses a command line, using environment variables for absent flags. An empty variable counts as unset, because container templates
    /// pass unset variables that way.
    ///
    /// # Errors
    /// The command line is invalid, or only asks for help.
    pub fn read(line: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        let mut command = without_empty_variables(Self::command());
        let mut matches = command.try_get_matches_from_mut(line)?;
        let has_default_config = matches.subcommand().is_some_and(|(_, flags)| {
            flags.ids().any(|id| id == "config") && flags.value_source("config") == Some(ValueSource::DefaultValue)
        });
        let parsed = Self::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))?;
        Ok(Self { has_default_config, ..parsed })
    }
}

fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &std::ffi::OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    let command = command.mut_args(|arg| match arg.get_env() {
        Some(name) if is_empty(name) => arg.env(Resettable::Reset),
        _ => arg,
    });
    command.mut_subcommands(without_empty_variables)
}

/// The subcommands, in the order of the tasks in [`AFTER_HELP`].
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a complete cluster in one process, for development
    Dev(DevArgs),
    /// Write the files of a new cluster that requires TLS, a login and the secret, or renew its certificate
    Setup(super::commands::setup::SetupArgs),
    /// Run one node of a cluster
    Node(NodeArgs),
    /// Create the cluster that a shards.toml describes (run once)
    Init(InitArgs),
    /// Run a stateless proxy that serves Redis clients
    Proxy(ProxyArgs),
    /// Show the nodes and shards of a cluster
    Status(StatusArgs),
    /// Serve the web dashboard: problems, slots, shards and load of the whole cluster
    Dashboard(DashboardArgs),
    /// Show the dashboard in a terminal, refreshed every second
    Top(super::commands::top::TopArgs),
    /// Show the slot, shard and replicas of a key
    Where(WhereArgs),
    /// Print the commands that create a server's search indexes
    Indexes(super::commands::indexes::IndexesArgs),
    /// Compare the replicas of every shard
    Verify(VerifyArgs),
    /// Validate a shards.toml
    Check(CheckArgs),
    /// Show what a shards.toml would change
    Plan(PlanArgs),
    /// Submit an edited shards.toml to the cluster, from any machine
    Apply(super::commands::apply::ApplyArgs),
    /// Edit the shards.toml in place: add, remove and resize shards and nodes
    Reshard(ReshardArgs),
    /// Show, preview, pause or resume the automatic placement and repair of replicas, and the balancing of slots
    Autopilot(super::commands::autopilot::AutopilotArgs),
    /// Spread leaders evenly over hosts, with the fewest transfers
    Balance(BalanceArgs),
    /// Transfer all leaders off a node, for maintenance
    EvictLeaders(EvictArgs),
    /// Check whether all shards can do without a node, before it is stopped or rebooted (exit code 0: yes, 1: no)
    MayStop(MayStopArgs),
    /// Show the release that each process runs, and the next step of a rolling upgrade
    Upgrade(UpgradeArgs),
    /// Create or rotate the secret that the cluster's processes use to authenticate each other
    Secret(SecretArgs),
    /// Manage the users in the shards.toml: add them, remove them and rotate their passwords
    User(UserArgs),
    /// Import data from a running Redis, a file or a cache
    Import(Box<ImportArgs>),
    /// Export all data as an RDB file that Redis can load
    Export(super::commands::export::ExportArgs),
    /// Keep a Redis or Valkey server up to date as a replica, from a continuous backup
    Mirror(super::commands::backup::follow::MirrorArgs),
    /// Print the changes of all keys as JSON lines, from a continuous backup
    Feed(super::commands::backup::follow::FeedArgs),
    /// Back up a cluster to a directory or an object store, once or continuously, or check a backup
    Backup(BackupArgs),
    /// Create a cluster from a backup, now or as a standby, or put keys back into a serving one
    Restore(RestoreArgs),
    /// Replace lost or stopped shards in place, or save what is left of a cluster for a new one
    Recover(RecoverArgs),
    /// Release the locks that a lost shard's transactions hold in other shards
    ReleaseLocks(ReleaseLocksArgs),
    /// Print a shell completion script
    Completions(super::commands::manual::CompletionsArgs),
    /// Write the man pages of all commands
    Man(super::commands::manual::ManArgs),
}

impl Command {
    /// Whether the command runs a server until it is stopped.
    pub const fn serves(&self) -> bool {
        matches!(self, Self::Dev(_) | Self::Node(_) | Self::Proxy(_) | Self::Dashboard(_))
    }

    /// The default log level. `dev` is quieter, so that bootstrap logs do not bury the instructions for a new user. It prints its
    /// own line about a refused edit, which each of its nodes would otherwise repeat.
    pub const fn log_level(&self) -> &'static str {
        match self {
            Self::Dev(_) => "warn,pontoon::cluster::reload::verdict=off",
            _ => "info",
        }
    }
}

/// The logging flags.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Logging")]
pub struct LoggingArgs {
    /// Format of the log lines on standard error
    #[arg(long, global = true, env = "PONTOON_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Log level (error, warn, info, debug or trace), or filters like `pontoon::proxy=debug,info` [default: info; dev: warn]
    #[arg(long, global = true, env = "PONTOON_LOG_LEVEL")]
    pub log_level: Option<String>,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// `pontoon dev`: a whole cluster in one process.
#[derive(Clone, Debug, Args)]
pub struct DevArgs {
    /// Number of shards, up to 64
    #[arg(long, env = "PONTOON_SHARDS", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub shards: u16,
    /// Number of nodes, each with a replica of every shard; up to 9
    #[arg(long, env = "PONTOON_REPLICAS", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub replicas: u16,
    #[command(flatten)]
    pub clients: ClientFlags,
    #[command(flatten)]
    pub secret: SecretFlag,
    /// Data directory of the whole cluster, which must contain no other files
    #[arg(long, env = "PONTOON_DATA", default_value = super::commands::serve::dev::DATA_DEFAULT)]
    pub data: PathBuf,
    /// Memory limit for each node's data, like 512mb or 4gb, above which keys are evicted or writes refused (0: no limit)
    /// [default: derived from the cgroup's memory limit or --total-memory; with neither, only a cache has a limit]
    #[arg(long, env = "PONTOON_MAX_MEMORY", value_name = "BYTES", value_parser = bytes)]
    pub max_memory: Option<u64>,
    #[command(flatten)]
    pub total_memory: TotalMemoryFlag,
    /// Eviction policy, as in Redis's maxmemory-policy, like allkeys-lru; written to the shards.toml of a new cluster
    #[arg(long, env = "PONTOON_MAX_MEMORY_POLICY", value_name = "POLICY")]
    pub max_memory_policy: Option<EvictionPolicy>,
    /// Limit for each node's data, of which what exceeds --max-memory stays on disk; written to the shards.toml of a new cluster
    #[arg(long, env = "PONTOON_DISK", value_name = "BYTES", value_parser = bytes, requires = "max_memory")]
    pub disk: Option<u64>,
    #[command(flatten)]
    pub threads: ThreadsFlag,
    /// Number of proxy threads that serve clients [default: the number of CPUs, divided by one more than the number of nodes]
    #[arg(long, env = "PONTOON_WORKERS", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub workers: Option<u16>,
    #[command(flatten)]
    pub moves: MoveArgs,
}

/// `pontoon node`: one node.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    /// Name of this node in the shards.toml
    #[arg(long, env = "PONTOON_NAME", value_parser = node_name)]
    pub name: NodeName,
    /// Directory for the node's logs and snapshots, which no other process may use
    #[arg(long, env = "PONTOON_DATA")]
    pub data: PathBuf,
    /// Address to listen on, if it differs from the node's address in the shards.toml
    #[arg(long, env = "PONTOON_LISTEN", value_parser = listen_address)]
    pub listen: Option<SocketAddr>,
    /// Address to serve metrics and health checks on; a port like +2000 is an offset from the node's own port
    #[arg(long, env = "PONTOON_ADMIN_LISTEN", value_parser = AdminAddress::parse)]
    pub admin_listen: Option<AdminAddress>,
    /// Show the names of queues in the metrics, which need no login, even while clients need one [default: hashes in their place]
    #[arg(long, env = "PONTOON_METRICS_KEY_NAMES")]
    pub metrics_key_names: bool,
    #[command(flatten)]
    pub threads: ThreadsFlag,
    #[command(flatten)]
    pub keys: KeyFlags,
    /// Replace this node's permanently lost disk with an empty data directory, even if a shard has no leader without it. Data that only
    /// that disk held is lost
    #[arg(long, env = "PONTOON_DISK_LOST")]
    pub disk_lost: bool,
    /// Take a snapshot of a shard after this many log entries, however small they are [default: no limit]
    #[arg(long, env = "PONTOON_SNAPSHOT_ENTRIES", value_parser = clap::value_parser!(u64).range(1..))]
    pub snapshot_entries: Option<u64>,
    /// Take a snapshot after this many bytes of log entries, or after the size of the last snapshot if that is larger. A long
    /// replay time also triggers one [default: 64 MiB]
    #[arg(long, env = "PONTOON_SNAPSHOT_BYTES", value_parser = bytes_within(1..=u64::MAX))]
    pub snapshot_bytes: Option<u64>,
    /// Bytes of each shard's newest log entries to keep in memory for lagging replicas, from 64 KiB to 128 MiB
    /// [default: 32 MiB, or less in a container]
    #[arg(long, env = "PONTOON_LOG_WINDOW_BYTES", value_name = "BYTES", value_parser = bytes_within(1 << 16..=1 << 27))]
    pub log_window_bytes: Option<u64>,
    /// Bytes of older entries that each shard keeps on disk for lagging replicas, or a quarter of its data if that is more;
    /// from 1 MiB to 1 TiB [default: 256 MiB]
    #[arg(long, env = "PONTOON_SPOOL_BYTES", value_name = "BYTES", value_parser = bytes_within(1 << 20..=1 << 40))]
    pub spool_bytes: Option<u64>,
    /// Size of a log segment file, from 64 KiB to 4 GiB, rounded up to a multiple of 4096; at least three stay on disk once
    /// snapshots have freed the first [default: 64 MiB]
    #[arg(long, env = "PONTOON_LOG_SEGMENT_BYTES", value_parser = bytes_within(1 << 16..=1 << 32))]
    pub log_segment_bytes: Option<u64>,
    /// Memory limit for the node's data, like 512mb or 4gb, above which keys are evicted or writes refused. 0 means no limit,
    /// ignores the cgroup and the machine's memory, and cannot be combined with --total-memory
    /// [default: derived from the cgroup's memory limit or --total-memory; with neither, only a cache has a limit]
    #[arg(long, env = "PONTOON_MAX_MEMORY", value_name = "BYTES", value_parser = bytes)]
    pub max_memory: Option<u64>,
    #[command(flatten)]
    pub total_memory: TotalMemoryFlag,
    /// Transfer leadership away if the node's clock is more than this many milliseconds off the median of the nodes it shares shards with,
    /// because the leader's clock decides when keys expire (0: no limit)
    #[arg(long, env = "PONTOON_CLOCK_OFF_MAX_MS", default_value_t = 5_000)]
    pub clock_off_max_ms: u64,
    /// For tests: shortens all waits of automatic placement by this factor
    #[arg(long, hide = true, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=30))]
    pub autopilot_speed: u32,
    /// For tests: the least work per second that counts as a shard's share
    #[arg(long, hide = true, default_value_t = WORK_FLOOR, value_parser = clap::value_parser!(u32).range(1..))]
    pub autopilot_work_floor: u32,
    /// For tests: an entry that takes this long to apply counts as endless
    #[arg(long, hide = true, value_parser = clap::value_parser!(u64).range(300..))]
    pub apply_timeout_ms: Option<u64>,
    #[command(flatten)]
    pub moves: MoveArgs,
    #[command(flatten)]
    pub reads: NodeReadArgs,
}

/// The flags for slot migration.
#[derive(Clone, Copy, Debug, Args)]
#[command(next_help_heading = "Moving slots")]
pub struct MoveArgs {
    /// Bytes per second, like 64mb, that the node's leaders send to other shards. The rate is lower at first, while client latency is
    /// raised, and while this node or the target lags [default: 8 MiB, or 60,000 keys of 100 bytes]
    #[arg(long, env = "PONTOON_MOVE_BYTES_PER_SECOND", value_name = "BYTES", value_parser = rate)]
    pub move_bytes_per_second: Option<u64>,
    /// Number of slot batches (up to 2 MiB each, or one larger slot) that a shard moves out concurrently, up to 64
    /// [default: 2, or 8 between distant nodes]
    #[arg(long, env = "PONTOON_MOVE_PARALLEL", value_parser = clap::value_parser!(u16).range(1..=64))]
    pub move_parallel: Option<u16>,
}

impl MoveArgs {
    /// The migration options, with defaults for absent flags.
    pub fn options(self) -> crate::node::migration::MoveOptions {
        let defaults = crate::node::migration::MoveOptions::default();
        crate::node::migration::MoveOptions {
            bytes_per_second: self.move_bytes_per_second.unwrap_or(defaults.bytes_per_second),
            parallel: self.move_parallel.map(usize::from),
        }
    }
}

/// The flag that stands in for a cgroup's memory limit.
#[derive(Clone, Copy, Debug, Args)]
pub struct TotalMemoryFlag {
    /// Memory that the whole process may take, like 2gb, on a machine that it shares with others; at least 32 MiB.
    /// It acts like a cgroup's limit, and the least of the two and the machine's memory applies
    /// [default: the cgroup's memory limit, or else the machine's memory]
    #[arg(id = "total_memory", long = "total-memory", env = "PONTOON_TOTAL_MEMORY", value_name = "BYTES")]
    #[arg(value_parser = bytes_within(32 << 20..=1 << 50))]
    pub bytes: Option<u64>,
}

/// The flags for reads from a node's replicas.
#[derive(Clone, Copy, Debug, Args)]
#[command(next_help_heading = "Reads")]
pub struct NodeReadArgs {
    /// Maximum staleness of `any` reads, from 200 to 600000 milliseconds; a replica that cannot meet it refuses them. Small values cost
    /// more: each replica polls its leader five times per period, but between 1 and 40 times a second
    #[arg(long, env = "PONTOON_MAX_STALENESS_MS", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(200..=600_000))]
    pub max_staleness_ms: u64,
    /// Let a leader serve `strong` reads without contacting a majority, for 0.3 s after one confirmed it. Set this on all nodes: a shard
    /// uses leases only if all its nodes do. Use it only if the nodes' monotonic clocks differ in rate by less than 25% and never stop
    /// while other nodes run (a paused, suspended or migrated virtual machine may serve a stale read when it wakes). Failover then takes up
    /// to a second, because no replica starts an election early
    #[arg(long, env = "PONTOON_READ_LEASE")]
    pub read_lease: bool,
    /// Keep serving `any` reads, however stale, from a shard that has lost its majority. This starts after two seconds without a leader,
    /// once --max-staleness-ms can no longer be met
    #[arg(long, env = "PONTOON_ORPHAN_READS")]
    pub orphan_reads: bool,
}

/// `pontoon proxy`: one stateless proxy.
#[derive(Clone, Debug, Args)]
pub struct ProxyArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    /// With Redis servers as shards: where to save the last accepted shards.toml for the next start [default: CONFIG.accepted]
    #[arg(long, env = "PONTOON_ACCEPTED", value_name = "FILE")]
    pub accepted: Option<PathBuf>,
    /// With Redis servers as shards: start even if the keys on the servers do not fit the file's mapping of slots
    #[arg(long, env = "PONTOON_TRUST_MAPPING")]
    pub trust_mapping: bool,
    /// Name of this proxy in logs and in `pontoon status` [default: proxy- and the process ID]
    #[arg(long, env = "PONTOON_NAME")]
    pub name: Option<String>,
    #[command(flatten)]
    pub clients: ClientFlags,
    #[command(flatten)]
    pub total_memory: TotalMemoryFlag,
    /// Prefer replicas in this zone for reads
    #[arg(long, env = "PONTOON_ZONE")]
    pub zone: Option<String>,
    /// Request deadline in milliseconds, at most 30000, plus one second per 8 MiB; the proxy retries writes until then. Keep it below
    /// your clients' timeout, because some clients resend a write that may already have been applied
    #[arg(long, env = "PONTOON_DEADLINE_MS", default_value_t = SHORT_MS, value_parser = clap::value_parser!(u64).range(1..=LONGEST_MS))]
    pub deadline_ms: u64,
    /// Treat a node or server as down after this many milliseconds of silence; this can also fail a slow read
    #[arg(long, env = "PONTOON_SILENCE_MS", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub silence_ms: u64,
    /// After SIGTERM, keep serving for this many milliseconds while /readyz returns 503, so that a load balancer can notice
    #[arg(long, env = "PONTOON_DRAIN_DELAY_MS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=3_600_000))]
    pub drain_delay_ms: u64,
    /// Number of threads that serve clients, up to 256
    /// [default: the number of CPUs, but at most 64, and one per 32 MiB of memory]
    #[arg(long, env = "PONTOON_WORKERS", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub workers: Option<u16>,
}

/// `pontoon init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// Wait until all nodes are up, and exit with code 0 if the cluster already exists
    #[arg(long)]
    pub if_new: bool,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon status`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("json", |arg| arg.help("Print the result as JSON; with --watch, one line per update")))]
pub struct StatusArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
    /// Also show each node's threads and longest turn, the fullest container, and the working memory
    #[arg(long, conflicts_with = "watch")]
    pub verbose: bool,
    /// Show ongoing changes continuously, with a progress bar on a terminal
    #[arg(long)]
    pub watch: bool,
    /// With --watch: exit once no slot, replica, shard or node is in transition
    #[arg(long, requires = "watch")]
    pub until_settled: bool,
    /// With --watch: milliseconds between updates
    #[arg(long, env = "PONTOON_INTERVAL_MS", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(50..))]
    pub interval_ms: u64,
}

/// `pontoon plan`.
#[derive(Clone, Debug, Args)]
pub struct PlanArgs {
    /// The shards.toml to preview
    #[arg(default_value = "shards.toml")]
    pub file: PathBuf,
    /// The shards.toml whose nodes to query, if the nodes in FILE are not in the cluster yet
    #[arg(long, env = "PONTOON_CONFIG")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub secret: SecretFlag,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon may-stop`.
#[derive(Debug, Args)]
pub struct MayStopArgs {
    /// The node's name
    #[arg(value_parser = node_name)]
    pub node: NodeName,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon upgrade`.
#[derive(Clone, Debug, Args)]
pub struct UpgradeArgs {
    /// Enable this release's features once every process runs it; earlier releases can no longer join afterwards
    #[arg(long)]
    pub finish: bool,
    /// With --finish: continue even if a cache from an old release exceeds its memory limit, and evicts keys
    #[arg(long, requires = "finish")]
    pub allow_eviction: bool,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon evict-leaders`.
#[derive(Clone, Debug, Args)]
pub struct EvictArgs {
    /// The node to transfer leaders away from
    #[arg(value_parser = node_name)]
    pub node: NodeName,
    /// Allow the node to lead again
    #[arg(long)]
    pub undo: bool,
    /// Milliseconds to wait until the node leads no shard; transfers continue after the timeout
    #[arg(long, env = "PONTOON_TIMEOUT_MS", default_value_t = 30_000)]
    pub timeout_ms: u64,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon release-locks`.
#[derive(Clone, Debug, Args)]
pub struct ReleaseLocksArgs {
    /// The shard that is permanently lost
    #[arg(value_parser = shard_name)]
    pub shard: ShardName,
    /// Declare that the disks of the shard's nodes that are down are lost, so that those nodes never return with their data
    #[arg(long)]
    pub disks_lost: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon balance`.
#[derive(Clone, Debug, Args)]
pub struct BalanceArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    /// Only show the current leaders and the transfers that would balance them
    #[arg(long)]
    pub dry_run: bool,
    /// What to balance, overriding the shards.toml: leaders (their number) or writes (their write load)
    #[arg(long, value_parser = weigh)]
    pub weigh: Option<Weigh>,
    /// Balance the masters of a Redis Cluster instead; give the address of any of its instances
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port, conflicts_with = "weigh")]
    pub redis_cluster: Option<HostPort>,
    /// User name for the Redis Cluster, if not its default user
    #[arg(long, env = "PONTOON_REDIS_USERNAME")]
    pub username: Option<String>,
    /// Password for the Redis Cluster
    #[arg(long, env = "PONTOON_REDIS_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// File with that password. Takes precedence over --password
    #[arg(long, env = "PONTOON_REDIS_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Connect to the Redis Cluster with TLS: ca.crt in this directory, or else the system's CAs, verifies it, and tls.crt and tls.key, if
    /// present, identify the client
    #[arg(long, env = "PONTOON_REDIS_TLS", value_name = "DIR")]
    pub redis_tls: Option<PathBuf>,
    /// Timeout for each transfer, in milliseconds
    #[arg(long, env = "PONTOON_TIMEOUT_MS", default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon check`.
#[derive(Clone, Debug, Args)]
pub struct CheckArgs {
    /// The shards.toml to validate
    #[arg(default_value = "shards.toml")]
    pub file: PathBuf,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon where`.
#[derive(Clone, Debug, Args)]
pub struct WhereArgs {
    /// The key, taken byte for byte
    pub key: OsString,
    /// Database number of the key
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..i64::from(crate::topology::DATABASE_NUMBERS)))]
    pub db: u8,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// `pontoon verify`.
#[derive(Clone, Debug, Args)]
#[command(after_help = VERIFY_EXIT_CODES)]
pub struct VerifyArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub output: OutputFlag,
    /// Milliseconds to wait for lagging replicas, counted from the last progress in reading cold keys
    #[arg(long, env = "PONTOON_TIMEOUT_MS", default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
}

/// An address to listen on: unlike a node's address it may be `0.0.0.0`, and its port may be 0.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let form = || "an address is `host:port`, like `127.0.0.1:6379` or `[::]:6379`".to_owned();
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    text.to_socket_addrs().ok().and_then(|mut found| found.next()).ok_or_else(form)
}

fn bytes_within(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| Some(bytes(text)?).filter(|it| range.contains(it)).ok_or_else(|| format!("{text} is not in {range:?}"))
}

fn weigh(text: &str) -> Result<Weigh, String> {
    let found = [Weigh::Leaders, Weigh::Writes].into_iter().find(|weigh| weigh.name() == text);
    found.ok_or_else(|| "expected leaders or writes".to_owned())
}

pub(super) fn read_level(text: &str) -> Result<ReadLevel, String> {
    ReadLevel::from_name(text.as_bytes()).ok_or_else(|| "a read level is strong, session or any".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definitions_hold_together() {
        CommandLine::command().debug_assert();
        DevArgs::augment_args(clap::Command::new("dev")).debug_assert();
        NodeArgs::augment_args(clap::Command::new("node")).debug_assert();
        ProxyArgs::augment_args(clap::Command::new("proxy")).debug_assert();
    }

    #[test]
    fn addresses_names_and_levels_are_read_or_refused() {
        assert_eq!(listen_address("[::1]:0").unwrap().to_string(), "[::1]:0");
        assert!(listen_address("localhost:6379").unwrap().ip().is_loopback());
        assert!(listen_address("6379").is_err());
        assert!(node_name("n 1").is_err());
        assert_eq!((bytes("512MB"), bytes("4g"), bytes("0")), (Ok(512 << 20), Ok(4_000_000_000), Ok(0)));
        assert!(bytes("much").is_err() && bytes("-1").is_err());
        assert_eq!(read_level("STRONG"), Ok(ReadLevel::Strong));
        assert!(read_level("eventual").is_err());
    }
}
