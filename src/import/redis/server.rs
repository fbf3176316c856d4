//! The servers behind a `redis://` address: a single server, or the masters of a Redis Cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Mutex, Once};

use anyhow::{Context, Result, bail, ensure};

use super::super::connection::is_refusal;
use super::super::job::ImportJob;
use super::scan::DumpReader;
use crate::net::lock;
use crate::net::resp_client::{Endpoint, RespConnection, RespValue};
use crate::topology::address::join_host_port;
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

/// A section of `INFO`.
pub struct ServerInfo(BTreeMap<String, String>);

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
        masters.sort_by_key(|master| *master.slots[0].start());
        Ok(masters)
    }

    /// Whether these masters still have the slots with which they were discovered.
    pub fn have_same_slots(masters: &[Self]) -> Result<bool> {
        let now = Self::discover(&masters[0].endpoint())?;
        Ok(now.iter().map(|it| &it.slots).eq(masters.iter().map(|it| &it.slots)))
    }

    pub fn endpoint(&self) -> Endpoint {
        lock(&self.endpoint).clone()
    }

    /// Whether a key belongs to this server.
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
    fn numbered<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let is_numbered = move |name: &str| name.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok());
        self.0.iter().filter(move |(name, _)| is_numbered(name)).map(|(_, value)| value.as_str())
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

/// One value of `a=1,b=2`.
fn part<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    value.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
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
    owners.values_mut().for_each(|slots| slots.sort_by_key(|range| *range.start()));
    peers.sort();
    peers.dedup();
    Ok((owners, peers))
}
