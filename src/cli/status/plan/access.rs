//! The changes that a file would make to `[access]`, and the clients that they would lock out.

use serde::Serialize;

use crate::protocol::access::revoked_users;
use crate::protocol::reports::users::{LastSeen, listed};
use crate::topology::config::{AccessConfig, ClientPolicy};
use crate::topology::{Catalog, ShardsConfig};

/// A change of `[access]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AccessPlan {
    before: AccessConfig,
    after: AccessConfig,
    /// The clients that connected without TLS in the last hour, or `None` if the proxies cannot be queried.
    without_tls: Option<LastSeen>,
}

impl AccessPlan {
    /// Returns `None` if nothing changes.
    pub fn of(before: AccessConfig, after: AccessConfig, without_tls: Option<LastSeen>) -> Option<Self> {
        (before != after).then_some(Self { before, after, without_tls })
    }

    /// The human-readable changes and warnings.
    pub fn lines(&self) -> Vec<String> {
        let Self { before, after, without_tls } = self;
        let keys = [
            ("links", before.links.name(), after.links.name()),
            ("clients", before.clients.name(), after.clients.name()),
        ];
        let changed = keys.into_iter().filter(|(_, from, to)| from != to);
        let mut lines: Vec<String> =
            changed.map(|(key, from, to)| format!("access of {key}: {from} -> {to}")).collect();
        if before.clients == ClientPolicy::Any && after.clients != before.clients {
            lines.push(match without_tls {
                None => "warning: shuts out clients without TLS; `INFO pontoon` of each proxy names them".to_owned(),
                Some(seen) if seen.is_empty() => {
                    "no client connected to a proxy without TLS in the last hour".to_owned()
                }
                Some(seen) => {
                    format!("warning: shuts out clients that connected without TLS in the last hour: {}", listed(seen))
                }
            });
        }
        if after.clients == ClientPolicy::Certificate && after.clients != before.clients {
            lines.push(
                "warning: shuts out clients without a certificate; no client has been asked for one yet".to_owned(),
            );
        }
        lines
    }
}

/// The users and policies with which the accepted file grants access that this one does not.
pub fn revoked(catalog: &Catalog, file: &ShardsConfig) -> Vec<String> {
    let users = revoked_users(&catalog.users().unwrap_or_default(), &file.users);
    let policies = [
        ("clients", file.access.clients > catalog.access.clients),
        ("links", file.access.links > catalog.access.links),
    ];
    let policies =
        policies.into_iter().filter(|(_, is_stricter)| *is_stricter).map(|(key, _)| format!("[access] {key}"));
    users.into_iter().map(|name| format!("user {name}")).chain(policies).collect()
}
