//! Records denials for `ACL LOG`, and writes the audit log.
//!
//! Invariants: memory use and lines per second are bounded, whatever clients do. No line contains a password, a hash, or an unknown user
//! name, since that may be a password in the wrong argument.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use super::users::{Users, UsersSource};
use crate::cluster::AUDIT;
use crate::net::lock;
use crate::topology::LogTime;

/// As in Redis, identical denials within this time share one entry, if it is among the newest.
const GROUPED_MS: u64 = 60_000;
const GROUPED_ENTRIES: usize = 10;
/// A hard cap on `acllog-max-len`.
const ENTRIES_MAX: usize = 10_000;
/// Client-supplied text is truncated to this length.
const TEXT_BYTES_MAX: usize = 1024;
const LINES_PER_SECOND_MAX: u32 = 20;

/// The denial reasons, each with the name of its `INFO` counter.
pub const REASONS: [(&str, &str); 6] = [
    ("auth", "acl_access_denied_auth"),
    ("command", "acl_access_denied_cmd"),
    ("key", "acl_access_denied_key"),
    ("channel", "acl_access_denied_channel"),
    ("tls-cert", "acl_access_denied_tls_cert"),
    ("database", "acl_access_denied_db"),
];

/// A login that failed, or a request that was denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// One of [`REASONS`].
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The command, key, channel or database.
    pub object: Vec<u8>,
    /// The client's user, or the one that it tried to log in as.
    pub user: Vec<u8>,
}

impl Incident {
    /// Creates an incident, truncating long text.
    pub fn new(reason: &'static str, context: &'static str, object: &[u8], user: &[u8]) -> Self {
        Self { reason, context, object: start_of(object), user: start_of(user) }
    }
}

/// A group of identical incidents.
#[derive(Clone, Debug)]
pub struct AclLogEntry {
    /// The entry's sequence number within the process.
    pub id: u64,
    pub incident: Incident,
    pub count: u64,
    /// The last client's line in `CLIENT LIST`.
    pub client: Vec<u8>,
    pub created: LogTime,
    pub updated: LogTime,
    /// When it was last written to the audit log.
    told: Option<LogTime>,
}

/// The newest incidents of a process.
#[derive(Debug, Default)]
pub struct AclLog(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    /// The newest first.
    entries: VecDeque<AclLogEntry>,
    next_id: u64,
    totals: BTreeMap<&'static str, u64>,
    /// The current second, and the number of lines written in it.
    lines: (u64, u32),
}

impl AclLog {
    /// Records an incident. Returns its entry if it is due for the audit log: at counts 1, 10, 100 and so on, and once a minute.
    pub(crate) fn push(
        &self,
        incident: Incident,
        client: &str,
        wall: LogTime,
        entries_max: usize,
    ) -> Option<AclLogEntry> {
        let kept = &mut *lock(&self.0);
        *kept.totals.entry(incident.reason).or_default() += 1;
        let is_recent = |then: LogTime| wall.0.abs_diff(then.0) <= GROUPED_MS;
        let same = kept
            .entries
            .iter()
            .take(GROUPED_ENTRIES)
            .position(|entry| entry.incident == incident && is_recent(entry.updated));
        let mut entry = same.and_then(|at| kept.entries.remove(at)).unwrap_or_else(|| {
            kept.next_id += 1;
            AclLogEntry {
                id: kept.next_id - 1,
                incident,
                count: 0,
                client: Vec::new(),
                created: wall,
                updated: wall,
                told: None,
            }
        });
        (entry.count, entry.updated, entry.client) = (entry.count + 1, wall, start_of(client.as_bytes()));
        if kept.lines.0 != wall.0 / 1000 {
            kept.lines = (wall.0 / 1000, 0);
        }
        let is_due = entry.count == 10_u64.pow(entry.count.ilog10()) || !entry.told.is_some_and(is_recent);
        let to_tell = (is_due && kept.lines.1 < LINES_PER_SECOND_MAX).then(|| {
            (kept.lines.1, entry.told) = (kept.lines.1 + 1, Some(wall));
            entry.clone()
        });
        kept.entries.push_front(entry);
        kept.entries.truncate(entries_max.min(ENTRIES_MAX));
        to_tell
    }

    /// Up to `count` entries, newest first.
    pub fn newest(&self, count: usize) -> Vec<AclLogEntry> {
        lock(&self.0).entries.iter().take(count).cloned().collect()
    }

    pub fn reset(&self) {
        lock(&self.0).entries.clear();
    }

    /// How many incidents had this reason since the process started.
    pub fn total(&self, reason: &str) -> u64 {
        lock(&self.0).totals.get(reason).copied().unwrap_or(0)
    }
}

fn start_of(text: &[u8]) -> Vec<u8> {
    text[..text.len().min(TEXT_BYTES_MAX)].to_vec()
}

pub fn tell_incident(entry: &AclLogEntry, users: &Users, client: &str) {
    let (Incident { reason, context, object, user }, count) = (&entry.incident, entry.count);
    let user = users.get(user).map_or("(unknown)", |user| &user.config.name);
    if *reason == "auth" {
        tracing::warn!(target: AUDIT, user, client, count, "login failed");
    } else if *reason == "no-password" {
        tracing::warn!(target: AUDIT, user, client, count, "a client on another machine is denied: its user has no password");
    } else if *reason == "tls-cert" {
        tracing::warn!(target: AUDIT, user, client, count, "login by certificate failed: it names no enabled user");
    } else {
        let object = &*String::from_utf8_lossy(object);
        tracing::warn!(target: AUDIT, user, client, reason, context, object, count, "request denied");
    }
}

/// Logs which users were added, changed or removed, and whether the process is now open to unauthenticated clients.
pub(super) fn tell_changes(before: &Users, after: &Users, is_exposed: bool) {
    const OPEN: &str = "clients get in without a login: `pontoon user add` creates users, and `pontoon user set default off` requires a login";
    let is_first = matches!(before.source, UsersSource::Awaited { .. });
    match !after.needs_login && (is_first || before.needs_login) {
        true if is_exposed && after.denies_strangers => {
            tracing::warn!(
                "clients on other machines need a password or a certificate: `pontoon user add` creates users"
            )
        }
        true if is_exposed => tracing::warn!("{OPEN}"),
        true => tracing::info!("{OPEN}"),
        false => {}
    }
    if is_first {
        return;
    }
    let version = after.version;
    for now in after.iter() {
        let user = now.config.name.as_str();
        match before.get(user.as_bytes()) {
            None => tracing::info!(target: AUDIT, user, version, "user added"),
            Some(known) if !Arc::ptr_eq(known, now) => tracing::info!(target: AUDIT, user, version, "user changed"),
            Some(_) => {}
        }
    }
    for user in before.iter().map(|user| user.config.name.as_str()).filter(|name| after.get(name.as_bytes()).is_none())
    {
        tracing::info!(target: AUDIT, user, version, "user removed");
    }
}
