//! Sends heartbeats to all servers, and publishes the routes when an answer or the file changes.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::address_check::AddressCheck;
use super::connection::{NO_ANSWER, ServerConnection};
use super::roles::Heartbeat;
use super::routes::{RouteTable, Routes, ServerId};
use crate::cluster::reload::follow::Followed;
use crate::net::{Clock, Moment, Resolver};
use crate::protocol::tarantool::features::Features;
use crate::protocol::tarantool::info::ServerInfo;
use crate::topology::HostPort;

const INTERVAL: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long an overdue answer is awaited. After a partition, a new connection works sooner than TCP retransmits.
const OVERDUE_MAX: Duration = Duration::from_secs(5);
/// A stopping server accepts no heartbeats. For this long, that does not count as silence, which would close its links.
const STOPPING_MAX: Duration = Duration::from_secs(30);
/// The least time between two lookups of a doubted address.
const RECHECK_PAUSE: Duration = Duration::from_millis(500);
const QUEUED_MAX: usize = 1024;

pub struct Monitor {
    pub table: RouteTable,
    pub file: watch::Receiver<Followed>,
    pub routes: watch::Sender<Arc<Routes>>,
    pub resolver: Resolver,
    pub clock: Clock,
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
                        check: server.check.clone(),
                        routes: self.routes.subscribe(),
                        resolver: self.resolver.clone(),
                        silence_max: self.silence_max,
                        heartbeats: sender.clone(),
                        backoff: INTERVAL,
                        clock: self.clock.clone(),
                        stopping_since: None,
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
                has_changed |= self.table.record(id, heartbeat, self.clock.now());
            }
        }
    }
}

/// The heartbeats of one server.
struct Poller {
    id: ServerId,
    address: HostPort,
    check: AddressCheck,
    routes: watch::Receiver<Arc<Routes>>,
    resolver: Resolver,
    silence_max: Duration,
    heartbeats: mpsc::Sender<(ServerId, Heartbeat)>,
    backoff: Duration,
    clock: Clock,
    stopping_since: Option<Moment>,
}

impl Poller {
    async fn run(mut self) {
        loop {
            match self.poll_until_shutdown().await {
                Ok(()) => {
                    self.stopping_since = Some(self.clock.now());
                    self.report(Heartbeat::Stopping).await;
                }
                Err(reason) => self.report_silence(reason).await,
            }
            sleep(self.backoff).await;
            self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        }
    }

    /// The connection outlasts an edit of the login, because a password cannot change in the file and on the servers at once.
    async fn poll_until_shutdown(&mut self) -> Result<(), String> {
        let (mut connection, mut features) = self.await_answer(self.connect()).await?;
        let mut recheck_at = Moment::default();
        loop {
            if self.clock.now() >= recheck_at && self.check.take_doubt() {
                // The old connection stays in use if no new one can be made.
                if let Ok(Ok(fresh)) = timeout(self.silence_max, self.connect()).await {
                    (connection, features) = fresh;
                }
                recheck_at = self.clock.now() + RECHECK_PAUSE;
            }
            self.check.note_heartbeat(connection.endpoint());
            let info = self.await_answer(connection.info()).await;
            if connection.is_stopping() {
                return Ok(());
            }
            self.report(Heartbeat::Answered(ServerInfo { features, ..info? })).await;
            self.stopping_since = None;
            self.backoff = INTERVAL;
            sleep(INTERVAL).await;
        }
    }

    async fn connect(&self) -> Result<(ServerConnection, Features), String> {
        let login = Arc::clone(&self.routes.borrow().table);
        let mut connection =
            ServerConnection::open(&self.resolver, &self.address, &login, self.check.checked()).await?;
        let features = connection.negotiate().await?;
        Ok((connection, features))
    }

    async fn await_answer<T>(&self, answer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let mut answer = pin!(answer);
        if let Ok(answer) = timeout(self.silence_max, &mut answer).await {
            return answer;
        }
        self.report_silence(NO_ANSWER.to_owned()).await;
        timeout(OVERDUE_MAX, answer).await.map_err(|_| NO_ANSWER)?
    }

    async fn report_silence(&self, reason: String) {
        if self.stopping_since.is_none_or(|since| self.clock.now().since(since) > STOPPING_MAX) {
            self.report(Heartbeat::Silent(reason)).await;
        }
    }

    async fn report(&self, heartbeat: Heartbeat) {
        // It fails only while the process exits.
        let _ = self.heartbeats.send((self.id, heartbeat)).await;
    }
}
