//! A process's TLS credentials and access policy, as one value that all its threads share.
//!
//! It is read when a connection starts and on ticks, never per request. Until a process knows the policy that the cluster has accepted, it
//! enforces the one in its local file.
//!
//! A node starts with the policy in its stored catalog. A proxy has none, so at its first catalog it disconnects the
//! clients that the catalog would not have admitted.
//!
//! A link needs the secret if the file demands it. Unless the process has `--open`, it also needs it if it comes from another machine, or
//! if the catalog [guards loopback](Catalog::guards_loopback).

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::ServerConfig;
use tokio::sync::watch;

use super::{Certificate, Fingerprint, LinkKey, NO_CERTIFICATE, TlsClient};
use crate::net::Origin;
use crate::planted::{self, Bug};
use crate::protocol::reports::tls::TlsReport;
use crate::topology::config::{AccessConfig, LinkPolicy, ServerTls};
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, Level};

/// The maximum number of distinct warnings between two calls of [`Keyring::forget_complaints`], so that peers cannot flood the log.
const COMPLAINTS_MAX: usize = 32;

/// A snapshot of a process's keys and access policy.
#[derive(Clone, Debug, Default)]
pub struct TlsCredentials {
    /// The first is used for links that this process opens. All are accepted.
    pub keys: Vec<LinkKey>,
    /// The certificate presented to clients.
    pub certificate: Option<Certificate>,
    /// Why the current secrets file is not in use, if it is not.
    pub secret_trouble: Option<String>,
    /// Why the current certificate files are not in use, if they are not.
    pub certificate_trouble: Option<String>,
    pub access: AccessConfig,
    /// The loaded TLS settings for Redis servers.
    pub servers: BTreeMap<ServerTls, Arc<TlsClient>>,
    /// `None` if the process makes no links.
    pub secret_file: Option<SecretFile>,
    /// Whether that file is world-readable.
    pub is_secret_public: bool,
    /// Whether the process has `--open`.
    pub is_open: bool,
    /// For a node without a catalog: the feature level of the cluster that the other nodes of its file belong to.
    pub neighbours_level: Option<Level>,
    accepted: Option<PolicySource>,
}

/// Where a process looks for its secret.
#[derive(Clone, Debug)]
pub struct SecretFile {
    pub path: PathBuf,
    /// Whether the operator has chosen the path. Such a file is never created implicitly, because it may just not be mounted yet.
    pub is_named: bool,
}

/// The catalog that a policy comes from. A later one compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PolicySource {
    version: u64,
    level: Level,
    guards_loopback: bool,
}

impl TlsCredentials {
    /// The key for outgoing links.
    pub fn link_key(&self) -> Option<&LinkKey> {
        self.keys.first()
    }

    /// Whether the file says `links = "secret"`.
    pub fn demands_secret(&self) -> bool {
        self.access.links == LinkPolicy::Secret
    }

    /// Whether a plaintext link is accepted from there. A node without a catalog is closed, or anyone could bootstrap a cluster on it.
    pub fn admits_plain(&self, origin: Origin) -> bool {
        let level = self.accepted.map(|it| it.level).or(self.neighbours_level);
        let needs_secret = match origin {
            Origin::Local => self.accepted.is_some_and(|it| it.guards_loopback),
            Origin::Remote if planted::is(Bug::RemoteLinkTrusted) => false,
            Origin::Remote => level.is_none_or(|level| level >= CLOSED_BY_DEFAULT_FROM),
        };
        !self.demands_secret() && (self.is_open || !needs_secret)
    }

    /// Whether a plaintext link may be opened to there. A process without a secret or a catalog lets the node decide. Any other would
    /// only reach an impostor this way.
    pub fn may_open_plain(&self, origin: Origin) -> bool {
        let lets_node_decide = self.keys.is_empty() || self.accepted.is_none();
        self.admits_plain(origin) || lets_node_decide && !self.demands_secret()
    }

    pub fn accepts_key(&self, proven: Fingerprint) -> bool {
        self.keys.iter().any(|key| key.fingerprint == proven)
    }

    /// Whether an inbound link is allowed that authenticated with this key, or is plaintext if `proven` is `None`.
    pub fn admits_link(&self, proven: Option<Fingerprint>, origin: Origin) -> bool {
        proven.map_or_else(|| self.admits_plain(origin), |proven| self.accepts_key(proven))
    }

    /// The same for a link that this process has opened. Unless the file forbids a plaintext one, it stays until it can be renewed.
    pub fn keeps_own_link(&self, proven: Option<Fingerprint>) -> bool {
        proven.map_or_else(|| !self.demands_secret(), |proven| self.accepts_key(proven))
    }

    /// The key with which such a link should be reopened, if it does not use the current one.
    pub fn renewal(&self, proven: Option<Fingerprint>) -> Option<&LinkKey> {
        self.link_key().filter(|key| Some(key.fingerprint) != proven)
    }

    pub(super) fn client_config(&self) -> io::Result<Arc<ServerConfig>> {
        let certificate = self.certificate.as_ref().ok_or_else(|| io::Error::other(NO_CERTIFICATE))?;
        certificate
            .config(self.access.clients)
            .ok_or_else(|| io::Error::other("this process has no ca.crt to check clients by"))
    }

    /// The status report for operators.
    pub fn report(&self) -> TlsReport {
        TlsReport {
            secrets: self.keys.iter().map(|key| key.fingerprint.to_string()).collect(),
            is_secret_public: self.is_secret_public,
            is_open: self.is_open,
            certificate: self.certificate.as_ref().map(|certificate| certificate.report.clone()),
            troubles: self.secret_trouble.iter().chain(&self.certificate_trouble).cloned().collect(),
            ..TlsReport::default()
        }
    }
}

#[derive(Debug, Default)]
pub struct TlsCounts {
    /// Client handshakes that succeeded.
    pub handshakes: AtomicU64,
    /// Client handshakes that failed or timed out.
    pub handshakes_failed: AtomicU64,
    /// Clients that were refused for not using TLS.
    pub plain_refused: AtomicU64,
    /// Links that failed to authenticate with the secret, and failed handshakes with Redis servers.
    pub links_failed: AtomicU64,
}

/// The handle to a process's [`TlsCredentials`]. The default has no credentials and requires none.
#[derive(Clone, Debug, Default)]
pub struct Keyring(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    credentials: watch::Sender<Arc<TlsCredentials>>,
    counts: TlsCounts,
    complaints: Mutex<Vec<String>>,
}

impl Keyring {
    pub fn load(&self) -> Arc<TlsCredentials> {
        self.0.credentials.borrow().clone()
    }

    /// Publishes a change.
    pub fn update(&self, change: impl FnOnce(&mut TlsCredentials)) {
        self.0.credentials.send_modify(|credentials| change(Arc::make_mut(credentials)));
    }

    /// Waits until `find` finds something.
    pub async fn until<T>(&self, find: impl Fn(&TlsCredentials) -> Option<T>) -> T {
        let mut changes = self.0.credentials.subscribe();
        loop {
            if let Some(found) = find(&self.load()) {
                return found;
            }
            changes.changed().await.expect("this handle keeps the sender");
        }
    }

    /// Adopts a catalog's access policy.
    pub fn follow(&self, catalog: &Catalog) {
        self.follow_with(catalog, catalog.access);
    }

    /// Like `follow`, with `access` in place of the catalog's `[access]`. Does nothing if a newer catalog is known.
    pub fn follow_with(&self, catalog: &Catalog, access: AccessConfig) {
        let Catalog { version, level, guards_loopback, .. } = *catalog;
        let source = Some(PolicySource { version, level, guards_loopback });
        self.0.credentials.send_if_modified(|credentials| {
            let is_newer = credentials.accepted < source;
            if is_newer {
                let credentials = Arc::make_mut(credentials);
                credentials.access = access;
                credentials.accepted = source;
            }
            is_newer
        });
    }

    pub fn counts(&self) -> &TlsCounts {
        &self.0.counts
    }

    pub fn handshake_done(&self) {
        self.counts().handshakes.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts and logs a failed client handshake.
    pub fn handshake_failed(&self, peer: Option<SocketAddr>, error: &io::Error) {
        self.complain(&self.counts().handshakes_failed, peer, format!("a client's TLS handshake failed: {error}"));
    }

    /// Counts and logs a client that had to use TLS and did not.
    pub fn plain_refused(&self, peer: Option<SocketAddr>) {
        self.complain(&self.counts().plain_refused, peer, "a client without TLS was refused".to_owned());
    }

    /// Counts and logs a link that failed to authenticate with the secret.
    pub fn link_failed(&self, peer: Option<SocketAddr>, reason: &dyn std::fmt::Display) {
        self.complain(&self.counts().links_failed, peer, format!("a link is not secured: {reason}"));
    }

    /// The same for a failed handshake. A connection that merely broke says nothing about the secret.
    pub fn link_handshake_failed(&self, peer: Option<SocketAddr>, error: &std::io::Error) {
        use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        if [BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof].contains(&error.kind()) {
            return tracing::debug!(?peer, "a link broke during its handshake: {error}");
        }
        self.link_failed(peer, error);
    }

    /// Allows the same warnings to be logged again.
    pub fn forget_complaints(&self) {
        self.0.complaints.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    fn complain(&self, count: &AtomicU64, peer: Option<SocketAddr>, text: String) {
        count.fetch_add(1, Ordering::Relaxed);
        let mut told = self.0.complaints.lock().unwrap_or_else(PoisonError::into_inner);
        if told.len() < COMPLAINTS_MAX && !told.contains(&text) {
            tracing::warn!(peer = peer.map(tracing::field::display), "{text}");
            told.push(text);
        }
    }
}
