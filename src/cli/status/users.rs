//! The operator's view of users: their rules and connections (`status`, `user list`), and the clients that a file would lock out (`plan`).
//!
//! Invariant: no value here holds a complete password hash.

use serde::Serialize;

use super::gather::Gathered;
use super::report::proxies;
use crate::protocol::prose::table;
use crate::protocol::reports::users::{LastSeen, UserUsage, UsersReport, listed};
use crate::topology::Catalog;
use crate::topology::config::{UserConfig, UserList};
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::password::masked;

/// The users and their connections.
#[derive(Debug, Default, Serialize)]
pub struct UsersOverview {
    /// Whether clients can connect without authenticating.
    open: bool,
    /// Whether that is known to hold only for clients on a process's own machine.
    #[serde(skip)]
    is_local_only: bool,
    users: Vec<UserRow>,
    /// The clients that connected without authenticating in the last hour.
    without_login: LastSeen,
}

#[derive(Debug, Serialize)]
struct UserRow {
    name: String,
    rules: String,
    connections_max: Option<u64>,
    requests_per_second_max: Option<u64>,
    /// The total over all processes, or `None` if they cannot be queried.
    #[serde(flatten)]
    usage: Option<UserUsage>,
}

/// Sums the usage that all proxies and nodes report. Returns `None` without a cluster.
pub fn usage(gathered: &Gathered) -> Option<UsersReport> {
    let catalog = gathered.catalog.as_ref()?;
    let (users, mut sum) = (catalog.users().unwrap_or_default(), UsersReport::default());
    let mut add = |mut report: UsersReport| {
        if report.version < catalog.version {
            assume_old_passwords(&mut report, &users);
        }
        sum.add(&report);
    };
    proxies(gathered).iter().for_each(|proxy| add(proxy.users.clone()));
    gathered.reports().for_each(|node| add(node.users.clone()));
    Some(sum)
}

/// Counts all connections as using an old password, for a report that predates the last edit and may not know the newest one. An operator
/// who saw 0 would drop a password that is in use.
fn assume_old_passwords(report: &mut UsersReport, users: &UserList) {
    for (name, usage) in &mut report.usage {
        if users.get(name).is_some_and(|user| user.rules.passwords.len() > 1) {
            usage.old_password = usage.connections.saturating_sub(usage.by_certificate);
        }
    }
}

impl UsersOverview {
    pub const fn is_open(&self) -> bool {
        self.open
    }

    /// For a proxy that requires a login, and has no `[[user]]`.
    pub fn closed() -> Self {
        Self::default()
    }

    pub fn of(users: &UserList, report: Option<UsersReport>) -> Self {
        let row = |user: &UserConfig| UserRow {
            name: user.name.clone(),
            rules: masked(&user.rules.reveal_briefly()),
            connections_max: user.connections,
            requests_per_second_max: user.requests_per_second,
            usage: report.as_ref().map(|report| report.usage.get(&user.name).copied().unwrap_or_default()),
        };
        Self {
            open: users.is_open(),
            is_local_only: false,
            users: users.iter().map(row).collect(),
            without_login: report.unwrap_or_default().without_login,
        }
    }

    /// The overview of the users that the cluster has accepted.
    pub fn accepted(gathered: &Gathered) -> Option<Self> {
        gathered
            .catalog
            .as_ref()
            .and_then(Catalog::users)
            .map(|users| Self::of(&users, usage(gathered)).within(gathered))
    }

    /// Notes whether this cluster keeps other machines out by default.
    #[must_use]
    pub fn within(self, gathered: &Gathered) -> Self {
        let is_closed = gathered.catalog.as_ref().is_some_and(|catalog| catalog.level >= CLOSED_BY_DEFAULT_FROM);
        let has_open_process =
            gathered.reports().any(|node| node.tls.is_open) || proxies(gathered).iter().any(|proxy| proxy.tls.is_open);
        Self { is_local_only: is_closed && !has_open_process, ..self }
    }

    pub fn lines(&self) -> Vec<String> {
        let head = ["USER", "CONNECTIONS", "OLD PASSWORD", "REJECTED", "THROTTLED", "DENIED", "RULES"];
        let rows = self.users.iter().map(|user| {
            let counts = user.usage.unwrap_or_default().fields();
            let counts = counts.map(|(_, count)| user.usage.map_or_else(|| "-".to_owned(), |_| count.to_string()));
            let rules = format!("{}{}", user.rules, limits(user.connections_max, user.requests_per_second_max));
            [user.name.clone()].into_iter().chain(counts).chain([rules]).collect()
        });
        let mut lines = if self.users.is_empty() { Vec::new() } else { table(&head, rows) };
        for user in &self.users {
            if let Some(count @ 1..) = user.usage.map(|usage| usage.by_certificate) {
                lines.push(format!("connections of user {} that logged in by certificate: {count}", user.name));
            }
        }
        lines.extend(self.notice());
        lines
    }

    /// A notice, with the next step, if clients can connect without authenticating.
    pub fn notice(&self) -> Option<String> {
        let next = match (self.users.is_empty(), self.without_login.is_empty()) {
            (true, _) => "; `pontoon user add` creates the first user".to_owned(),
            (false, true) => "; `pontoon user set default off` requires a login".to_owned(),
            (false, false) => format!(", and these did in the last hour: {}", listed(&self.without_login)),
        };
        let origin = if self.is_local_only { " on loopback" } else { "" };
        self.open.then(|| format!("open: clients get in without a login{origin}{next}"))
    }
}

/// What a file would change about users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct UsersPlan {
    changes: Vec<UserChange>,
    /// Whether authentication would become required.
    closes: bool,
    /// Whether authentication would no longer be required.
    opens: bool,
    /// If `closes`: the unauthenticated clients of the last hour. `None` if the processes cannot be queried.
    shut_out: Option<LastSeen>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct UserChange {
    name: String,
    change: &'static str,
    /// The user's new rules and limits.
    becomes: Option<String>,
    /// How many connections would be closed at most.
    closed: u64,
}

impl UsersPlan {
    pub fn of(before: &UserList, after: &UserList, report: Option<UsersReport>) -> Self {
        let closes = before.is_open() && !after.is_open();
        let added = after.iter().filter(|user| before.get(&user.name).is_none());
        let changes = before.iter().chain(added).filter_map(|UserConfig { name, .. }| {
            let usage = report.as_ref().and_then(|report| report.usage.get(name).copied()).unwrap_or_default();
            let (change, closed) = match (before.get(name), after.get(name)) {
                (Some(old), Some(new)) if old == new => return None,
                (Some(old), Some(new)) => ("changed", closed(old, new, usage)),
                (Some(_), None) => ("removed", usage.connections),
                (None, _) => ("added", 0),
            };
            let becomes = after.get(name).map(|user| {
                format!(
                    "{}{}",
                    masked(&user.rules.reveal_briefly()),
                    limits(user.connections, user.requests_per_second)
                )
            });
            Some(UserChange { name: name.clone(), change, becomes, closed })
        });
        let changes = changes.collect();
        let shut_out = report.map(|report| if closes { report.without_login } else { LastSeen::new() });
        Self { changes, closes, opens: after.is_open() && !before.is_open(), shut_out }
    }

    /// Whether the users stay as they are.
    pub const fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The human-readable changes and warnings.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for UserChange { name, change, becomes, closed } in &self.changes {
            lines.push(format!(
                "user {name}: {change}{}",
                becomes.as_ref().map(|rules| format!(": {rules}")).unwrap_or_default()
            ));
            lines.extend((*closed > 0).then(|| format!("warning: closes connections of user {name}: up to {closed}")));
        }
        lines.extend(self.opens.then(|| "warning: clients no longer need a login".to_owned()));
        lines.extend(self.closes.then(|| match &self.shut_out {
            None => "warning: shuts out clients without a login; `INFO pontoon` of each proxy names them".to_owned(),
            Some(seen) if seen.is_empty() => {
                "clients need a login; none connected without one in the last hour".to_owned()
            }
            Some(seen) => format!(
                "warning: shuts out clients that connected without a login in the last hour: {}; a load balancer \
                     that checks by PING has to ask /readyz",
                listed(seen)
            ),
        }));
        lines
    }
}

fn closed(old: &UserConfig, new: &UserConfig, usage: UserUsage) -> u64 {
    let passwords = &old.rules.passwords;
    if !new.rules.is_on {
        return usage.connections;
    }
    if !new.rules.admits(passwords.last()) {
        return usage.connections.saturating_sub(usage.by_certificate);
    }
    if passwords.iter().all(|hash| new.rules.admits(Some(hash))) { 0 } else { usage.old_password }
}

fn limits(connections: Option<u64>, requests_per_second: Option<u64>) -> String {
    let limits = [(connections, "connections"), (requests_per_second, "requests a second")];
    limits.into_iter().filter_map(|(limit, what)| Some(format!("; at most {} {what}", limit?))).collect()
}
