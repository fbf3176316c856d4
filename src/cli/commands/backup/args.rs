//! The flags of `pontoon backup`, `pontoon restore` and `pontoon recover`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::Resettable;

use crate::cli::args::listen_address;
use crate::cli::flags::output::OutputFlag;
use crate::cli::flags::store::StoreFlags;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::tools::backup::follow::{AfterBreak, ClusterRule, FollowSettings};
use crate::tools::backup::{Archive, BackupError, BackupKey, BackupStore, RestoreTarget, SkipTarget, Skips, times};
use crate::tools::import::args::{ProxyAddress, ProxyLogin, target};
use crate::tools::workspace::WorkFlags;
use crate::topology::flag_values::duration;
use crate::topology::flag_values::rate;
use crate::topology::{ClusterId, DatabasePair};

const PARTIAL_HELP: &str = "Accept that a cross-shard transaction takes effect on only some of its shards. Without --skip, \
    also restore the writes that were stored after the latest restore point";

/// `pontoon backup`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("skip", |arg| arg.help("With --check: skip this log entry, which cannot be applied")))]
pub struct BackupArgs {
    /// Backup destination: a directory, or s3://BUCKET/PREFIX
    #[arg(env = "PONTOON_BACKUP_URL")]
    pub url: String,
    /// Back up continuously until stopped, for point-in-time restore to any second
    #[arg(long, group = "action")]
    pub follow: bool,
    /// Replay the whole backup and report what can be restored; needs no cluster
    #[arg(long, group = "action")]
    pub check: bool,
    /// Print the shards.toml that the backup contains; needs no cluster
    #[arg(long, group = "action")]
    pub print_config: bool,
    /// Make the cluster forget a backup that you have stopped on purpose; its objects are kept
    #[arg(long, group = "action")]
    pub retire: bool,
    /// Take over even from the backup of another cluster with the same ID, such as a clone, and lift an earlier refusal
    #[arg(long, conflicts_with_all = ["check", "print_config", "retire"])]
    pub force: bool,
    #[command(flatten)]
    pub key: KeyFlag,
    /// Retention period, like 36h or 7d. Without it, a single backup deletes nothing, and --follow uses the last one given, or else 7d
    #[arg(long, env = "PONTOON_BACKUP_KEEP", value_name = "TIME", value_parser = retention)]
    pub keep: Option<Duration>,
    /// With --follow: how often to store new log entries
    #[arg(long, env = "PONTOON_BACKUP_EVERY", value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub every: Duration,
    /// With --follow: how often to take a full copy
    #[arg(long, env = "PONTOON_BACKUP_FULL_EVERY", value_name = "TIME", default_value = "1d", value_parser = duration)]
    pub full_every: Duration,
    /// With --follow: how often, at least, to read and verify all stored objects
    #[arg(long, env = "PONTOON_BACKUP_CHECK_EVERY", value_name = "TIME", default_value = "1d", value_parser = duration)]
    pub check_every: Duration,
    /// Rate limit for reading a full copy, like 64mb
    #[arg(long, env = "PONTOON_BACKUP_BYTES_PER_SECOND", value_name = "BYTES", default_value = "64mb", value_parser = rate)]
    pub bytes_per_second: u64,
    /// Without --follow: milliseconds to wait for a shard that cannot be read
    #[arg(long, env = "PONTOON_TIMEOUT_MS", default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
    #[command(flatten)]
    pub skip: SkipFlags,
    #[command(flatten)]
    pub work: WorkFlags,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub store: StoreFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Parses `--keep`. The unit `m` is refused, because whoever means months would lose nearly the whole backup.
fn retention(text: &str) -> Result<Duration, String> {
    let period = duration(text)?;
    match text.strip_suffix('m') {
        Some(count) => Err(format!(
            "`m` could mean minutes or months: write {}s for {count} minutes, or {}d for {count} months",
            period.as_secs(),
            period.as_secs() / 60 * 31
        )),
        None => Ok(period),
    }
}

/// `pontoon restore`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("config", |arg| arg.help("The shards.toml of the new cluster, whose nodes must be running with empty data directories")))]
#[command(mut_arg("partial", |arg| arg.requires(Resettable::Reset).help(PARTIAL_HELP)))]
#[command(mut_arg("cluster", |arg| arg.requires("standby")), mut_arg("allow_other_cluster", |arg| arg.requires("standby")))]
pub struct RestoreArgs {
    /// Backup location: a directory, or s3://BUCKET/PREFIX
    #[arg(env = "PONTOON_BACKUP_URL")]
    pub url: String,
    /// Point in time to restore, like 2026-03-01T14:30:00Z, 2026-03-01T15:30:00+01:00 or @1772375400 [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = times::moment)]
    pub at: Option<u64>,
    /// Follow a continuous backup, and create the cluster from its newest data on SIGUSR1, or at a given position on SIGUSR2
    #[arg(long, conflicts_with_all = ["at", "to"])]
    pub standby: bool,
    /// With --standby: file with the position that a takeover on SIGUSR2 waits for [default: takeover-position, next to --config]
    #[arg(long, requires = "standby", value_name = "FILE")]
    pub position_file: Option<std::path::PathBuf>,
    /// With --standby: how long that takeover waits for the position
    #[arg(long, requires = "standby", value_name = "TIME", default_value = "15m", value_parser = duration)]
    pub position_timeout: Duration,
    /// Restore a cache even if it exceeds the nodes' memory limits, so that they evict keys
    #[arg(long, conflicts_with = "to")]
    pub allow_eviction: bool,
    /// With --standby: address to serve metrics on
    #[arg(long, requires = "standby", value_parser = listen_address)]
    pub admin_listen: Option<SocketAddr>,
    #[command(flatten)]
    pub followed: FollowedCluster,
    #[command(flatten)]
    pub skip: SkipFlags,
    #[command(flatten)]
    pub key: KeyFlag,
    #[command(flatten)]
    pub work: WorkFlags,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub store: StoreFlags,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(flatten)]
    pub live: LiveFlags,
}

impl RestoreArgs {
    pub fn target(&self) -> anyhow::Result<RestoreTarget> {
        if !self.skip.partial || !self.skip.skip.is_empty() {
            return Ok(self.at.map_or(RestoreTarget::Latest, RestoreTarget::At));
        }
        anyhow::ensure!(
            self.at.is_none() && !self.standby,
            "without --skip, --partial restores everything that is stored: leave out --at and --standby"
        );
        Ok(RestoreTarget::EndOfLogs)
    }
}

/// The flags that decide whose data a mirror or a standby takes.
#[derive(Clone, Debug, Args)]
pub struct FollowedCluster {
    /// Follow only the cluster with this ID, which `pontoon status` shows [default: the first whose data is loaded]
    #[arg(long, value_name = "ID")]
    cluster: Option<ClusterId>,
    /// Replace the data with that of another cluster, if the location has its backup
    #[arg(long)]
    pub allow_other_cluster: bool,
}

impl FollowedCluster {
    pub const fn settings(&self) -> FollowSettings {
        let cluster = match self.cluster {
            Some(id) => ClusterRule::Only(id),
            None if self.allow_other_cluster => ClusterRule::Any,
            None => ClusterRule::First,
        };
        FollowSettings { after_break: AfterBreak::LoadNewest, cluster }
    }
}

/// The flags of `pontoon restore --to`.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Into a serving cluster")]
pub struct LiveFlags {
    /// Add the missing keys through this proxy (rediss://HOST:PORT with TLS) instead of creating a cluster. /N names the target database
    #[arg(long, value_name = "HOST:PORT[/N]", value_parser = target)]
    pub to: Option<ProxyAddress>,
    /// Restore only keys that match this pattern
    #[arg(long = "match", value_name = "GLOB", requires = "to")]
    pub pattern: Option<OsString>,
    /// Restore only this database, optionally into another, as in 2=9; can be repeated
    #[arg(long, value_name = "SOURCE[=TARGET]", requires = "to")]
    pub db: Vec<DatabasePair>,
    /// Also overwrite keys that exist
    #[arg(long, requires = "to")]
    pub replace: bool,
    /// Count the keys and write nothing
    #[arg(long, requires = "to")]
    pub dry_run: bool,
    /// Write the keys even if they do not fit within the nodes' limits
    #[arg(long, requires = "to", conflicts_with = "dry_run")]
    pub force: bool,
    /// Rate limit for writes to the cluster, like 16mb
    #[arg(long, value_name = "BYTES", requires = "to", value_parser = rate)]
    pub bytes_per_second: Option<u64>,
    #[command(flatten)]
    pub login: ProxyLogin,
}

/// `pontoon recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverArgs {
    /// Write a backup for a new cluster here: a directory, or s3://BUCKET/PREFIX. It must not hold a backup yet
    #[arg(value_name = "DIR", required_unless_present = "in_place", conflicts_with = "in_place")]
    pub url: Option<String>,
    /// Replace the lost or stopped shards while the others keep serving
    #[arg(long)]
    pub in_place: bool,
    /// With --in-place: do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Also read this backup of the cluster, and take from it the slots of which no newer copy survives
    #[arg(long, value_name = "URL")]
    pub from: Option<String>,
    /// Accept that slots without any copy start empty
    #[arg(long)]
    pub empty: bool,
    /// Milliseconds to wait for a healthy shard that cannot be read
    #[arg(long, env = "PONTOON_TIMEOUT_MS", default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub timeout_ms: u64,
    #[command(flatten)]
    pub skip: SkipFlags,
    #[command(flatten)]
    pub key: KeyFlag,
    #[command(flatten)]
    pub work: WorkFlags,
    #[command(flatten)]
    pub files: ClusterFiles,
    #[command(flatten)]
    pub store: StoreFlags,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// The flags of the commands that replay logs.
#[derive(Clone, Debug, Args)]
pub struct SkipFlags {
    /// Skip this log entry, which cannot be applied; `pontoon status` or the error without this flag names it
    #[arg(long, value_name = "SHARD:INDEX.PART")]
    pub skip: Vec<SkipTarget>,
    /// With --skip: accept that a cross-shard transaction takes effect on only some of its shards
    #[arg(long, requires = "skip")]
    pub partial: bool,
}

impl SkipFlags {
    pub fn skips(&self) -> Skips {
        Skips::new(&self.skip, self.partial)
    }
}

/// The flags for a backup's key.
#[derive(Clone, Debug, Args)]
pub struct KeyFlag {
    /// File with the key that the backup is encrypted with; `pontoon setup` writes one, and so does `openssl rand -hex 32`
    #[arg(long, env = "PONTOON_BACKUP_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Like --key-file, but ignored if the file does not exist, or if the location already holds an unencrypted backup
    #[arg(long, env = "PONTOON_BACKUP_OPTIONAL_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    optional_key_file: Option<PathBuf>,
}

impl KeyFlag {
    /// The backup in this store, with its key.
    pub fn open(&self, store: BackupStore) -> Result<Archive, BackupError> {
        match (&self.key_file, &self.optional_key_file) {
            (Some(path), _) => Ok(Archive::new(store, Some(BackupKey::read(path)?))),
            (None, Some(path)) if !matches!(path.try_exists(), Ok(false)) => {
                Archive::encrypted_unless_plain(store, BackupKey::read(path)?)
            }
            _ => Ok(Archive::new(store, None)),
        }
    }
}
