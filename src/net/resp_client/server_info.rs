//! The fields of a server's reply to `INFO`.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use super::{RespConnection, RespValue};
use crate::topology::address::join_host_port;
use crate::topology::compact::CollectMap;

/// A section of `INFO`.
pub struct ServerInfo(BTreeMap<String, String>);

impl ServerInfo {
    pub fn ask(connection: &mut RespConnection, section: &str) -> Result<Self> {
        Self::of(connection.ask(&["INFO", section])?)
    }

    /// Asks for several sections in one round trip. Before Redis 7, `INFO` takes only one.
    pub fn ask_all(connection: &mut RespConnection, sections: &[&str]) -> Result<Self> {
        sections.iter().for_each(|section| connection.push(&["INFO", section]));
        let mut fields = BTreeMap::new();
        for _ in sections {
            fields.append(&mut Self::of(connection.success()?)?.0);
        }
        Ok(Self(fields))
    }

    pub fn of(reply: RespValue) -> Result<Self> {
        let text = reply.into_text()?;
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }

    /// A field's value, or an empty string if it is missing.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// A field's value, or zero if it is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// The values of the fields that are named by this prefix and a number.
    pub fn numbered<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let is_numbered = move |name: &str| name.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok());
        self.0.iter().filter(move |(name, _)| is_numbered(name)).map(|(_, value)| value.as_str())
    }

    /// The non-empty databases in order, each with its number of keys.
    pub fn databases(&self) -> impl Iterator<Item = (u32, u64)> + use<> {
        let read = |(name, value): (&String, &String)| {
            Some((name.strip_prefix("db")?.parse().ok()?, part(value, "keys")?.parse().ok()?))
        };
        self.0.iter().filter_map(read).collect_map().into_iter()
    }

    /// The number of keys without an expiry in a database.
    pub fn lasting_keys(&self, database: u32) -> u64 {
        let count = |name| part(self.text(&format!("db{database}")), name)?.parse::<u64>().ok();
        count("keys").unwrap_or(0).saturating_sub(count("expires").unwrap_or(0))
    }

    /// The replication ID, which identifies the history that the offset refers to.
    pub fn history(&self) -> &str {
        // Before Redis 4, each process had its own history.
        if self.text("master_replid").is_empty() { self.text("run_id") } else { self.text("master_replid") }
    }

    pub fn offset(&self) -> Result<u64> {
        let name = if self.text("role") == "master" { "master_repl_offset" } else { "slave_repl_offset" };
        self.text(name).parse().ok().context("INFO reports no replication offset")
    }

    /// Whether the backlog has the stream after this offset of this history, so that `PSYNC` needs no snapshot.
    pub fn can_continue(&self, history: &str, offset: u64) -> bool {
        let (next, first) = (offset + 1, self.number("repl_backlog_first_byte_offset"));
        let is_inherited = history == self.text("master_replid2") && next <= self.number("second_repl_offset");
        (history == self.history() || is_inherited)
            && (first..=first + self.number("repl_backlog_histlen")).contains(&next)
    }

    /// The addresses of its replicas that announce a port.
    pub fn replicas(&self) -> Vec<String> {
        let port = |value: &str| part(value, "port")?.parse::<i64>().ok().filter(|port| *port != 0);
        let address = |value: &str| Some(join_host_port(part(value, "ip")?, port(value)?));
        self.numbered("slave").filter_map(address).collect()
    }

    /// The number of real replicas that are online with at most this lag in seconds, and the number of importers, which have no port.
    pub fn replica_counts(&self, lag_max: u64) -> (u64, u64) {
        let (importers, real): (Vec<_>, Vec<_>) = self.numbered("slave").partition(|it| part(it, "port") == Some("0"));
        let lag = |value: &str| part(value, "lag")?.parse::<u64>().ok();
        let is_good = |it: &&str| part(it, "state") == Some("online") && lag(it).is_some_and(|lag| lag <= lag_max);
        (real.into_iter().filter(is_good).count() as u64, importers.len() as u64)
    }
}

/// One value of `a=1,b=2`.
pub fn part<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}
