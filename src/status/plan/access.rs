//! What a file would change about `[access]`, and whom that would shut out.

use serde::Serialize;

use crate::protocol::reports::users::LastSeen;
use crate::status::users::listed;
use crate::topology::config::{AccessConfig, ClientPolicy};

/// A change of `[access]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AccessPlan {
    before: AccessConfig,
    after: AccessConfig,
    /// Who came to a proxy without TLS in the last hour; none where the proxies cannot be asked.
    without_tls: Option<LastSeen>,
}

impl AccessPlan {
    /// None where nothing changes.
    pub fn of(before: AccessConfig, after: AccessConfig, without_tls: Option<LastSeen>) -> Option<Self> {
        (before != after).then_some(Self { before, after, without_tls })
    }

    /// For people.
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
                Some(seen) if seen.is_empty() => "nobody came to a proxy without TLS in the last hour".to_owned(),
                Some(seen) => format!("warning: shuts out who came without TLS in the last hour: {}", listed(seen)),
            });
        }
        if after.clients == ClientPolicy::Certificate && after.clients != before.clients {
            lines.push("warning: shuts out clients without a certificate; nobody was asked for one so far".to_owned());
        }
        lines
    }
}
