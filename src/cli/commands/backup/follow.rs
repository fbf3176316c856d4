//! `pontoon mirror` and `pontoon feed`, and what they share with `restore --standby`. The implementation is in `tools/backup/follow/`.

use std::ffi::OsString;
use std::io::{BufWriter, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use hyper::StatusCode;

use super::args::{FollowedCluster, KeyFlag, SkipFlags};
use super::takeover::TakeoverRequests;
use crate::cli::announce;
use crate::cli::args::listen_address;
use crate::cli::commands::export::{Loaders, ModulesFlag};
use crate::cli::flags::store::StoreFlags;
use crate::cli::process::{signals, systemd};
use crate::cluster::admin::METRICS;
use crate::keyspace::LineFormat;
use crate::net::Clock;
use crate::net::http::{self, HttpLimits, TEXT};
use crate::net::listen::listen_single;
use crate::protocol::prose::os_reason;
use crate::storage::text_file::read_password;
use crate::tools::backup::follow::feed::{FEED_SETTINGS, Feed, FeedError, FeedStart};
use crate::tools::backup::follow::mirror::{Mirror, MirrorOptions};
use crate::tools::backup::follow::{CutPosition, FollowSettings, Follower, FollowerKind, FollowerMetrics};
use crate::tools::backup::{Archive, BackupStore, Manifest};
use crate::tools::workspace::{WorkFlags, Workspace};
use crate::topology::password::PasswordHash;
use crate::topology::{DATABASE_NUMBERS, HostPort};

const LAG_LOG_EVERY: Duration = Duration::from_secs(10);
const HTTP_LIMITS: HttpLimits = HttpLimits { connections_max: 64, exchange_max: Duration::from_secs(10) };
const OUTPUT_BUFFER_BYTES: usize = 64 << 10;

/// The flags of a command that follows a backup.
#[derive(Clone, Debug, Args)]
pub struct FollowFlags {
    /// Location of a continuous backup: a directory, or s3://BUCKET/PREFIX
    #[arg(env = "PONTOON_BACKUP_URL")]
    url: String,
    /// Address to serve metrics on
    #[arg(long, env = "PONTOON_ADMIN_LISTEN", value_parser = listen_address)]
    admin_listen: Option<SocketAddr>,
    #[command(flatten)]
    skip: SkipFlags,
    #[command(flatten)]
    key: KeyFlag,
    #[command(flatten)]
    work: WorkFlags,
    #[command(flatten)]
    store: StoreFlags,
}

/// `pontoon mirror`.
#[derive(Clone, Debug, Args)]
pub struct MirrorArgs {
    /// Address that the Redis server replicates from
    #[arg(long, env = "PONTOON_MIRROR_LISTEN", default_value = "127.0.0.1:6380", value_parser = listen_address)]
    listen: SocketAddr,
    /// Servers that must be able to replicate; `any` means Redis 7.0 and later here [default: what the replica reports]
    #[arg(long = "for", value_enum)]
    loaders: Option<Loaders>,
    #[command(flatten)]
    modules: ModulesFlag,
    /// File with the password that the replica must send (its `masterauth`); required if the cluster needs a login, or if --listen is
    /// not a loopback address
    #[arg(long, env = "PONTOON_MIRROR_PASSWORD_FILE", hide_env_values = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Address of the replica, and the only one that is sent its login [default: the address that the replica announces]
    #[arg(long, env = "PONTOON_REPLICA_ADDRESS", value_name = "HOST:PORT")]
    replica_address: Option<HostPort>,
    /// User with which the mirror logs in to the replica, to check that it has refused no command
    #[arg(long, env = "PONTOON_REPLICA_USER", value_name = "NAME", requires = "replica_password_file")]
    replica_user: Option<String>,
    /// File with the password for that login; sent only with --password-file or --replica-address
    #[arg(long, env = "PONTOON_REPLICA_PASSWORD_FILE", hide_env_values = true, value_name = "FILE")]
    replica_password_file: Option<PathBuf>,
    #[command(flatten)]
    followed: FollowedCluster,
    #[command(flatten)]
    follow: FollowFlags,
}

/// `pontoon feed`.
#[derive(Clone, Debug, Args)]
pub struct FeedArgs {
    /// Print all keys at this position, or at `now`, and then the changes [default: now]
    #[arg(long, value_name = "POSITION", value_parser = start, conflicts_with = "after")]
    from: Option<Start>,
    /// Print only the changes after this position, or after `now`
    #[arg(long, value_name = "POSITION", value_parser = start)]
    after: Option<Start>,
    /// Print only keys that match this pattern
    #[arg(long = "match", value_name = "GLOB")]
    pattern: Option<OsString>,
    /// Print only this database
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..i64::from(DATABASE_NUMBERS)))]
    db: Option<u8>,
    /// Also print each key's previous value
    #[arg(long)]
    before: bool,
    #[command(flatten)]
    follow: FollowFlags,
}

/// A position, or `None` for the newest.
#[derive(Clone, Copy, Debug)]
struct Start(Option<CutPosition>);

fn start(text: &str) -> Result<Start, &'static str> {
    if text == "now" { Ok(Start(None)) } else { text.parse().map(Some).map(Start) }
}

fn listen(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    listen_single(address).map_err(|error| {
        anyhow!("cannot listen on {address}: {}; choose another address with {flag}", os_reason(&error))
    })
}

/// Does what a follower cannot do while its thread replays: handles signals, logs the lag and serves the metrics. Ctrl-C and SIGTERM end
/// the process with `exit_code`. Returns the requests for a takeover.
pub(super) fn attend(
    workspace: &Workspace,
    metrics: &Arc<FollowerMetrics>,
    admin_listen: Option<SocketAddr>,
    exit_code: i32,
) -> anyhow::Result<Arc<TakeoverRequests>> {
    signals::ignore_harmless();
    // Before the runtime exists, because the caller's own runtime would not let an error drop it.
    let listener = admin_listen.map(|address| listen(address, "--admin-listen")).transpose()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let requests = TakeoverRequests::listen()?;
    if let Some(listener) = listener {
        tracing::info!(address = %listener.local_addr()?, "metrics are served");
        let metrics = Arc::clone(metrics);
        runtime.spawn(http::serve(tokio::net::TcpListener::from_std(listener)?, HTTP_LIMITS, move |request| {
            std::future::ready(match request.uri().path() {
                "/metrics" => http::answer(StatusCode::OK, METRICS, metrics.text()),
                _ => http::answer(StatusCode::NOT_FOUND, TEXT, "a follower serves only /metrics\n"),
            })
        }));
    }
    let metrics = Arc::clone(metrics);
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(LAG_LOG_EVERY).await;
            tracing::info!(lag_seconds = metrics.lag().as_secs_f64(), "following the backup");
        }
    });
    drop(entered);
    let directory = Arc::clone(workspace.directory());
    std::thread::Builder::new().name("pontoon-signals".to_owned()).spawn(move || {
        runtime.block_on(signals::stop());
        directory.remove_and(|| std::process::exit(exit_code));
    })?;
    Ok(requests)
}

impl FollowFlags {
    /// Runs `work` with a follower that has not loaded anything yet.
    fn run(
        &self,
        kind: FollowerKind,
        settings: FollowSettings,
        work: impl FnOnce(Follower<'_>, &Archive, &Arc<FollowerMetrics>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let archive = self.key.open(BackupStore::open(&self.url, self.store.cloud_credentials)?)?;
        let mut workspace = Workspace::new(&self.work.options());
        let metrics = Arc::new(FollowerMetrics::new(Clock::system(), kind));
        attend(&workspace, &metrics, self.admin_listen, 0)?;
        let mut skips = self.skip.skips();
        let _watchdog = skips.watch();
        let follower = Follower::new(&archive, &mut workspace, &mut skips, settings, &metrics);
        work(follower.with_context(|| self.url.clone())?, &archive, &metrics)
    }
}

pub fn mirror(args: &MirrorArgs) -> anyhow::Result<()> {
    ensure!(
        args.listen.ip().is_loopback() || args.password_file.is_some(),
        "anyone who can reach {} could read all data: add --password-file, or listen on 127.0.0.1",
        args.listen
    );
    let read = |file: &Option<PathBuf>| file.as_deref().map(read_password).transpose().map_err(anyhow::Error::msg);
    let replica_user = args.replica_user.clone().map(Vec::from);
    let mut options = MirrorOptions {
        dialect: args.loaders.map(Loaders::dialect),
        modules: args.modules.loaded(),
        password: read(&args.password_file)?.as_deref().map(PasswordHash::of),
        replica_login: replica_user.into_iter().chain(read(&args.replica_password_file)?).collect(),
        replica_address: args.replica_address.as_ref().map(HostPort::to_string),
        allows_other_cluster: args.followed.allow_other_cluster,
    };
    if args.replica_password_file.is_some() && args.password_file.is_none() && args.replica_address.is_none() {
        tracing::error!(
            "--replica-password-file is not used, because any client that announces a port would be sent that password: add \
             --password-file or --replica-address"
        );
        options.replica_login.clear();
    }
    args.follow.run(FollowerKind::Mirror, args.followed.settings(), |follower, archive, metrics| {
        options.check_password(&Manifest::read(archive)?).with_context(|| args.follow.url.clone())?;
        let listener = listen(args.listen, "--listen")?;
        listener.set_nonblocking(false)?;
        let address = listener.local_addr()?;
        let mirror = Arc::new(Mirror::new(archive.clone(), options, Arc::clone(metrics)));
        let accepting = Arc::clone(&mirror);
        std::thread::Builder::new().name("pontoon-accept".to_owned()).spawn(move || accepting.accept(&listener))?;
        let host = if address.ip().is_unspecified() { "HOST".to_owned() } else { address.ip().to_string() };
        announce(format!(
            "mirror listens on {address}\n`REPLICAOF {host} {}` on a Redis server replaces its data with the cluster's",
            address.port()
        ));
        systemd::ready();
        let Err(error) = mirror.follow(follower);
        Err(error).with_context(|| args.follow.url.clone())
    })
}

pub fn feed(args: &FeedArgs) -> anyhow::Result<()> {
    let start = FeedStart { position: args.from.or(args.after).and_then(|it| it.0), prints_all: args.after.is_none() };
    let pattern = args.pattern.clone().map(OsString::into_vec);
    let format = LineFormat { pattern, database: args.db, shows_before: args.before };
    args.follow.run(FollowerKind::Feed, FEED_SETTINGS, |follower, _, metrics| {
        let out = BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, std::io::stdout().lock());
        let ended = Feed::open(follower, start, format, metrics, out).and_then(|mut feed| {
            loop {
                if let Some(pause) = feed.step()? {
                    std::thread::sleep(pause);
                }
            }
        });
        match ended {
            // The consumer has left, as `head` does.
            Err(FeedError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            other => other.with_context(|| args.follow.url.clone()),
        }
    })
}
