//! Node startup and shutdown.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, mpsc as std_mpsc};
use std::thread;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::cgroup_limit::{CgroupLimit, THREAD_PREFIX};
use super::{Server, watchdog};
use crate::cluster::admin::{self, LostLines};
use crate::cluster::client::old_releases;
use crate::cluster::client::operator::{Operator, Target};
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::proposal::Reload;
use crate::cluster::security::provide_secret;
use crate::net::cgroup::machine_memory_bytes;
use crate::net::listen::listen_single;
use crate::net::tls::{Keyring, TlsCredentials};
use crate::net::{Allocator, Clock, Entropy, Origin, descriptors, spawn_local};
use crate::node::TICK;
use crate::node::memory::process::RunningNode;
use crate::node::options::EngineOptions;
use crate::node::shell::control::ControlPlane;
use crate::node::shell::data_dir::{NodeData, NodeDataError};
use crate::node::shell::own_port::OwnPort;
use crate::node::shell::runtime::idle_sleep::IdleSleep;
use crate::node::shell::runtime::log_thread::LogWriter;
use crate::node::shell::runtime::threads::{self, Runtimes, Threads};
use crate::node::shell::runtime::{Node, NodeParts, SharedNode};
use crate::node::shell::telemetry::Telemetry;
use crate::node::shell::telemetry::metrics::{Audience, NodeMetrics};
use crate::node::supervisor::Supervisor;
use crate::node::workers::{Engines, Worker};
use crate::protocol::reports::memory::{MemoryPlan, OwnLimits};
use crate::storage::{DataDir, Disk, LogOptions, SegmentLog, StorageError};
use crate::topology::{Catalog, HostPort, Level, NodeName, ShardsConfig};

/// The number of retries for a locked data directory, and the pause between them.
const IN_USE_TRIES_MAX: u32 = 20;
const IN_USE_PAUSE: Duration = Duration::from_millis(100);

/// How long a graceful shutdown waits for leadership transfers.
const HAND_OVER_MAX: Duration = Duration::from_secs(5);

/// Longer than any lease.
const LEASES_OVER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Its name in `shards.toml`.
    pub name: NodeName,
    pub data: PathBuf,
    /// The listen address, if it differs from the one in `shards.toml`.
    pub listen: Option<SocketAddr>,
    pub admin_listen: Option<SocketAddr>,
    /// Whether the metrics name keys even to those who could not read them.
    pub shows_key_names: bool,
    /// Whether to give up shards whose only data was on a lost disk.
    pub disk_lost: bool,
    /// How many times as fast as real time the planner's clock runs. Only tests raise it above 1.
    pub autopilot_speed: u32,
    /// The least work per second that counts as a shard's share. Only tests lower it.
    pub autopilot_work_floor: u32,
    /// `shards.toml` as it was read.
    pub config: ShardsConfig,
    /// The path of `shards.toml`, which is watched for changes. `None` disables watching.
    pub config_path: Option<PathBuf>,
    /// When snapshots are taken, and how much of the log stays in memory.
    pub engine: EngineOptions,
    /// Measures the node's container. `None` if the operator has turned that off.
    pub cgroup: Option<CgroupLimit>,
    /// The log's layout on disk. Its salt is regenerated at every start.
    pub log: LogOptions,
    /// Counts the log lines that the process could not write.
    pub lost_lines: LostLines,
    /// Whether it sleeps while all nodes of its process are idle.
    pub idle_sleep: IdleSleep,
    /// Its secrets and its certificate.
    pub keyring: Keyring,
}

#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("{0}{advice}", advice = .0.advice())]
    NodeData(NodeDataError),
    /// The name is not in the file.
    #[error("`{0}` is not a node of shards.toml")]
    UnknownName(NodeName),
    /// The listen address cannot be bound.
    #[error("node `{name}` cannot listen on {addr}: {error}")]
    Listen { name: NodeName, addr: String, error: std::io::Error },
    /// The node lacks credentials that `[access]` requires.
    #[error("{0}")]
    Access(String),
    /// Another node runs a release from which there is no rolling upgrade.
    #[error("nothing was changed: {0}")]
    OldRelease(String),
    /// The node stopped itself to preserve its guarantees.
    #[error("{0}")]
    Stopped(String),
}

impl From<NodeDataError> for NodeError {
    // Not derived with `#[from]`, which would make it the error's source and print it twice.
    fn from(error: NodeDataError) -> Self {
        Self::NodeData(error)
    }
}

pub struct NodeHandle {
    pub name: NodeName,
    pub address: SocketAddr,
    pub admin_address: Option<SocketAddr>,
    pub metrics: Arc<NodeMetrics>,
    stop: Option<oneshot::Sender<()>>,
    ended: Option<oneshot::Receiver<Result<(), NodeError>>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl NodeHandle {
    /// Waits until the node stops by itself, which happens only to preserve a guarantee, or after its removal from the cluster.
    pub async fn ended(&mut self) -> Result<(), NodeError> {
        match self.ended.as_mut() {
            Some(ended) => {
                ended.await.unwrap_or_else(|_| Err(NodeError::Stopped(format!("node `{}` panicked", self.name))))
            }
            None => Ok(()),
        }
    }

    /// Shuts down gracefully: transfers all leaderships, waiting at most `HAND_OVER_MAX`, and then stops.
    pub async fn hand_over_and_stop(mut self) {
        if let Some(stop) = self.stop.take() {
            // It may have ended by itself.
            let _ = stop.send(());
        }
        let _ = self.ended().await;
    }

    /// Stops the node immediately. Everything that it has acknowledged is on disk.
    pub fn stop(mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // A panic on the node's main thread has already been reported.
            let _ = thread.join();
        }
    }
}

/// A node's listen address, its metrics address, and its metrics.
type Opened = (SocketAddr, Option<SocketAddr>, Arc<NodeMetrics>);

/// Starts a node on its own thread. When this returns, the node has recovered its data and is listening.
///
/// # Errors
/// The data directory or the address cannot be used.
pub fn start(options: NodeOptions) -> Result<NodeHandle, NodeError> {
    let (ready_sender, ready) = std_mpsc::channel();
    let (stop_sender, stop) = oneshot::channel();
    let (ended_sender, ended) = oneshot::channel();
    let name = options.name.clone();
    descriptors::raise_limit();
    Allocator::purge_in_background();
    Disk::limit_tmpfs(crate::net::kernel_memory::tmpfs_room_bytes);
    let work = move || {
        let _running = RunningNode::count();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("the operating system gives an epoll descriptor");
        let local = LocalSet::new();
        // Dropped first, so that the log is closed before the data directory is unlocked.
        let (_runtimes, threads) =
            Runtimes::new(&options.name, options.engine.threads).expect("the operating system starts threads");
        let result = local.block_on(&runtime, run(options, threads, &ready_sender, stop));
        // The receiver may have been dropped.
        let _ = ended_sender.send(result);
    };
    let thread = thread::Builder::new().name(format!("{THREAD_PREFIX}{name}")).spawn(work);
    let thread = thread.expect("the operating system starts a thread");
    match ready.recv() {
        Ok(Ok((address, admin_address, metrics))) => {
            let (stop, ended, thread) = (Some(stop_sender), Some(ended), Some(thread));
            Ok(NodeHandle { name, address, admin_address, metrics, stop, ended, thread })
        }
        Ok(Err(error)) => Err(error),
        Err(_) => Err(NodeError::Stopped(format!("node `{name}` exited during startup"))),
    }
}

async fn run(
    options: NodeOptions,
    threads: Threads,
    ready: &std_mpsc::Sender<Result<Opened, NodeError>>,
    stop: oneshot::Receiver<()>,
) -> Result<(), NodeError> {
    let (server, listener, admin) = match open(&options, threads).await {
        Ok(opened) => opened,
        Err(error) => {
            drop(ready.send(Err(error)));
            return Ok(());
        }
    };
    let shared = Rc::clone(&server.node);
    let signals = shared.borrow().signals();
    let _watchdog = watchdog::start(&shared.borrow());
    let address = listener.local_addr().unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0)));
    if Origin::of(address.ip()) == Origin::Remote {
        warn_about_links(address, &options.keyring.load());
    }
    if let Some(cgroup) = options.cgroup {
        spawn_local(cgroup.follow(&shared));
    }
    spawn_local(Rc::clone(&server).run_turns());
    let admin_address = admin.as_ref().and_then(|a| a.local_addr().ok());
    if let Some(admin) = admin {
        let metrics = Arc::clone(server.telemetry.metrics());
        tokio::spawn(admin::serve(admin, metrics));
    }
    spawn_local(Rc::clone(&server).accept(listener));
    spawn_local(forget_leases(Rc::clone(&shared)));
    server.control.start(options.autopilot_speed, options.autopilot_work_floor);
    if let Some(path) = options.config_path {
        let (name, node) = (format!("node {}", options.name), Rc::clone(&shared));
        let catalog = move || node.borrow().supervisor().catalog().cloned();
        let baseline = Baseline::of(&path).or_in(&options.data);
        match Reload::start(&path, options.config, baseline, &name, catalog) {
            Ok(reload) => {
                shared.borrow_mut().watch_file(reload.file(), reload.trouble());
                drop(spawn_local(reload.with_keyring(options.keyring).run()));
            }
            Err(error) => tracing::error!(file = %path.display(), "the file cannot be watched: {error}"),
        }
    }
    drop(ready.send(Ok((address, admin_address, Arc::clone(server.telemetry.metrics())))));
    tokio::select! {
        stopped = stop => {
            // If the handle was only dropped, stop without transferring leadership.
            if stopped.is_ok() {
                hand_over(&shared).await;
            }
            Ok(())
        }
        () = signals.ended.notified() => {
            shared.borrow().failure().map_or(Ok(()), |reason| Err(NodeError::Stopped(reason.to_owned())))
        }
    }
}

/// Transfers this node's leaderships, so that no shard waits for an election after it stops.
async fn hand_over(shared: &SharedNode) {
    shared.borrow_mut().supervisor_mut().stop_leading();
    shared.borrow().engines().note_activity();
    let mut ticks = tokio::time::interval(TICK);
    let handed_over = async {
        while !shared.borrow().supervisor().may_stop() {
            ticks.tick().await;
        }
    };
    if tokio::time::timeout(HAND_OVER_MAX, handed_over).await.is_err() {
        tracing::warn!("shutting down while still a leader: no replica took over within {} s", HAND_OVER_MAX.as_secs());
    }
}

async fn open(
    options: &NodeOptions,
    threads: Threads,
) -> Result<(Rc<Server>, TcpListener, Option<TcpListener>), NodeError> {
    let name = &options.name;
    let addr = address_of(name, &options.config, &options.data).ok_or_else(|| NodeError::UnknownName(name.clone()))?;
    check_releases(options).await.map_err(NodeError::OldRelease)?;
    let (clock, entropy) = (Clock::system(), Entropy::system());
    let set_bytes = options.engine.memory_bytes_max;
    let own_limits = options.cgroup.clone().map_or(OwnLimits::new(set_bytes, None), |it| it.limits_at_start(set_bytes));
    let loaded_bytes_max = loaded_log_bytes(options, own_limits);
    let log_options =
        LogOptions { loaded_bytes_max, segment_bytes: segment_bytes(options, own_limits), ..options.log.clone() };
    let (mut data, mut log) = open_data(options, &log_options, &entropy).await?;
    let mut catalog = data.catalog()?;
    if catalog.take_if(|catalog| data.is_added_again(catalog, &options.config)).is_some() {
        tracing::warn!(
            "this node was removed and is added again: it starts empty, and its old files move to a folder `removed-...`"
        );
        drop(log);
        data.give_up()?;
        (data, log) = open_data(options, &log_options, &entropy).await?;
    }
    data.limit_memory(own_limits);
    if data.is_in_memory() {
        tracing::warn!(
            "{} is a tmpfs: its files take memory, and are lost when the machine restarts; put --data on a disk",
            options.data.display()
        );
    }
    check_access(options, catalog.as_ref()).await?;
    let (listener, listens) = match options.listen {
        Some(addr) => (listen(name, &addr.to_string()).await?, None),
        None => listen_at_addr(options, &addr.to_string(), catalog.as_ref()).await.map(|(l, a)| (l, Some(a)))?,
    };
    let admin = match options.admin_listen {
        Some(address) => Some(listen(name, &address.to_string()).await?),
        None => None,
    };
    if options.engine.reads.lease {
        data.keep_leases()?;
    }
    if let Some(catalog) = catalog.as_ref() {
        data.check_not_retired(catalog)?;
    }
    let replicas = data.restore_all(catalog.as_ref(), options.engine.threads)?;
    let leftovers = catalog.as_ref().map_or_else(|| Ok(Vec::new()), |catalog| data.leftovers(catalog))?;
    let data_engines = Engines::count_for(options.engine.threads);
    let (mut supervisor, workers) = Supervisor::new(name.clone(), options.engine, data_engines, entropy.next());
    supervisor.adopt_level(data.level());
    catalog.into_iter().for_each(|catalog| supervisor.adopt_catalog(Arc::new(catalog)));
    replicas.into_iter().for_each(|replica| supervisor.add_replica(replica));
    let is_public = listener.local_addr().is_ok_and(|address| !address.ip().is_loopback());
    let audience = Audience {
        is_node_exposed: is_public,
        scrapers: options.admin_listen.map_or(Origin::Local, |address| Origin::of(address.ip())),
        may_see_key_names: options.shows_key_names,
    };
    let metrics = Arc::new(NodeMetrics::new(options.lost_lines.clone(), options.keyring.clone(), audience));
    let log =
        LogWriter::start(name.as_str(), log, clock.clone(), Arc::clone(&metrics.sync_times), supervisor.resources());
    let orphan_results = data.orphan_results()?;
    let node = Rc::new(RefCell::new(Node::new(NodeParts {
        name: name.clone(),
        supervisor,
        threads,
        data,
        clock,
        listens,
        config: options.config.clone(),
        keyring: options.keyring.clone(),
        idle_sleep: options.idle_sleep.clone(),
    })));
    let own_port = Rc::new(OwnPort::new(&node, options.engine.memory_bytes_max, options.config_path.as_deref()));
    let telemetry = Rc::new(Telemetry::new(&node, &own_port, metrics, is_public));
    let control = ControlPlane::new(&node, &telemetry, orphan_results, options.disk_lost);
    control.destroy_leftovers(&leftovers);
    start_tasks(&node, workers, log);
    Ok((Rc::new(Server { node, control, telemetry, own_port }), listener, admin))
}

/// The log keeps several segments. In a tmpfs they take memory, so they must be small compared with the container.
fn segment_bytes(options: &NodeOptions, own_limits: OwnLimits) -> u64 {
    const CONTAINER_ONE_IN: u64 = 64;
    let container = own_limits.cgroup.filter(|_| Disk::system().is_in_memory(&options.data));
    let fitting_bytes =
        container.map_or(u64::MAX, |share| (share.bytes() / CONTAINER_ONE_IN).next_multiple_of(1 << 20));
    options.log.segment_bytes.min(fitting_bytes.max(1 << 20))
}

/// How much of its log a starting node may hold in memory. The catalog is not read yet, so the file's limit stands in for the cluster's.
fn loaded_log_bytes(options: &NodeOptions, own_limits: OwnLimits) -> u64 {
    const MACHINE_ONE_IN: u64 = 32;
    let planned = own_limits.plan(options.config.memory.limit_bytes).map(MemoryPlan::loaded_log_bytes);
    let of_machine = Some(machine_memory_bytes() / MACHINE_ONE_IN).filter(|bytes| *bytes > 0);
    planned.or(of_machine).unwrap_or(u64::MAX)
}

/// A node's address. One that was removed from the file may still have replicas, so it can restart while its own catalog has it.
pub fn address_of(name: &NodeName, config: &ShardsConfig, data: &Path) -> Option<HostPort> {
    config.node(name).map(|node| node.addr.clone()).or_else(|| NodeData::stored_address(data, name))
}

/// Runs before the data directory is opened, which raises its feature level and so locks earlier releases out of it.
async fn check_releases(options: &NodeOptions) -> Result<(), String> {
    let NodeOptions { name, config, data, keyring, .. } = options;
    let operator = Operator { keyring: keyring.clone(), ..Operator::new(name.as_str()) };
    match NodeData::stored_catalog(data) {
        None => old_releases::check_cluster(&operator, config).await,
        Some(catalog) if DataDir::stored_level(&Disk::system(), data).is_some_and(|level| level < Level::OLDEST) => {
            let mut others = Target::of_both(&catalog, config);
            others.retain(|target| target.node != *name);
            old_releases::check_for_old_data(&operator, others, catalog.level).await
        }
        Some(_) => Ok(()),
    }
}

/// Enforces the cluster's last known access policy from the first connection on.
async fn check_access(options: &NodeOptions, catalog: Option<&Catalog>) -> Result<(), NodeError> {
    let NodeOptions { keyring, config, name, .. } = options;
    let lack = |links| keyring.load().report().lack_for_links(links, "this node");
    let is_file_newer = catalog.is_some_and(|old| old.version < config.version);
    match catalog {
        // The secret may have been turned off while the node was down, and only its file records that.
        Some(old) if is_file_newer && lack(old.access.links).is_some() => keyring.follow_with(old, config.access),
        Some(catalog) => keyring.follow(catalog),
        None => {}
    }
    if let Some(lack) = lack(keyring.load().access.links) {
        return Err(NodeError::Access(lack));
    }
    let is_cut_off = || keyring.load().keys.is_empty() && !keyring.load().admits_plain(Origin::Local);
    if is_cut_off() && (!is_file_newer || config.users.has_password()) {
        let operator = Operator { keyring: keyring.clone(), ..Operator::new(name.as_str()) };
        if let Some(secret) = provide_secret(&operator, config).await.map_err(NodeError::Access)? {
            tracing::warn!("created {}, because a user has a password and no node had a secret", secret.path.display());
        }
        if is_cut_off() {
            let lack = "a user has a password, so links need the cluster's secret, and this node has none: put \
                        shards.secret beside its shards.toml, or name it with --secret";
            return Err(NodeError::Access(lack.to_owned()));
        }
    }
    Ok(())
}

/// For a node that other machines can reach.
fn warn_about_links(address: SocketAddr, credentials: &TlsCredentials) {
    if credentials.admits_plain(Origin::Remote) {
        tracing::warn!(%address, "open: anyone who can reach this node is trusted as a proxy");
    } else if credentials.keys.is_empty() {
        tracing::warn!(
            %address,
            "links from other machines are refused until this node has a secret: run `pontoon secret`, and copy shards.secret \
             beside shards.toml on every machine"
        );
    }
}

async fn listen(name: &NodeName, addr: &str) -> Result<TcpListener, NodeError> {
    let listen = |error| NodeError::Listen { name: name.clone(), addr: addr.to_owned(), error };
    match addr.parse() {
        Ok(address) => listen_single(address).and_then(TcpListener::from_std).map_err(listen),
        Err(_) => TcpListener::bind(addr).await.map_err(listen),
    }
}

/// Listens at the address in the local file, or at the accepted address if the catalog is newer than the file.
async fn listen_at_addr(
    options: &NodeOptions,
    filed: &str,
    catalog: Option<&Catalog>,
) -> Result<(TcpListener, String), NodeError> {
    let newer = catalog.filter(|catalog| catalog.version > options.config.version);
    if let Some(addr) = newer.and_then(|catalog| catalog.addr(&options.name)).filter(|addr| *addr != filed) {
        match listen(&options.name, addr).await {
            Ok(listener) => {
                tracing::warn!(
                    addr,
                    filed,
                    "the file is older than the accepted version, and has a different address for this node"
                );
                return Ok((listener, addr.to_owned()));
            }
            Err(error) => tracing::warn!("the file is older than the accepted version, but {error}"),
        }
    }
    Ok((listen(&options.name, filed).await?, filed.to_owned()))
}

/// Opens the data directory, with retries because a process that was just killed may still hold its lock.
async fn open_data(
    options: &NodeOptions,
    log: &LogOptions,
    entropy: &Entropy,
) -> Result<(NodeData, SegmentLog), NodeDataError> {
    let mut tries_left = IN_USE_TRIES_MAX;
    loop {
        match NodeData::open_with(&Disk::system(), &options.data, &options.name, entropy, log.clone()) {
            Err(NodeDataError::Storage(StorageError::InUse { .. })) if tries_left > 0 => tries_left -= 1,
            other => return other,
        }
        tokio::time::sleep(IN_USE_PAUSE).await;
    }
}

/// If leases were enabled before this start and are now disabled, waits for them to expire and then records that on disk.
async fn forget_leases(shared: SharedNode) {
    if !shared.borrow().data().kept_leases_once() {
        return;
    }
    tokio::time::sleep(LEASES_OVER).await;
    if let Err(error) = shared.borrow().data().forget_leases() {
        tracing::warn!("the next start will wait needlessly for leases to expire: {error}");
    }
}

/// Starts the engines, which replay their logs in parallel, and the log. The node stops if any of them ends.
fn start_tasks(shared: &SharedNode, workers: Vec<Worker>, log: LogWriter) {
    let node = shared.borrow();
    let (threads, engines) = (node.threads(), node.engines());
    let run =
        |worker| threads.spawn(threads::run_engine(worker, engines.clone(), threads.clone(), node.clock().clone()));
    let others = [
        threads.spawn(threads::run_log(log, engines.clone(), threads.yields())),
        threads.spawn(threads::run_probe(engines.clone(), threads.yields())),
    ];
    for task in workers.into_iter().map(run).chain(others) {
        let shared = Rc::clone(shared);
        spawn_local(async move {
            let reason = task.await.unwrap_or_else(|error| format!("an engine or the log has exited: {error}"));
            shared.borrow_mut().fail(reason);
        });
    }
}
