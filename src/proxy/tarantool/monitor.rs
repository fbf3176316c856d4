//! Sends heartbeats to all servers, and publishes the routes when an answer or the file changes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::connection::{NO_ANSWER, ServerConnection};
use super::roles::Heartbeat;
use super::routes::{RouteTable, Routes, ServerId};
use crate::cluster_view::follow::Followed;
use crate::net::Resolver;
use crate::topology::HostPort;

const INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long an overdue answer is awaited. After a partition, a new connection works sooner than TCP retransmits.
const OVERDUE_MAX: Duration = Duration::from_secs(5);
const QUEUED_MAX: usize = 1024;

pub struct Monitor {
    pub table: RouteTable,
    pub file: watch::Receiver<Followed>,
    pub routes: watch::Sender<Arc<Routes>>,
    pub resolver: Resolver,
    pub silence_max: Duration,
}

impl Monitor {
    pub async fn run(mut self) {
        let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
        let mut pollers = BTreeMap::new();
        loop {
            let routes = self.table.routes();
            self.routes.send_replace(Arc::new(routes.clone()));
            pollers.retain(|id, _| routes.servers.contains_key(id));
            for (&id, server) in &routes.servers {
                pollers.entry(id).or_insert_with(|| {
                    let poller = Poller {
                        id,
                        address: server.address.clone(),
                        routes: self.routes.subscribe(),
                        resolver: self.resolver.clone(),
                        silence_max: self.silence_max,
                        heartbeats: sender.clone(),
                        backoff: INTERVAL,
                    };
                    AbortOnDropHandle::new(tokio::spawn(poller.run().boxed()))
                });
            }
            self.await_change(&mut receiver).await;
        }
    }

    async fn await_change(&mut self, receiver: &mut mpsc::Receiver<(ServerId, Heartbeat)>) {
        let mut heartbeats = Vec::new();
        let mut has_changed = false;
        while !has_changed {
            tokio::select! {
                Ok(()) = self.file.changed() => return self.table.follow(Arc::clone(&self.file.borrow().config)),
                _ = receiver.recv_many(&mut heartbeats, QUEUED_MAX) => {}
            }
            for (id, heartbeat) in heartbeats.drain(..) {
                has_changed |= self.table.record(id, heartbeat);
            }
        }
    }
}

/// The heartbeats of one server.
struct Poller {
    id: ServerId,
    address: HostPort,
    routes: watch::Receiver<Arc<Routes>>,
    resolver: Resolver,
    silence_max: Duration,
    heartbeats: mpsc::Sender<(ServerId, Heartbeat)>,
    backoff: Duration,
}

impl Poller {
    async fn run(mut self) {
        loop {
            let Err(reason) = self.poll_until_failure().await;
            self.report(Heartbeat::Silent(reason)).await;
            sleep(self.backoff).await;
            self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        }
    }

    /// The connection outlasts an edit of the login, because a password cannot change in the file and on the servers at once.
    async fn poll_until_failure(&mut self) -> Result<Infallible, String> {
        let login = Arc::clone(&self.routes.borrow().table);
        let mut connection = self.await_answer(ServerConnection::open(&self.resolver, &self.address, &login)).await?;
        loop {
            let info = self.await_answer(connection.info()).await?;
            self.report(Heartbeat::Answered(info)).await;
            self.backoff = INTERVAL;
            sleep(INTERVAL).await;
        }
    }

    async fn await_answer<T>(&self, answer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let mut answer = pin!(answer);
        if let Ok(answer) = timeout(self.silence_max, &mut answer).await {
            return answer;
        }
        self.report(Heartbeat::Silent(NO_ANSWER.to_owned())).await;
        timeout(OVERDUE_MAX, answer).await.map_err(|_| NO_ANSWER)?
    }

    async fn report(&self, heartbeat: Heartbeat) {
        // It fails only while the process exits.
        let _ = self.heartbeats.send((self.id, heartbeat)).await;
    }
}
