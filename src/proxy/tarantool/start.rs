//! Starts and stops the threads. The file watcher and the metrics run on the caller's runtime, so that a slow disk delays no heartbeat.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::budget::BufferBudget;
use super::metrics::{CallStats, TarantoolMetrics};
use super::monitor::Monitor;
use super::routes::{RouteTable, Routes};
use super::sockets::SocketLimit;
use super::worker::{self, Shared};
use crate::cluster::admin;
use crate::cluster::reload::follow::{Follow, Followed};
use crate::cluster::security::ServerCertificates;
use crate::net::listen::listen;
use crate::net::{Resolver, descriptors};
use crate::protocol::prose::os_reason;
use crate::proxy::server::client_limit::{WORKER_DESCRIPTORS, descriptors_max, within_descriptors};
use crate::proxy::server::container::ProxyContainer;
use crate::proxy::server::start::{DRAIN_MAX, listen_for_admin, refused};
use crate::proxy::server::start::{ProxyError, ProxyOptions};
use crate::topology::GroupsConfig;

#[derive(Debug)]
pub struct TarantoolProxy {
    address: SocketAddr,
    admin_address: Option<SocketAddr>,
    ending: CancellationToken,
    drain: CancellationToken,
    workers: TaskTracker,
}

impl TarantoolProxy {
    /// Returns once the proxy is listening. It ignores the options that concern Redis clients.
    pub fn start(options: &ProxyOptions, config: GroupsConfig) -> Result<Self, ProxyError> {
        descriptors::raise_limit();
        let (address, listeners) =
            listen(options.listen, options.workers).map_err(|error| refused("--listen", options.listen, &error))?;
        let admin = options.admin_listen.map(listen_for_admin).transpose()?;
        let admin_address = admin.as_ref().and_then(|listener| listener.local_addr().ok());
        let config = Arc::new(config);
        let file = follow_file(options, Arc::clone(&config))?;
        let table = RouteTable::new(config, options.workers);
        let (publisher, routes) = watch::channel(Arc::new(table.routes().clone()));
        let container = ProxyContainer::find(options.container);
        let shared = Arc::new(Shared {
            routes: routes.clone(),
            drain: CancellationToken::new(),
            sockets: socket_limit(options, container, table.routes()),
            budget: BufferBudget::new(container),
            deadline: options.limits.request_deadline,
            instance: options.entropy.next_u128(),
            resolver: Resolver::default(),
            clock: options.clock.clone(),
            entropy: options.entropy.clone(),
        });
        let monitor = Monitor {
            table,
            file: file.clone(),
            routes: publisher,
            resolver: shared.resolver.clone(),
            clock: options.clock.clone(),
            silence_max: options.health.silence_max,
        };
        let runtime = new_runtime()?;
        std::thread::Builder::new().name("pontoon-roles".to_owned()).spawn(move || runtime.block_on(monitor.run()))?;
        let proxy = Self {
            address,
            admin_address,
            ending: CancellationToken::new(),
            drain: shared.drain.clone(),
            workers: TaskTracker::new(),
        };
        let workers = listeners
            .into_iter()
            .enumerate()
            .map(|(number, listener)| proxy.spawn_worker(number, listener, Arc::clone(&shared)));
        let metrics = TarantoolMetrics {
            workers: workers.collect::<io::Result<_>>()?,
            routes,
            file,
            ending: proxy.ending.clone(),
        };
        if let Some(listener) = admin {
            tokio::spawn(admin::serve(TcpListener::from_std(listener)?, Arc::new(metrics)));
        }
        Ok(proxy)
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    pub const fn admin_address(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    /// Fails the readiness check. The proxy keeps serving.
    pub fn announce_end(&self) {
        self.ending.cancel();
    }

    /// Stops accepting, and waits a limited time for the replies to open calls.
    pub async fn drain(self) {
        self.drain.cancel();
        self.workers.close();
        if tokio::time::timeout(DRAIN_MAX, self.workers.wait()).await.is_err() {
            tracing::warn!("clients were disconnected before their calls were answered");
        }
    }

    fn spawn_worker(
        &self,
        number: usize,
        listener: std::net::TcpListener,
        shared: Arc<Shared>,
    ) -> io::Result<Arc<CallStats>> {
        let runtime = new_runtime()?;
        let listener = {
            let _entered = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let stats = Arc::new(CallStats { worker: number, ..CallStats::default() });
        let own_stats = Arc::clone(&stats);
        let running = self.workers.token();
        std::thread::Builder::new().name(format!("pontoon-proxy-{number}")).spawn(move || {
            let tasks = LocalSet::new();
            // As a task, it is not polled whenever a client is.
            let accepting = tasks.spawn_local(worker::run(listener, shared, own_stats).boxed_local());
            tasks.block_on(&runtime, accepting).expect("a panic aborts the process");
            drop(running);
        })?;
        Ok(stats)
    }
}

fn new_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

fn follow_file(options: &ProxyOptions, config: Arc<GroupsConfig>) -> Result<watch::Receiver<Followed>, ProxyError> {
    let (sender, receiver) = watch::channel(Followed { config: Arc::clone(&config), remapped: None, trouble: None });
    let report = move |followed: &Followed| sender.send_modify(|last| last.clone_from(followed));
    let certificates = ServerCertificates::new(options.keyring.clone());
    let follow =
        Follow::start(&options.config, config, options.accepted.clone(), options.keyring.clone(), certificates, report);
    let unwatched = |error| ProxyError::Watch { file: options.config.display().to_string(), reason: os_reason(&error) };
    tokio::spawn(follow.map_err(unwatched)?.run().boxed());
    Ok(receiver)
}

/// The limit on clients and links together.
fn socket_limit(options: &ProxyOptions, container: Option<ProxyContainer>, routes: &Routes) -> SocketLimit {
    // Buffers may take half of a container, and a socket here holds up to twice as much uncounted memory as a Redis client's.
    let by_memory = container.map_or(usize::MAX, |container| container.clients_max() / 4);
    let wanted = by_memory.min(options.limits.connections_max * options.workers * (1 + routes.links_per_client));
    // Links are among these sockets.
    let of_workers = options.workers * (1 + WORKER_DESCRIPTORS);
    let sockets_max = within_descriptors(wanted, descriptors_max().saturating_sub(routes.servers.len()), of_workers);
    let limit = SocketLimit::new(sockets_max);
    let clients_max = limit.clients_max(routes.links_per_client);
    tracing::info!(
        "the proxy holds at most {sockets_max} connections, to clients and servers together, and so {clients_max} clients"
    );
    limit
}
