//! Starts and stops a proxy: its listeners, its workers, and the background thread that watches the file and serves metrics.

use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client_limit::clients_max;
use super::cluster_choice::ClusterChoice;
use super::container::{ContainerOptions, ProxyContainer};
use super::links::{BackendLinks, Upstreams};
use super::load_reports;
use super::metrics::ProxyMetrics;
use super::worker::{self, Listener, Mail, MailSender, WorkerOptions, mailbox};
use crate::cluster::admin::{self, LostLines};
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::follow::Follow;
use crate::cluster::reload::proposal::{FileProblem, Reload, watch_reach};
use crate::cluster::security::ServerCertificates;
use crate::net::listen::{listen, listen_single, listen_unix};
use crate::net::scheduling::Cpus;
use crate::net::tls::{Keyring, TlsCredentials};
use crate::net::{Clock, Entropy, Origin, descriptors};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::roster::{ProxyEndpoint, SENTINEL_PORT};
use crate::protocol::outage::OutageErrors;
use crate::protocol::prose::os_reason;
use crate::protocol::resp::request::Limits;
use crate::proxy::clients::{ClientProtocol, PortRole};
use crate::proxy::process::{
    AccessControl, BeanstalkPort, ClusterClients, ClusterPresence, HealthTimes, LoadMeter, OrderLimit, Parameters,
    Preset, Process, RedisShardOptions, SentinelMaster, ServerState, ServerStats, Settings, Shared, WorkerLimits,
    WorkerStats, client_id_base,
};
use crate::proxy::{forward as raft, redis};
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, HostPort, Level, SessionId, ShardsFile};

/// How long a graceful shutdown waits for outstanding requests.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(5);
/// How often a shutdown checks whether the workers have stopped.
const DRAIN_LOOK: Duration = Duration::from_millis(5);

/// A proxy's ports besides its data port.
#[derive(Clone, Debug, Default)]
pub struct OtherPorts {
    pub memcached: Option<MemcachedOptions>,
    pub beanstalk: Option<BeanstalkOptions>,
    pub sentinel: Option<SocketAddr>,
    pub replica: Option<SocketAddr>,
}

#[derive(Clone, Debug)]
pub struct BeanstalkOptions {
    /// The listen address. Port 0 picks a free port.
    pub listen: Option<SocketAddr>,
    /// The name of the space that holds the tubes.
    pub space: String,
    pub job_bytes_max: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct MemcachedOptions {
    /// The listen address. Port 0 picks a free port.
    pub listen: Option<SocketAddr>,
    pub may_flush: bool,
    pub data_bytes_max: usize,
}

/// A Unix socket for the clients of one protocol.
#[derive(Clone, Debug)]
pub struct UnixSocket {
    pub protocol: ClientProtocol,
    pub path: PathBuf,
    /// Its permission bits.
    pub mode: u32,
    /// The flag that errors name.
    pub flag: &'static str,
}

#[derive(Clone, Debug)]
pub struct ProxyOptions {
    /// A label for the nodes' logs.
    pub name: String,
    /// The path of `shards.toml`.
    pub config: PathBuf,
    /// The file's contents, or the configuration to use instead.
    pub file: ShardsFile,
    /// Where the last accepted file of Redis shards is stored.
    pub accepted: AcceptedFile,
    /// The listen address for clients. Port 0 picks a free port.
    pub listen: SocketAddr,
    pub ports: OtherPorts,
    pub unix_sockets: Vec<UnixSocket>,
    /// The master names that Sentinel clients find in a list.
    pub sentinel_names: Vec<String>,
    pub sentinel_master: SentinelMaster,
    /// The initial values of `CONFIG` parameters.
    pub parameters: Vec<Preset>,
    /// The address announced to Redis Cluster clients, if it is not the listen address.
    pub announce: Option<HostPort>,
    /// The proxies to advertise to Redis Cluster clients. `None` unless a flag selects them.
    pub cluster_clients: Option<ClusterClients>,
    pub redis_shards: RedisShardOptions,
    /// Whether `CLIENT LIST`, `KILL` and `PAUSE` cover all proxies.
    pub lists_cluster: bool,
    /// Where metrics are served.
    pub admin_listen: Option<SocketAddr>,
    /// The number of worker threads, at least one.
    pub workers: usize,
    /// The default read level of a connection.
    pub reads: ReadLevel,
    pub order: Option<OrderLimit>,
    pub outage_errors: OutageErrors,
    /// Reads prefer replicas in this zone.
    pub zone: Option<String>,
    /// The process type that `INFO` reports: `proxy` or `dev`.
    pub process: String,
    pub limits: WorkerLimits,
    pub container: ContainerOptions,
    /// The timeouts for detecting node failures.
    pub health: HealthTimes,
    /// How many lines the process could not write to its log.
    pub lost_lines: LostLines,
    /// Its secrets, its certificate, and its initial access policy.
    pub keyring: Keyring,
    pub clock: Clock,
    /// The source of random seeds.
    pub entropy: Entropy,
}

impl ProxyOptions {
    /// The default options for a file: one worker per usable CPU, and `strong` reads.
    pub fn new(config: PathBuf, file: impl Into<ShardsFile>, listen: SocketAddr) -> Self {
        Self {
            name: "proxy".to_owned(),
            accepted: AcceptedFile::beside(&config),
            config,
            file: file.into(),
            listen,
            ports: OtherPorts::default(),
            unix_sockets: Vec::new(),
            sentinel_names: Vec::new(),
            sentinel_master: SentinelMaster::default(),
            parameters: Vec::new(),
            announce: None,
            cluster_clients: None,
            redis_shards: RedisShardOptions::default(),
            lists_cluster: true,
            admin_listen: None,
            workers: Cpus::detect(None).available,
            reads: ReadLevel::default(),
            order: None,
            outage_errors: OutageErrors::default(),
            zone: None,
            process: "proxy".to_owned(),
            limits: WorkerLimits::default(),
            container: ContainerOptions::default(),
            health: HealthTimes::default(),
            lost_lines: LostLines::default(),
            keyring: Keyring::default(),
            clock: Clock::system(),
            entropy: Entropy::system(),
        }
    }

    /// The first port that serves data, and that other machines can reach.
    fn exposed_address(&self) -> Option<SocketAddr> {
        let OtherPorts { memcached, beanstalk, replica, sentinel: _ } = &self.ports;
        let all = [
            Some(self.listen),
            memcached.and_then(|it| it.listen),
            beanstalk.as_ref().and_then(|it| it.listen),
            *replica,
        ];
        all.into_iter().flatten().find(|address| Origin::of(address.ip()) == Origin::Remote)
    }

    /// Redis servers have no feature level that could hold the rules back, so an upgraded proxy must not begin to deny its clients.
    fn check_exposure(&self) -> Result<(), ProxyError> {
        let is_unguarded = matches!(self.file, ShardsFile::Groups(_)) && !self.file.demands_login();
        match self.exposed_address() {
            Some(address) if is_unguarded && !self.keyring.load().is_open => Err(ProxyError::Exposed(address)),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("cannot listen on {address}: {reason}; choose another address with {flag}")]
    Listen { flag: &'static str, address: SocketAddr, reason: String },
    #[error("cannot listen on {}: {reason}; choose another path with {flag}", path.display())]
    ListenUnix { flag: &'static str, path: PathBuf, reason: String },
    #[error("--parameter {0}")]
    Parameter(String),
    #[error("cannot watch {file}: {reason}")]
    Watch { file: String, reason: String },
    /// The proxy lacks the credentials that `[access]` or a shard's `tls` requires.
    #[error("{0}")]
    Access(String),
    #[error(
        "other machines can reach {0}, and clients need no password: set one with `pontoon user set default`, or listen on \
         127.0.0.1. If only trusted machines can reach the port, you can pass --open instead"
    )]
    Exposed(SocketAddr),
    /// The memcached port is enabled, but the shards are Redis servers.
    #[error("--memcached-listen needs Pontoon's own shards: Redis servers keep neither flags nor tokens for cas")]
    MemcachedOverRedis,
    /// The beanstalkd port is enabled, but the shards are Redis servers.
    #[error("--beanstalk-listen needs Pontoon's own shards: Redis servers have no queues")]
    BeanstalkOverRedis,
    /// A thread or signal handler cannot be created.
    #[error("the operating system refuses: {0}")]
    System(#[from] std::io::Error),
}

/// A running proxy. Dropping it stops the file watcher and the metrics. Its workers keep running until the process exits, unless
/// [`Proxy::drain`] stops them.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    memcached_address: Option<SocketAddr>,
    beanstalk_address: Option<SocketAddr>,
    sentinel_address: Option<SocketAddr>,
    replica_address: Option<SocketAddr>,
    has_beanstalk: bool,
    admin_address: Option<SocketAddr>,
    process: Arc<Process>,
    catalog: Arc<ArcSwapOption<Catalog>>,
    mail: Vec<MailSender>,
    workers: Vec<JoinHandle<()>>,
    /// Stops the background thread when dropped.
    _supervised: DropGuard,
}

impl Proxy {
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    pub const fn memcached_address(&self) -> Option<SocketAddr> {
        self.memcached_address
    }

    pub const fn beanstalk_address(&self) -> Option<SocketAddr> {
        self.beanstalk_address
    }

    /// The addresses of its Sentinel port and its replica port, each with its name.
    pub fn role_addresses(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let ports = [("sentinel", self.sentinel_address), ("replica", self.replica_address)];
        ports.into_iter().filter_map(|(name, address)| Some((name, address?)))
    }

    /// Returns a function that stops the proxy from accepting new beanstalkd jobs, if it accepts any.
    pub fn job_drain(&self) -> Option<impl FnOnce() + use<>> {
        let process = Arc::clone(&self.process);
        self.has_beanstalk.then_some(move || process.beanstalk.drain())
    }

    /// Where metrics are served.
    pub const fn admin_address(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    /// Whether every shard has a leader that can be reached.
    pub fn is_ready(&self) -> bool {
        self.process.is_ready()
    }

    pub fn catalog(&self) -> Option<Arc<Catalog>> {
        self.catalog.load_full()
    }

    /// Why its file is not the accepted one, if it is not.
    pub fn file_problem(&self) -> Option<FileProblem> {
        self.process.file_problem()
    }

    /// Waits until the cluster requires credentials that this proxy lacks. It cannot serve any client then.
    pub async fn shut_out(&self) -> ProxyError {
        self.process.keyring.until(lack).await
    }

    /// Waits until the proxy finds that its cluster was reverted, or is the wrong one. Returns the reason to exit with.
    pub async fn must_exit(&self) -> &str {
        self.process.exit.wait().await
    }

    /// Fails the readiness check, so that load balancers stop sending new clients. The proxy keeps serving.
    pub fn announce_end(&self) {
        self.process.is_ending.store(true, Ordering::Relaxed);
    }

    /// Shuts down gracefully: stops accepting, answers outstanding requests, and closes. Takes at most 5 s. Returns whether all were
    /// answered.
    pub async fn drain(self) -> bool {
        self.tell_all(|| Mail::Drain);
        let began = self.process.clock().now();
        while self.workers.iter().any(|w| !w.is_finished()) {
            if self.process.clock().now().since(began) >= DRAIN_MAX {
                tracing::warn!("clients were disconnected before their requests were answered");
                self.tell_all(|| Mail::Stop);
                return false;
            }
            tokio::time::sleep(DRAIN_LOOK).await;
        }
        true
    }

    fn tell_all(&self, letter: impl Fn() -> Mail) {
        // A worker that has already stopped can be ignored.
        for mail in &self.mail {
            mail.send(letter());
        }
    }
}

/// Starts a proxy on its own threads, and returns once it is listening.
pub fn start(options: ProxyOptions) -> Result<Proxy, ProxyError> {
    if let Some(lack) = lack(&options.keyring.load()) {
        return Err(lack);
    }
    options.check_exposure()?;
    descriptors::raise_limit();
    let container = ProxyContainer::find(options.container);
    let Listening { address, memcached_address, beanstalk_address, sentinel_address, replica_address, listeners } =
        Listening::open(&options)?;
    let admin = options.admin_listen.map(listen_for_admin).transpose()?;
    let admin_address = admin.as_ref().and_then(|l| l.local_addr().ok());
    let count = listeners.len();
    let clients_max = clients_max(&options, container, listeners[0].len());
    let stats: Vec<_> = (0..count).map(|_| Arc::new(WorkerStats::default())).collect();
    let mut process = Process::new(stats.clone(), server_stats(&options, address, clients_max), options.clock.clone());
    process.client_id_base = client_id_base(options.entropy.next(), count);
    if let Some(container) = container {
        process.client_memory = Arc::new(container.client_memory());
    }
    process.lost_lines = options.lost_lines.clone();
    process.keyring = options.keyring.clone();
    let others = [
        ("memcached", memcached_address),
        ("beanstalkd", beanstalk_address),
        (SENTINEL_PORT, sentinel_address),
        ("replica", replica_address),
    ];
    process.other_ports = others.into_iter().filter_map(|(name, at)| Some((name.to_owned(), at?.port()))).collect_map();
    process.access = AccessControl::awaiting(options.file.users(), options.exposed_address().is_some());
    process.access.is_open = options.keyring.load().is_open;
    if let Some(MemcachedOptions { may_flush, data_bytes_max, .. }) = options.ports.memcached {
        (process.memcached.may_flush, process.memcached.data_bytes_max) = (may_flush, data_bytes_max);
    }
    if let Some(BeanstalkOptions { space, job_bytes_max, .. }) = &options.ports.beanstalk {
        process.beanstalk = BeanstalkPort::new(space, *job_bytes_max);
    }
    if let ShardsFile::Groups(config) = &options.file {
        process.access.adopt(config.version, Level::NEWEST, || Some(config.users.clone()));
    }
    let process = Arc::new(process);
    let server_state = Arc::new(ServerState {
        parameters: parameters(&options, address, clients_max)?,
        cluster: ClusterPresence { replica: replica_address, ..cluster_presence(&options, address) },
        sentinel_names: options.sentinel_names.clone(),
        lists_cluster: options.lists_cluster,
        redis_shards: options.redis_shards,
        ..ServerState::default()
    });
    let catalog = Arc::new(ArcSwapOption::empty());
    let boxes = (0..count).map(|_| mailbox()).collect::<std::io::Result<Vec<_>>>()?;
    let (mail, inboxes): (Vec<_>, Vec<_>) = boxes.into_iter().unzip();
    let reload = follower(&options, &process, &catalog, &mail)?;
    let meter =
        LoadMeter::new(options.name.clone(), process.constant.run_id.clone(), process.clone(), server_state.clone());
    let reports = load_reports::run(meter, options.clock.clone(), mail[0].clone());
    let supervised = supervise(admin, process.clone(), reload, reports)?;
    let mut workers = Vec::new();
    for (number, ((listeners, inbox), stats)) in listeners.into_iter().zip(inboxes).zip(stats).enumerate() {
        let worker = WorkerOptions {
            number,
            settings: settings(&options, count),
            listeners,
            clock: options.clock.clone(),
            shared: Shared { stats, process: process.clone(), server_state: server_state.clone() },
            catalog: catalog.clone(),
            mail: inbox,
            peers: mail.clone(),
            reads: options.reads,
        };
        workers.push(match options.file {
            ShardsFile::Cluster(_) => spawn_worker::<raft::RaftShards>(worker),
            ShardsFile::Groups(_) => spawn_worker::<redis::RedisShards>(worker),
        }?);
    }
    let proxy = Proxy {
        address,
        memcached_address,
        beanstalk_address,
        sentinel_address,
        replica_address,
        has_beanstalk: options.ports.beanstalk.is_some(),
        admin_address,
        process,
        catalog,
        mail,
        workers,
        _supervised: supervised,
    };
    if let ShardsFile::Cluster(config) = &options.file {
        proxy.tell_all(|| Mail::Upstreams(Upstreams::of_nodes(config)));
    }
    Ok(proxy)
}

/// A proxy's open client ports.
struct Listening {
    address: SocketAddr,
    memcached_address: Option<SocketAddr>,
    beanstalk_address: Option<SocketAddr>,
    sentinel_address: Option<SocketAddr>,
    replica_address: Option<SocketAddr>,
    /// By worker.
    listeners: Vec<Vec<Listener>>,
}

impl Listening {
    fn open(options: &ProxyOptions) -> Result<Self, ProxyError> {
        let OtherPorts { memcached, beanstalk, sentinel, replica } = &options.ports;
        match options.file {
            ShardsFile::Groups(_) if memcached.is_some() => return Err(ProxyError::MemcachedOverRedis),
            ShardsFile::Groups(_) if beanstalk.is_some() => return Err(ProxyError::BeanstalkOverRedis),
            _ => {}
        }
        let mut listeners: Vec<Vec<Listener>> = (0..options.workers.max(1)).map(|_| Vec::new()).collect();
        let mut open = |listener: &dyn Fn(TcpListener) -> Listener, flag, wanted| {
            let (address, all) = listen(wanted, listeners.len()).map_err(|error| refused(flag, wanted, &error))?;
            listeners.iter_mut().zip(all).for_each(|(own, socket)| own.push(listener(socket)));
            Ok::<_, ProxyError>(address)
        };
        let address = open(&|it| Listener::Tcp(ClientProtocol::Redis, it), "--listen", options.listen)?;
        let memcached = memcached.and_then(|it| it.listen);
        let memcached_address = memcached
            .map(|at| open(&|it| Listener::Tcp(ClientProtocol::Memcached, it), "--memcached-listen", at))
            .transpose()?;
        let beanstalk = beanstalk.as_ref().and_then(|it| it.listen);
        let beanstalk_address = beanstalk
            .map(|at| open(&|it| Listener::Tcp(ClientProtocol::Beanstalk, it), "--beanstalk-listen", at))
            .transpose()?;
        let sentinel_address = sentinel
            .map(|at| open(&|it| Listener::Role(PortRole::Sentinel, it), "--sentinel-listen", at))
            .transpose()?;
        let replica_address =
            replica.map(|at| open(&|it| Listener::Role(PortRole::Replica, it), "--replica-listen", at)).transpose()?;
        for &UnixSocket { protocol, ref path, mode, flag } in &options.unix_sockets {
            let refused = |error| ProxyError::ListenUnix { flag, path: path.clone(), reason: os_reason(&error) };
            let all = listen_unix(path, mode, listeners.len()).map_err(refused)?;
            listeners.iter_mut().zip(all).for_each(|(own, socket)| own.push(Listener::Unix(protocol, socket)));
        }
        Ok(Self { address, memcached_address, beanstalk_address, sentinel_address, replica_address, listeners })
    }
}

pub(crate) fn listen_for_admin(address: SocketAddr) -> Result<TcpListener, ProxyError> {
    listen_single(address).map_err(|error| refused("--admin-listen", address, &error))
}

fn lack(credentials: &TlsCredentials) -> Option<ProxyError> {
    credentials.report().lack(credentials.access, "this proxy").map(ProxyError::Access)
}

fn spawn_worker<B: BackendLinks>(options: WorkerOptions) -> std::io::Result<JoinHandle<()>> {
    let name = format!("pontoon-proxy-{}", options.number);
    std::thread::Builder::new().name(name).spawn(move || {
        if let Err(error) = worker::run::<B>(options) {
            tracing::error!(%error, "a worker cannot run");
        }
    })
}

/// The task that watches the file while the proxy runs.
type Follower = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Edits of a cluster's file are proposed to its catalog. Edits of a file of Redis shards go straight to the workers.
fn follower(
    options: &ProxyOptions,
    process: &Arc<Process>,
    catalog: &Arc<ArcSwapOption<Catalog>>,
    workers: &[MailSender],
) -> Result<Follower, ProxyError> {
    let file = options.config.display().to_string();
    let unwatched = |error: std::io::Error| ProxyError::Watch { file, reason: os_reason(&error) };
    match &options.file {
        ShardsFile::Cluster(config) => {
            options.accepted.forget();
            let catalog = catalog.clone();
            let catalog = move || catalog.load_full();
            let baseline = Baseline::of(&options.config).or_in(options.accepted.directory());
            let reload =
                Reload::start(&options.config, config.clone(), baseline.clone(), &options.name, catalog.clone());
            let reload = reload.map_err(unwatched)?.with_keyring(options.keyring.clone());
            let choice =
                ClusterChoice::start(&options.name, process.clone(), reload.file(), baseline, workers.to_vec());
            let reload = reload.with_confirmation(choice.confirmation());
            process.set_file_trouble(reload.trouble());
            let (mut file, workers) = (reload.file(), workers.to_vec());
            let tell = async move {
                while file.changed().await.is_ok() {
                    let config = file.borrow_and_update().clone();
                    // A worker that has stopped can be ignored.
                    for worker in &workers {
                        worker.send(Mail::Upstreams(Upstreams::of_nodes(&config)));
                    }
                }
            };
            let path = options.config.clone();
            Ok(Box::pin(async move {
                let reach = watch_reach(&path, reload.file(), reload.trouble(), catalog.clone());
                tokio::join!(reload.run(), tell, reach, choice.run(catalog));
            }))
        }
        ShardsFile::Groups(config) => {
            let (process, workers) = (process.clone(), workers.to_vec());
            let (config, accepted) = (Arc::new(config.clone()), options.accepted.clone());
            let keyring = options.keyring.clone();
            let mut certificates = ServerCertificates::new(keyring.clone());
            certificates.load(&config).map_err(ProxyError::Access)?;
            let follow = Follow::start(&options.config, config, accepted, keyring, certificates, move |followed| {
                process.set_followed(followed.clone());
                // A worker that has stopped can be ignored.
                for worker in &workers {
                    worker.send(Mail::Upstreams(Upstreams::Redis(followed.config.clone())));
                }
            });
            Ok(Box::pin(follow.map_err(unwatched)?.run()))
        }
    }
}

/// Starts the background thread for work off the request path: the file watcher, metrics and load reports.
fn supervise(
    admin: Option<TcpListener>,
    process: Arc<Process>,
    follower: Follower,
    reports: impl Future<Output = ()> + Send + 'static,
) -> Result<DropGuard, ProxyError> {
    let ended = CancellationToken::new();
    let end = ended.clone().drop_guard();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let admin = {
        let _entered = runtime.enter();
        admin.map(tokio::net::TcpListener::from_std).transpose()?
    };
    std::thread::Builder::new().name("pontoon-proxy".to_owned()).spawn(move || {
        runtime.block_on(async move {
            if let Some(admin) = admin {
                tokio::spawn(admin::serve(admin, Arc::new(ProxyMetrics(process))));
            }
            tokio::spawn(follower);
            tokio::spawn(reports);
            ended.cancelled().await;
        });
    })?;
    Ok(end)
}

fn settings(options: &ProxyOptions, workers: usize) -> Settings {
    Settings {
        limits: options.limits,
        request_limits: Limits::default(),
        order: options.order,
        outage_errors: options.outage_errors,
        health: options.health,
        zone: options.zone.clone(),
        name: options.name.clone(),
        workers,
        seed: options.entropy.next(),
        session: SessionId(options.entropy.next_u128()),
    }
}

fn server_stats(options: &ProxyOptions, address: SocketAddr, clients_max: usize) -> ServerStats {
    let digits = format!("{:032x}{:016x}", options.entropy.next_u128(), options.entropy.next());
    ServerStats {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        process: options.process.clone(),
        run_id: digits[..40].to_owned(),
        process_id: std::process::id(),
        port: address.port(),
        executable: std::env::current_exe().map(|p| p.display().to_string()).unwrap_or_default(),
        config_file: options.config.display().to_string(),
        clients_max: clients_max as u64,
        system_bytes: crate::net::cgroup::machine_memory_bytes(),
        ..ServerStats::default()
    }
}

fn cluster_presence(options: &ProxyOptions, address: SocketAddr) -> ClusterPresence {
    let endpoint = match &options.announce {
        Some(announced) => ProxyEndpoint { host: announced.host(), port: announced.port(), is_announced: true },
        None => ProxyEndpoint { host: address.ip().to_string(), port: address.port(), is_announced: false },
    };
    ClusterPresence {
        clients: options.cluster_clients.unwrap_or_default(),
        endpoint,
        is_withheld: matches!(options.cluster_clients, Some(ClusterClients::Alone | ClusterClients::Off)),
        replica: None,
        sentinel_master: options.sentinel_master,
    }
}

fn parameters(options: &ProxyOptions, address: SocketAddr, clients_max: usize) -> Result<Parameters, ProxyError> {
    let unix_socket = options.unix_sockets.iter().find(|socket| socket.protocol == ClientProtocol::Redis);
    let values = [
        ("port", address.port().to_string()),
        ("cluster-enabled", if cluster_presence(options, address).is_enabled() { "yes" } else { "no" }.to_owned()),
        ("bind", address.ip().to_string()),
        ("unixsocket", unix_socket.map(|socket| socket.path.display().to_string()).unwrap_or_default()),
        ("maxclients", clients_max.to_string()),
    ];
    let parameters = Parameters::with(&values, &["maxclients", "tcp-keepalive", "timeout"]);
    let has_redis_shards = matches!(options.file, ShardsFile::Groups(_));
    for preset in &options.parameters {
        parameters.preset(preset, has_redis_shards).map_err(ProxyError::Parameter)?;
    }
    Ok(parameters)
}

pub(crate) fn refused(flag: &'static str, address: SocketAddr, error: &std::io::Error) -> ProxyError {
    ProxyError::Listen { flag, address, reason: os_reason(error) }
}
