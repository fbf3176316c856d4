//! `pontoon dev`: a whole cluster in one process, with real nodes on their own threads, real Raft over loopback, and one proxy. One
//! directory holds all data and the `shards.toml`, which is watched for changes.
//!
//! Restarting with the same directory resumes the same cluster. `--shards` and `--replicas` apply only to a new one.

use std::fmt::Write as _;
use std::future::{Future, poll_fn};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::task::Poll;

use anyhow::{Result, anyhow, bail};

use crate::cli::announce;
use crate::cli::args::DevArgs;
use crate::cli::commands::init;
use crate::cli::commands::user::change::PASSWORD_BITS;
use crate::cli::flags::threads::share;
use crate::cli::process::logging::Log;
use crate::cli::process::signals;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::DEV_FILE_MARK;
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::config_file;
use crate::net::scheduling::Cpus;
use crate::net::tls::Keyring;
use crate::net::{Entropy, Origin};
use crate::node::options::EngineOptions;
use crate::node::{self, IdleSleep, NodeHandle, NodeOptions};
use crate::proxy::{self, ProxyOptions};
use crate::storage::{Disk, DiskLock, LogOptions, StorageError};
use crate::topology::ShardsConfig;
use crate::topology::config::DEFAULT_USER;
use crate::topology::password::PasswordHash;

/// The file that a running process locks.
const LOCK_FILE: &str = "LOCK";
pub const CONFIG_FILE: &str = "shards.toml";
/// The data directory, unless `--data` names another.
pub const DATA_DEFAULT: &str = "./pontoon-data";
/// The range of ports for the nodes, below the system's ephemeral ports.
const PORTS: std::ops::Range<u16> = 17_000..32_000;

pub async fn run(args: &DevArgs, log: &Log) -> Result<()> {
    // Check for the most common failure, a port in use, before creating anything.
    args.clients.check_addresses()?;
    if args.disk.is_some_and(|disk| !(1..=disk).contains(&args.max_memory.unwrap_or(0))) {
        bail!("--disk needs a --max-memory that is above 0 and does not exceed it");
    }
    let (_lock, path, password) = open(args)?;
    let config = config_file::load(&path)?;
    if args.max_memory_policy.is_some_and(|policy| policy != config.memory.policy) {
        bail!(
            "{}: this cluster already exists, with the policy {}: change `policy` under `[memory]` and raise `version`",
            path.display(),
            config.memory.policy.name()
        );
    }
    if args.disk.is_some_and(|disk| disk != config.memory.disk_bytes) {
        bail!(
            "{}: this cluster already exists: set `limit` and `disk` under `[memory]` and raise `version`",
            path.display()
        );
    }
    let files = ClusterFiles { config: path.clone(), secret: args.secret.clone() };
    let file = config.clone().into();
    let keys = args.clients.keys.of_proxy(&files, &file);
    let keyring = keys.watch(&files, &file)?;
    let mut nodes = start_nodes(&config, &path, args, &keyring, log)?;
    init::bootstrap_if_new(&Operator { keyring: keyring.clone(), ..Operator::new("init") }, &config, log).await?;
    let proxy = start_proxy(&config, &path, args, &keyring, log)?;
    crate::cli::flags::beanstalk::drain_on_signal(&proxy)?;
    let catalog = super::edits::first_catalog(&proxy).await;
    let shards = catalog.as_ref().map_or_else(|| config.shard_count(), |catalog| catalog.open_shard_count());
    let client = first_client(&config, &path, proxy.address(), keys.tls.as_deref(), password.as_deref());
    announce(summary(&config, shards, &path, &proxy, args, &client)?);
    let ended = tokio::select! {
        ended = stop_or_end(&mut nodes) => ended,
        never = super::edits::report(&proxy, &path, catalog) => match never {},
    };
    tracing::info!("stopping: finishing open requests");
    proxy.drain().await;
    nodes.into_iter().for_each(NodeHandle::stop);
    ended
}

/// Waits for a stop signal, or for the last node to exit. If a node fails, the others keep serving what they can, and its error becomes the
/// command's result.
async fn stop_or_end(nodes: &mut [NodeHandle]) -> Result<()> {
    let mut ends: Vec<_> = nodes.iter_mut().map(|node| Box::pin(node.ended())).collect();
    let mut stop = Box::pin(signals::stop());
    let mut first_error = None;
    poll_fn(|context| {
        ends.retain_mut(|end| match end.as_mut().poll(context) {
            Poll::Pending => true,
            Poll::Ready(ended) => {
                first_error = first_error.take().or(ended.err());
                false
            }
        });
        match stop.as_mut().poll(context) {
            Poll::Pending if !ends.is_empty() => Poll::Pending,
            _ => Poll::Ready(first_error.take().map_or(Ok(()), |error| Err(error.into()))),
        }
    })
    .await
}

/// Locks the data directory, creating it if needed. Returns the lock, the path of its `shards.toml`, and the password of a new cluster
/// that other machines can reach.
fn open(args: &DevArgs) -> Result<(DiskLock, PathBuf, Option<String>)> {
    let (dir, disk) = (&args.data, Disk::system());
    let config = dir.join(CONFIG_FILE);
    let names = disk.list_dir(dir)?.unwrap_or_default();
    if !names.is_empty() && !names.iter().any(|n| n == LOCK_FILE) {
        bail!("{}: the directory has other files in it, and is left as it is; name another with --data", dir.display());
    }
    disk.create_dir(dir)?;
    let lock = disk.lock(&dir.join(LOCK_FILE)).map_err(|error| match error {
        StorageError::InUse { .. } => {
            anyhow!("{}: in use by another process; a second cluster needs its own --data", dir.display())
        }
        error => error.into(),
    })?;
    if names.iter().any(|n| n == CONFIG_FILE) {
        return Ok((lock, config, None));
    }
    let needs_password = Origin::of(args.clients.listen.ip()) == Origin::Remote && !args.clients.keys.open;
    let password = needs_password.then(|| Entropy::system().hex(PASSWORD_BITS));
    disk.replace(&config, new_config(args, password.as_deref())?.as_bytes())?;
    if needs_password {
        config_file::hide(&config)?;
    }
    Ok((lock, config, password))
}

/// Generates a `shards.toml` with nodes on free ports. The cluster places the shards.
fn new_config(args: &DevArgs, password: Option<&str>) -> Result<String> {
    let mut text = format!(
        "{DEV_FILE_MARK}, and watched: an edit takes effect when it is saved. Raise the version with every edit.\n\
         version = 1\n",
    );
    write!(
        text,
        "\n[placement]\nshards = {} # to reshard, change this number and raise the version\nreplicas = {}\n",
        args.shards, args.replicas
    )?;
    if args.max_memory_policy.is_some() || args.disk.is_some() {
        text.push_str("\n[memory]\n");
    }
    if let Some((limit, disk)) = args.max_memory.zip(args.disk) {
        writeln!(text, "limit = {limit}\ndisk = {disk}")?;
    }
    if let Some(policy) = args.max_memory_policy {
        writeln!(text, "policy = \"{}\"", policy.name())?;
    }
    let names: Vec<String> = (1..=args.replicas).map(|number| format!("n{number}")).collect();
    let ports = free_ports(names.len())?;
    for (name, port) in names.iter().zip(ports) {
        write!(text, "\n[[node]]\nname = \"{name}\"\naddr = \"127.0.0.1:{port}\"\n")?;
    }
    if let Some(password) = password {
        let hash = PasswordHash::of(password.as_bytes()).reveal();
        write!(text, "\n[[user]]\nname = \"default\"\nrules = \"on #{hash} ~* &* +@all\"\n")?;
    }
    Ok(text)
}

/// Finds free ports from a random offset, so that clusters created at different times are unlikely to collide later.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let start = (Entropy::system().next() % PORTS.len() as u64) as usize;
    let order = PORTS.cycle().skip(start).take(PORTS.len());
    let free = order.filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let found: Vec<u16> = free.take(count).collect();
    if found.len() < count {
        bail!("no {count} free ports between {} and {} for the nodes", PORTS.start, PORTS.end);
    }
    Ok(found)
}

fn start_nodes(
    config: &ShardsConfig,
    path: &Path,
    args: &DevArgs,
    keyring: &Keyring,
    log: &Log,
) -> Result<Vec<NodeHandle>> {
    let (mut nodes, idle_sleep) = (Vec::new(), IdleSleep::together());
    let cgroup = node::CgroupLimit::unless_disabled(args.max_memory, args.total_memory.bytes, config.nodes.len());
    let threads = args.threads.of_dev_node(Cpus::detect(args.total_memory.bytes), config.nodes.len());
    for record in &config.nodes {
        let options = NodeOptions {
            name: record.name.clone(),
            data: args.data.join(record.name.as_str()),
            listen: None,
            admin_listen: None,
            shows_key_names: false,
            disk_lost: false,
            autopilot_speed: 1,
            autopilot_work_floor: crate::cluster::scheduler::autopilot::WORK_FLOOR,
            keyring: keyring.clone(),
            config: config.clone(),
            config_path: Some(path.to_path_buf()),
            engine: EngineOptions {
                threads,
                memory_bytes_max: args.max_memory.unwrap_or(0),
                moves: args.moves.options(),
                ..EngineOptions::default()
            },
            cgroup: cgroup.clone(),
            lost_lines: log.lost(),
            log: LogOptions { recovery_threads: threads, ..LogOptions::default() },
            idle_sleep: idle_sleep.clone(),
        };
        nodes.push(node::start(options)?);
    }
    Ok(nodes)
}

fn start_proxy(
    config: &ShardsConfig,
    path: &Path,
    args: &DevArgs,
    keyring: &Keyring,
    log: &Log,
) -> Result<proxy::Proxy> {
    let mut options = ProxyOptions::new(path.to_path_buf(), config.clone(), args.clients.listen);
    options.process = "dev".to_owned();
    options.container = proxy::ContainerOptions { total_bytes: args.total_memory.bytes, has_nodes: true };
    options.workers = args
        .workers
        .map_or_else(|| share(Cpus::detect(args.total_memory.bytes).available, config.nodes.len() + 1), usize::from);
    args.clients.apply(&mut options)?;
    options.keyring = keyring.clone();
    options.lost_lines = log.lost();
    Ok(proxy::start(options)?)
}

/// The startup message for a new user.
fn summary(
    config: &ShardsConfig,
    shards: usize,
    path: &Path,
    proxy: &proxy::Proxy,
    args: &DevArgs,
    client: &str,
) -> Result<String> {
    let (mut text, address) = (String::new(), proxy.address());
    writeln!(
        text,
        "Pontoon is up: {shards} shards over {} nodes, kept in {}",
        config.nodes.len(),
        args.data.display()
    )?;
    for record in &config.nodes {
        writeln!(text, "  node {}   {}", record.name, record.addr)?;
    }
    writeln!(text, "  redis     {address}")?;
    if let Some(address) = proxy.memcached_address() {
        writeln!(text, "  memcached {address}")?;
    }
    if let Some(address) = proxy.beanstalk_address() {
        writeln!(text, "  beanstalk {address}")?;
    }
    for (name, address) in proxy.role_addresses() {
        writeln!(text, "  {name:<9} {address}")?;
    }
    for socket in args.clients.unix_sockets() {
        writeln!(text, "  socket    {}", socket.path.display())?;
    }
    writeln!(text, "  config    {} (edit it: it is watched)", path.display())?;
    text.push_str(client);
    let flag =
        if args.data == Path::new(DATA_DEFAULT) { String::new() } else { format!(" --config {}", path.display()) };
    writeln!(text, "      pontoon status{flag}")?;
    writeln!(text, "      pontoon dashboard{flag}   (prints a link to open in your browser)")?;
    Ok(text)
}

/// The lines that tell a new user how to log in, and a first command.
fn first_client(
    config: &ShardsConfig,
    path: &Path,
    address: SocketAddr,
    tls: Option<&Path>,
    password: Option<&str>,
) -> String {
    let trust = tls.map_or_else(String::new, |dir| {
        let trusted = Some(dir.join("ca.crt")).filter(|path| path.exists()).unwrap_or_else(|| dir.join("tls.crt"));
        format!(" --tls --cacert {}", trusted.display())
    });
    let port = address.port();
    if let Some(password) = password {
        let host = if address.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, port).into() } else { address };
        let url = format!("{}://default:{password}@{host}", if tls.is_some() { "rediss" } else { "redis" });
        return format!(
            "  url       {url}\nOther machines can reach this cluster, so it has a password, which is shown only this once.\n\
             Try:  redis-cli{trust} -u {url} set hello world\n"
        );
    }
    if config.users.get(DEFAULT_USER).is_some_and(|user| user.rules.is_on && !user.rules.passwords.is_empty()) {
        return format!(
            "Clients need a password. If you have lost it, `pontoon user rotate default --config {}` adds another.\n\
             Try:  redis-cli{trust} -p {port} --askpass set hello world\n",
            path.display()
        );
    }
    format!("Try:  redis-cli{trust} -p {port} set hello world\n")
}
