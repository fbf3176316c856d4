//! All links of a node, inbound and outbound, with the secrets that they have proven.
//!
//! Invariant: a link is closed when its secret is no longer accepted, or if it is plain and one is required.

use std::collections::BTreeMap;
use std::net::{IpAddr, Shutdown};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::net::tls::{Fingerprint, Keyring, Stream};
use crate::net::{Moment, Origin};
use crate::protocol::internal::control::{Hello, PeerRole};
use crate::protocol::reports::tls::{LinkReport, TlsReport};
use crate::topology::config::NAME_BYTES_MAX;

/// The commands that a stricter policy must not lock out. They connect anew for each request, so their latest links stand for them.
/// During a rolling upgrade, a dashboard can still call itself `page`.
const RETURNING_COMMANDS: [&str; 4] = ["backup", "dashboard", "page", "upgrade"];
/// Such a command counts as connected for this long. A backup and a dashboard connect about once a second.
const RETURN_MAX: Duration = Duration::from_secs(5);
const RETURNING_MAX: usize = 64;

#[derive(Default)]
pub struct LinkTable {
    /// The node's keys and access policy.
    pub keyring: Keyring,
    links: Vec<Link>,
    /// The secret and the time of the latest link, by command and address.
    returning: BTreeMap<(&'static str, IpAddr), (Option<Fingerprint>, Moment)>,
}

struct Link {
    stream: Weak<Stream>,
    /// `None` if this node has opened it.
    origin: Option<Origin>,
    /// The proxy or other node that has opened it.
    from: Option<String>,
}

impl LinkTable {
    pub fn add_outbound(&mut self, stream: &Arc<Stream>) {
        self.links.push(Link { stream: Arc::downgrade(stream), origin: None, from: None });
    }

    pub fn add_inbound(&mut self, stream: &Arc<Stream>, hello: &Hello, now: Moment) {
        let name: String = hello.name.escape_debug().take(NAME_BYTES_MAX).collect();
        let from = match hello.role {
            PeerRole::Node => Some(format!("node {name}")),
            PeerRole::Proxy => Some(format!("proxy {name}")),
            PeerRole::Operator => None,
        };
        if hello.role == PeerRole::Operator
            && let Some(command) = RETURNING_COMMANDS.into_iter().find(|command| *command == name)
            && let Ok(peer) = stream.socket().peer_addr()
        {
            self.returning.insert((command, peer.ip().to_canonical()), (stream.key(), now));
            if self.returning.len() > RETURNING_MAX {
                self.returning.pop_last();
            }
        }
        self.links.push(Link { stream: Arc::downgrade(stream), origin: Some(stream.origin()), from });
    }

    /// Closes the links that would no longer be admitted, and forgets closed ones.
    pub fn sweep(&mut self, now: Moment) {
        let credentials = self.keyring.load();
        self.returning.retain(|_, (_, seen)| now.since(*seen) < RETURN_MAX);
        self.links.retain(|Link { stream, origin, from }| {
            let Some(stream) = stream.upgrade() else { return false };
            let stays = match origin {
                Some(origin) => credentials.admits_link(stream.key(), *origin),
                None => credentials.keeps_own_link(stream.key()),
            };
            if !stays {
                let peer = stream.socket().peer_addr().ok().map(tracing::field::display);
                let secret = stream.key().map(tracing::field::display);
                tracing::info!(peer, from, secret, "closing a link: it has proven no secret that is accepted now");
                stream.shut_down(Shutdown::Both);
            }
            stays
        });
    }

    /// The TLS status for operators.
    pub fn report(&self, now: Moment) -> TlsReport {
        let open =
            self.links.iter().filter_map(|link| Some((link.from.clone()?, link.stream.upgrade()?.key(), link.origin?)));
        let recent = self.returning.iter().filter(|(_, (_, seen))| now.since(*seen) < RETURN_MAX);
        let recent = recent.map(|((command, address), (key, _))| {
            (format!("`pontoon {command}` at {address}"), *key, Origin::of(*address))
        });
        let mut counts = BTreeMap::new();
        for link in open.chain(recent) {
            *counts.entry(link).or_default() += 1;
        }
        let links = counts.into_iter().map(|((from, key, origin), count)| LinkReport {
            from,
            secret: key.map(|key| key.to_string()),
            count,
            is_remote: origin == Origin::Remote,
        });
        TlsReport { links: links.collect(), ..self.keyring.load().report() }
    }
}
