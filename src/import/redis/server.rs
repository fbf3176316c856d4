//! The servers behind a `redis://` address: a single server, or the masters of a Redis Cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Mutex;

use anyhow::{Context, Result, bail, ensure};

use super::super::job::ImportJob;
use super::super::lock;
use super::scan::DumpReader;
use crate::net::resp_client::{Endpoint, RespConnection, RespValue};
use crate::topology::slot::hash_tag;

const CLUSTER_SLOTS: u16 = 16384;

/// A source server that holds some or all of the keys.
pub struct RedisMaster {
    /// Changes when a Redis Cluster fails over.
    endpoint: Mutex<Endpoint>,
    /// Its slots in a Redis Cluster. Empty for a standalone server.
    pub slots: Vec<RangeInclusive<u16>>,
    /// All instances of its cluster.
    pub peers: Vec<String>,
    knows_dates: bool,
    /// Whether `INFO replication` reports a replication ID.
    names_history: bool,
}

/// A section of `INFO`.
pub struct ServerInfo(BTreeMap<String, String>);

/// The masters of a Redis Cluster with their slots, and all its instances.
type Layout = (BTreeMap<String, Vec<RangeInclusive<u16>>>, Vec<String>);

impl RedisMaster {
    /// Returns the server at an address or, for a Redis Cluster, all masters in slot order.
    pub fn discover(endpoint: &Endpoint) -> Result<Vec<Self>> {
        let mut connection = endpoint.connect()?;
        let failed = || format!("{} does not serve", endpoint.address);
        let is_cluster =
            ServerInfo::ask(&mut connection, "cluster").with_context(failed)?.text("cluster_enabled") == "1";
        connection.push(&["PEXPIRETIME", "pontoon-import"]);
        let knows_dates = !matches!(connection.reply()?, RespValue::Error(error) if !error.starts_with("MOVED"));
        let replication = ServerInfo::ask(&mut connection, "replication").with_context(failed)?;
        let names_history = !replication.history().is_empty();
        let master =
            |endpoint, slots, peers| Self { endpoint: Mutex::new(endpoint), slots, peers, knows_dates, names_history };
        if !is_cluster {
            return Ok(vec![master(endpoint.clone(), Vec::new(), Vec::new())]);
        }
        let (owners, peers) = layout(&mut connection, &endpoint.address).with_context(failed)?;
        let mut masters: Vec<Self> =
            owners.into_iter().map(|(address, slots)| master(endpoint.at(&address), slots, peers.clone())).collect();
        ensure!(!masters.is_empty(), "the cluster of {} has no slots", endpoint.address);
        masters.sort_by_key(|master| *master.slots[0].start());
        Ok(masters)
    }

    pub fn endpoint(&self) -> Endpoint {
        lock(&self.endpoint).clone()
    }

    /// Whether a key belongs to this server.
    pub fn has(&self, name: &[u8]) -> bool {
        let slot = cluster_slot(name);
        self.slots.is_empty() || self.slots.iter().any(|range| range.contains(&slot))
    }

    pub const fn reader<'a>(&self, job: &'a ImportJob) -> DumpReader<'a> {
        DumpReader { knows_dates: self.knows_dates, clock: &job.clock }
    }

    /// The cheapest command that returns its replication ID and offset.
    pub const fn position_request(&self) -> &'static [&'static str] {
        if self.names_history { &["INFO", "replication"] } else { &["INFO"] }
    }

    /// Asks the Redis Cluster which master owns these slots now, and updates the endpoint.
    /// Fails if the slots no longer belong to a single master.
    pub fn find_again(&self) -> Result<()> {
        let endpoint = self.endpoint();
        let ask = |peer: &String| layout(&mut endpoint.at(peer).connect().ok()?, peer).ok();
        let is_whole = |(owners, _): &Layout| {
            owners.values().flatten().map(ExactSizeIterator::len).sum::<usize>() == usize::from(CLUSTER_SLOTS)
        };
        let mut others = self.peers.iter().filter(|peer| **peer != endpoint.address);
        let Some((owners, _)) = others.find_map(|peer| ask(peer).filter(is_whole)) else { return Ok(()) };
        let Some((address, _)) = owners.iter().find(|(_, slots)| **slots == self.slots) else { bail!(SLOTS_MOVED) };
        *lock(&self.endpoint) = endpoint.at(address);
        Ok(())
    }
}

/// The error for a Redis Cluster that was resharded during the import.
pub const SLOTS_MOVED: &str = "slots of the Redis Cluster have moved, and its masters' streams do not say in which order. \
    Once they stop moving, end the hold with --release, empty the database, and import again";

impl ServerInfo {
    pub fn ask(connection: &mut RespConnection, section: &str) -> Result<Self> {
        Self::of(connection.ask(&["INFO", section])?)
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

    /// The non-empty databases in order, each with its number of keys.
    pub fn databases(&self) -> impl Iterator<Item = (u32, u64)> + use<> {
        let read = |(name, value): (&String, &String)| {
            Some((name.strip_prefix("db")?.parse().ok()?, part(value, "keys")?.parse().ok()?))
        };
        self.0.iter().filter_map(read).collect::<BTreeMap<_, _>>().into_iter()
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

    /// The addresses of its replicas that announce a port.
    pub fn replicas(&self) -> Vec<String> {
        let address = |value: &String| {
            Some(join(part(value, "ip")?, part(value, "port")?.parse().ok().filter(|port| *port != 0)?))
        };
        self.0.iter().filter(|(name, _)| name.starts_with("slave")).filter_map(|(_, value)| address(value)).collect()
    }
}

/// The slot of a key in a Redis Cluster: CRC-16/XMODEM of its hash tag.
pub fn cluster_slot(name: &[u8]) -> u16 {
    let step = |crc: u16, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
    hash_tag(name).iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte) << 8, step)) % CLUSTER_SLOTS
}

/// One value of `a=1,b=2`.
fn part<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

fn join(host: &str, port: i64) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn layout(connection: &mut RespConnection, asked: &str) -> Result<Layout> {
    let (mut owners, mut peers) = Layout::default();
    for range in connection.ask(&["CLUSTER", "SLOTS"])?.into_list()? {
        let range = range.into_list()?;
        let [RespValue::Integer(first), RespValue::Integer(last), instances @ ..] = &range[..] else {
            bail!("the answer to CLUSTER SLOTS has no ranges")
        };
        for (rank, instance) in instances.iter().enumerate() {
            let address = match &instance.clone().into_list()?[..] {
                [RespValue::Text(host), RespValue::Integer(port), ..] if !host.is_empty() => {
                    join(&String::from_utf8_lossy(host), *port)
                }
                // The instance does not know its own host.
                [_, RespValue::Integer(port), ..] => format!("{}:{port}", asked.rsplit_once(':').unwrap_or_default().0),
                _ => bail!("the answer to CLUSTER SLOTS has no addresses"),
            };
            if rank == 0 {
                owners.entry(address.clone()).or_default().push(u16::try_from(*first)?..=u16::try_from(*last)?);
            }
            peers.push(address);
        }
    }
    owners.values_mut().for_each(|slots| slots.sort_by_key(|range| *range.start()));
    peers.sort();
    peers.dedup();
    Ok((owners, peers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!([&b"123456789"[..], b"foo", b"{foo}bar"].map(cluster_slot), [0x31c3, 12182, 12182]);
    }
}
