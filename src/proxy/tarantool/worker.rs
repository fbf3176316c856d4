//! A thread that accepts clients and runs their tasks. Tasks stay on their thread, so they share its read buffer and its counters.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::budget::BufferBudget;
use super::client;
use super::metrics::CallStats;
use super::routes::Routes;
use super::sockets::SocketLimit;
use crate::net::{Clock, Entropy, Resolver, spawn_local};

const READ_BYTES: usize = 64 << 10;
/// The pause after a failed `accept`, which is usually for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long the first clients wait for the first heartbeats, which show the features that can be offered to them.
const STARTUP_MAX: Duration = Duration::from_secs(1);

/// What all workers have in common.
#[derive(Debug)]
pub struct Shared {
    pub routes: watch::Receiver<Arc<Routes>>,
    pub drain: CancellationToken,
    pub sockets: SocketLimit,
    pub budget: BufferBudget,
    pub deadline: Duration,
    /// The ID in the greeting.
    pub instance: u128,
    pub resolver: Resolver,
    pub clock: Clock,
    pub entropy: Entropy,
}

#[derive(Clone, Debug)]
pub struct WorkerView {
    pub routes: Arc<Routes>,
    pub is_draining: bool,
}

#[derive(Debug)]
pub struct Worker {
    pub shared: Arc<Shared>,
    pub stats: Arc<CallStats>,
    /// Each client polls this channel whenever it runs, so no other thread shares it.
    pub view: watch::Sender<WorkerView>,
    pub scratch: RefCell<Box<[u8]>>,
}

/// Runs on a `LocalSet` until the drain has begun and all clients have gone.
pub async fn run(listener: TcpListener, shared: Arc<Shared>, stats: Arc<CallStats>) {
    let mut routes = shared.routes.clone();
    drop(tokio::time::timeout(STARTUP_MAX, routes.wait_for(|routes| routes.is_complete())).await);
    let view = watch::Sender::new(WorkerView { routes: Arc::clone(&routes.borrow_and_update()), is_draining: false });
    let worker = Rc::new(Worker { shared, stats, view, scratch: RefCell::new(vec![0; READ_BYTES].into()) });
    let follower = Rc::clone(&worker);
    spawn_local(async move {
        while routes.changed().await.is_ok() {
            follower.view.send_modify(|view| view.routes = Arc::clone(&routes.borrow_and_update()));
        }
    });
    worker.shared.drain.run_until_cancelled(accept(listener, &worker)).await;
    worker.view.send_modify(|view| view.is_draining = true);
    worker.view.closed().await;
}

async fn accept(listener: TcpListener, worker: &Rc<Worker>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        match worker.shared.sockets.admit_client(worker.view.borrow().routes.links_per_client) {
            Some(permit) => drop(spawn_local(client::serve(Rc::clone(worker), stream, permit))),
            None => {
                worker.stats.rejected.add(1);
                let rejected = worker.stats.rejected.get();
                if rejected.is_power_of_two() {
                    tracing::warn!(
                        rejected,
                        "a client is closed at the limit on connections: raise `ulimit -n` or the memory limit, or add a proxy"
                    );
                }
            }
        }
    }
}
