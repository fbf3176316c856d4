//! The servers behind a `redis://` address: a single server, or the masters of a Redis Cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, Once};

use anyhow::{Context, Result, bail, ensure};

use super::super::connection::is_refusal;
use super::super::job::ImportJob;
use super::scan::DumpReader;
use crate::net::lock;
use crate::net::resp_client::server_info::{ServerInfo, part};
use crate::net::resp_client::{Endpoint, ErrorReply, RespConnection, RespValue};
use crate::topology::address::join_host_port;
use crate::topology::compact::CompactSort;
use crate::topology::slot::redis_cluster_slot;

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

/// The masters of a Redis Cluster with their slots, and all its instances.
type Layout = (BTreeMap<String, Vec<RangeInclusive<u16>>>, Vec<String>);

impl RedisMaster {
    /// Returns the server at an address or, for a Redis Cluster, all masters in slot order.
    pub fn discover(endpoint: &Endpoint) -> Result<Vec<Self>> {
        let mut connection = endpoint.connect()?;
        let failed = || format!("{} does not serve", endpoint.address);
        check_kind(&mut connection, &endpoint.address)?;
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
        let unowned = unowned_slots(&owners);
        ensure!(
            unowned == 0,
            "{unowned} slots of the Redis Cluster of {} have no master, so their keys cannot be read: repair it with \
             `redis-cli --cluster fix`",
            endpoint.address
        );
        owners.keys().try_for_each(|address| check_no_migration(&endpoint.at(address)))?;
        let mut masters: Vec<Self> =
            owners.into_iter().map(|(address, slots)| master(endpoint.at(&address), slots, peers.clone())).collect();
        masters.compact_sort_by_key(|master| *master.slots[0].start());
        Ok(masters)
    }

    /// Whether these masters still have the slots with which they were discovered.
    pub fn have_same_slots(masters: &[Self]) -> Result<bool> {
        if masters.len() > 1 && masters[0].slots.is_empty() {
            return Ok(true);
        }
        let now = Self::discover(&masters[0].endpoint())?;
        Ok(now.iter().map(|it| &it.slots).eq(masters.iter().map(|it| &it.slots)))
    }

    pub fn endpoint(&self) -> Endpoint {
        lock(&self.endpoint).clone()
    }

    /// Retries a request until it succeeds or fails permanently, following a failover if there is one.
    pub fn ask<T>(
        &self,
        job: &ImportJob,
        connection: &mut Option<RespConnection>,
        mut attempt: impl FnMut(&mut RespConnection) -> Result<T>,
    ) -> Result<T> {
        let find_successor = || self.find_again().map(|()| Some(self.endpoint()));
        job.persist_moving(&self.endpoint(), find_successor, connection, |connection| {
            attempt(connection).map_err(|error| match error.downcast_ref() {
                // It has become a replica, or the search for its successor will find that slots have moved.
                Some(ErrorReply(text)) if text.starts_with("MOVED ") => std::io::Error::other(text.clone()).into(),
                _ => error,
            })
        })
    }

    /// Its databases that have keys and a target, each with its number of keys.
    pub fn key_counts(&self, job: &ImportJob) -> Result<Vec<(u32, u64)>> {
        let info = self.ask(job, &mut None, |connection| ServerInfo::ask(connection, "keyspace"))?;
        Ok(info.databases().filter(|(database, _)| job.map.target(*database).is_some()).collect())
    }

    pub fn key_count(&self, job: &ImportJob) -> Result<u64> {
        // A server that is loading its data answers `INFO`, but not this.
        self.ask(job, &mut None, |connection| connection.ask(&["SCAN", "0", "COUNT", "1"]))?;
        Ok(self.key_counts(job)?.into_iter().map(|(_, keys)| keys).sum())
    }

    /// Whether a key may be on this server.
    pub fn has(&self, name: &[u8]) -> bool {
        let slot = redis_cluster_slot(name);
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
        let is_whole = |(owners, _): &Layout| unowned_slots(owners) == 0;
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

/// Fails for a server that speaks Redis's protocol, but has none or only some of the keys.
fn check_kind(connection: &mut RespConnection, address: &str) -> Result<()> {
    let info = ServerInfo::ask(connection, "server").with_context(|| format!("{address} does not serve"))?;
    if [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel") {
        let info = ServerInfo::ask(connection, "sentinel")?;
        let master = |value| Some(format!("{} is at {}", part(value, "name")?, part(value, "address")?));
        let masters: String = info.numbered("master").filter_map(master).map(|it| format!("; {it}")).collect();
        bail!("{address} is a Sentinel, which has no keys: name the master instead{masters}");
    }
    let is_node = ServerInfo::ask(connection, "pontoon").is_ok_and(|info| info.text("pontoon_process") == "node");
    ensure!(!is_node, "{address} is a Pontoon node, which may have only some of the shards: name a proxy instead");
    Ok(())
}

/// Fails if a master is migrating a slot, some of whose keys may then be on a server that owns no slots.
fn check_no_migration(master: &Endpoint) -> Result<()> {
    static WARNING: Once = Once::new();
    match master.connect().and_then(|mut connection| connection.ask(&["CLUSTER", "NODES"])?.into_text()) {
        Ok(nodes) => ensure!(
            !nodes.contains("->-") && !nodes.contains("-<-"),
            "{} is migrating a slot, so its keys may be on two servers: wait until the resharding ends, or repair it \
             with `redis-cli --cluster fix`",
            master.address
        ),
        Err(error) if is_refusal(&error) => WARNING
            .call_once(|| tracing::warn!("CLUSTER NODES fails, so a migrating slot would go unnoticed: {error:#}")),
        // An unreachable master may be about to be replaced. Its reader waits for it.
        Err(_) => {}
    }
    Ok(())
}

fn unowned_slots(owners: &BTreeMap<String, Vec<RangeInclusive<u16>>>) -> usize {
    usize::from(CLUSTER_SLOTS).saturating_sub(owners.values().flatten().map(ExactSizeIterator::len).sum())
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
                    join_host_port(&String::from_utf8_lossy(host), port)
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
    owners.values_mut().for_each(|slots| slots.compact_sort_by_key(|range| *range.start()));
    peers.sort();
    peers.dedup();
    Ok((owners, peers))
}
