//! Per-user statistics from proxies and nodes, for `pontoon status`, `pontoon plan` and `pontoon upgrade`. They drive no decisions.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::protocol::prose::joined;

/// Addresses of clients, and how many minutes ago each was last seen.
pub type LastSeen = BTreeMap<IpAddr, u64>;

/// The user statistics of one or more processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsersReport {
    /// The version of the `shards.toml` whose users the process counted.
    pub version: u64,
    /// By name; users of whom nothing was counted are left out.
    pub usage: BTreeMap<String, UserUsage>,
    /// The clients that connected without logging in during the last hour.
    pub without_login: LastSeen,
    /// The clients on other machines that got in without a password or a certificate during the last hour.
    #[serde(skip_serializing_if = "LastSeen::is_empty")]
    pub strangers: LastSeen,
}

/// What is counted of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UserUsage {
    /// Connections now.
    pub connections: u64,
    /// The connections that authenticated with a password other than the newest.
    pub old_password: u64,
    /// The connections that their client certificate logged in.
    pub by_certificate: u64,
    /// Logins rejected by the connection limit.
    pub rejected: u64,
    /// Requests delayed by the rate limit.
    pub throttled: u64,
    /// Requests that the rules do not allow.
    pub denied: u64,
}

impl UsersReport {
    pub fn is_empty(&self) -> bool {
        self.usage.is_empty() && self.without_login.is_empty() && self.strangers.is_empty()
    }

    /// Adds another process's report.
    pub fn add(&mut self, other: &Self) {
        for (name, usage) in &other.usage {
            let sum = self.usage.entry(name.clone()).or_default();
            sum.connections += usage.connections;
            sum.old_password += usage.old_password;
            sum.by_certificate += usage.by_certificate;
            sum.rejected += usage.rejected;
            sum.throttled += usage.throttled;
            sum.denied += usage.denied;
        }
        self.without_login = merged([&self.without_login, &other.without_login]);
        self.strangers = merged([&self.strangers, &other.strangers]);
    }
}

/// Each address with its latest sighting.
pub fn merged<'a>(lists: impl IntoIterator<Item = &'a LastSeen>) -> LastSeen {
    let mut all = LastSeen::new();
    for (address, minutes) in lists.into_iter().flatten() {
        all.entry(*address).and_modify(|least| *least = *minutes.min(least)).or_insert(*minutes);
    }
    all
}

/// Addresses and when they were seen, on one line.
pub fn listed(seen: &LastSeen) -> String {
    joined(seen.iter().map(|(address, minutes)| match minutes {
        0 => format!("{address} (just now)"),
        _ => format!("{address} ({minutes} min ago)"),
    }))
}

impl UserUsage {
    pub fn is_nothing(&self) -> bool {
        *self == Self::default()
    }

    pub const fn fields(&self) -> [(&'static str, u64); 5] {
        let Self { connections, old_password, rejected, throttled, denied, by_certificate: _ } = *self;
        [
            ("connections", connections),
            ("old_password", old_password),
            ("rejected", rejected),
            ("throttled", throttled),
            ("denied", denied),
        ]
    }
}
