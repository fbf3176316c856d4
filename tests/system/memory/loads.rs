//! The kinds of load. Each draws its own sizes, and prints them.

use std::io;

use pontoon::random::Random;

use super::Verdict;
use super::client::{Client, Pipeline, together};
use super::commands::{self, Wrapping};
use super::data::Dataset;
use super::scenario::{MIB, magnitude, one_of};
use super::shard::words;
use super::site::Site;
use super::{sessions, sums};

pub const CLIENTS_MAX: u64 = 500;
/// What one load may transfer, in containers. More would only take longer.
const TRAFFIC_CONTAINERS: u64 = 2;
/// Limits the time of a load with small values.
const WRITES_MAX: u64 = 400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// One client adds keys until memory is full.
    Fill,
    /// One client writes the same keys many times.
    Overwrite,
    /// One client deletes its keys, and writes as much to the next shard.
    Turnover,
    /// The values grow over time, and a few of each size stay.
    ShiftingSizes,
    /// Many clients pipeline writes at once.
    ManyWriters,
    /// Many clients read one value at once.
    ManyReaders,
    /// The same in transactions, as redis-py's pipelines do.
    ManyTransactions,
    /// Clients request a value many times, and read no reply.
    StalledReaders,
    /// One string of up to twice the container is written and read.
    LargeString,
    /// Commands of the whole table run on one large value.
    Commands,
    /// The same, many times in a pipeline.
    Pipelines,
    /// The same in a transaction.
    Transactions,
    /// The same in a script's loop.
    Scripts,
    /// A node is killed, misses writes, and catches up.
    Kill,
    /// A node loses its disk, and gets new replicas.
    NewReplicas,
    /// The number of shards changes.
    Move,
    /// Many readers and writers, and some that stall, use a proxy that runs in a container.
    SmallProxy,
    /// Many clients wait for a stream, which gets one large entry.
    BlockedReaders,
    /// Many clients fetch one value through the log on the nodes' own ports, of which the leader's answers.
    OwnPorts,
    /// An index is built and searched, through a proxy that runs in a container.
    Search,
    /// One client subscribes to many channels, through each kind of proxy.
    Subscriptions,
    /// One caching client reads many keys, through a proxy that runs in a container.
    TrackedKeys,
    /// Many caching clients track many key prefixes, through each kind of proxy.
    TrackedPrefixes,
    /// Many clients wait for many lists.
    BlockedClients,
    /// One client runs many different scripts.
    DistinctScripts,
    /// Many clients read from all shards at once, also in transactions, through a proxy that runs in a container.
    CrossShardReads,
    /// Many clients write to all shards at once, in transactions.
    CrossShardWrites,
    /// Scripts in all shards publish to a subscriber that keeps up.
    Messages,
    /// Consumer groups read a stream, and acknowledge nothing.
    PendingEntries,
    /// Many clients each change one field of several large hashes.
    LargeHashes,
    /// Thousands of TLS clients use a proxy that runs in a container.
    TlsClients,
    /// Keys are replaced while a slow backup copies them.
    SlowBackup,
    /// Many clients move large values between shards with short requests.
    CrossShardMoves,
    /// Clients in all shards each wait for many lists of their own.
    WideWaiters,
    /// Keys of any type and shape fill the cluster, and stay.
    Data,
    /// The same, and then most of their items are removed.
    Trims,
    /// A node of a full cluster dies, and the autopilot rebuilds its replicas on the others.
    Repair,
    /// A node of a full cluster is removed from the file.
    RemovedNode,
    /// Each shard of a full cluster gets one more replica.
    MoreReplicas,
    /// Short commands create large values, and older ones are deleted.
    Bitmaps,
    /// The keys of a whole database are renewed many times.
    Renewals,
    /// Many clients pipeline short writes to all shards, which form rounds.
    Rounds,
    /// A node misses one of the first two loads, and replays it.
    Replay,
}

impl Load {
    pub const ALL: [Self; 43] = [
        Self::Fill,
        Self::Overwrite,
        Self::Turnover,
        Self::ShiftingSizes,
        Self::ManyWriters,
        Self::ManyReaders,
        Self::ManyTransactions,
        Self::StalledReaders,
        Self::LargeString,
        Self::Commands,
        Self::Pipelines,
        Self::Transactions,
        Self::Scripts,
        Self::Kill,
        Self::NewReplicas,
        Self::Move,
        Self::SmallProxy,
        Self::BlockedReaders,
        Self::OwnPorts,
        Self::Search,
        Self::Subscriptions,
        Self::TrackedKeys,
        Self::TrackedPrefixes,
        Self::BlockedClients,
        Self::DistinctScripts,
        Self::CrossShardReads,
        Self::CrossShardWrites,
        Self::Messages,
        Self::PendingEntries,
        Self::LargeHashes,
        Self::TlsClients,
        Self::SlowBackup,
        Self::CrossShardMoves,
        Self::WideWaiters,
        Self::Data,
        Self::Trims,
        Self::Repair,
        Self::RemovedNode,
        Self::MoreReplicas,
        Self::Bitmaps,
        Self::Renewals,
        Self::Rounds,
        Self::Replay,
    ];

    /// How often it is drawn. Each load of data stands for many types, and each event for many kinds of data.
    pub const fn weight(self) -> usize {
        match self {
            Self::Data | Self::Trims | Self::Repair | Self::RemovedNode | Self::MoreReplicas | Self::Replay => 5,
            Self::Kill | Self::NewReplicas | Self::Move => 2,
            _ => 1,
        }
    }

    pub const fn needs_spare_node(self) -> bool {
        matches!(self, Self::Repair | Self::RemovedNode | Self::MoreReplicas)
    }

    /// Whether two loads can run at the same time. A step takes down at most one node, and moves no slots meanwhile.
    pub fn can_join(self, other: Self) -> bool {
        let changes_cluster = |load: Self| {
            load.needs_spare_node() || matches!(load, Self::Kill | Self::Replay | Self::NewReplicas | Self::Move)
        };
        let needs_all_nodes = |load| load == Self::OwnPorts;
        let conflicts = |one, other| changes_cluster(one) && (changes_cluster(other) || needs_all_nodes(other));
        // The small proxy may close any client of one load to make room for the other.
        let share_small_proxy = self.uses_small_proxy() && other.uses_small_proxy();
        self != other && !share_small_proxy && !conflicts(self, other) && !conflicts(other, self)
    }

    const fn uses_small_proxy(self) -> bool {
        use Load::{CrossShardReads, Search, SmallProxy, Subscriptions, TlsClients, TrackedKeys, TrackedPrefixes};
        matches!(
            self,
            CrossShardReads | Search | SmallProxy | Subscriptions | TlsClients | TrackedKeys | TrackedPrefixes
        )
    }

    /// Runs its clients.
    pub fn run(self, site: &Site, random: &mut Random) -> Verdict {
        let address = site.address();
        let small_proxy = site.small_proxy_address();
        let outcome = match self {
            Self::Fill => fill(site, random),
            Self::Overwrite => overwrite(site, random),
            Self::Turnover => turn_over(site, random),
            Self::ShiftingSizes => shift_sizes(site, random),
            Self::ManyWriters => write_together(site, address, random),
            Self::ManyReaders => read_together(site, address, &["GET hot"], random),
            Self::ManyTransactions => read_together(site, address, &["MULTI", "GET hot", "TTL hot", "EXEC"], random),
            Self::StalledReaders => stall(site, address, random).and_then(|_stalled| overwrite(site, random)),
            Self::OwnPorts => site.own_ports().try_for_each(|port| read_together(site, &port, &["GETEX hot"], random)),
            Self::BlockedReaders => wake_together(site, random),
            Self::LargeString => store_large_string(site, random),
            Self::Commands => commands::run(site, Wrapping::Alone, random),
            Self::Pipelines => commands::run(site, Wrapping::Pipeline, random),
            Self::Transactions => commands::run(site, Wrapping::Transaction, random),
            Self::Scripts => commands::run(site, Wrapping::Script, random),
            Self::Kill | Self::NewReplicas | Self::SlowBackup => overwrite(site, random),
            Self::Move | Self::Repair | Self::RemovedNode | Self::MoreReplicas => Ok(()),
            Self::Bitmaps => create_bitmaps(site, random),
            Self::Renewals => store_sessions(site).and_then(|()| renew_sessions(site)),
            Self::Rounds => write_in_rounds(site, random),
            Self::Replay if random.below(2) == 0 => create_bitmaps(site, random),
            Self::Replay => renew_sessions(site),
            Self::Data => Dataset::fill(site, random).map(drop),
            Self::Trims => Dataset::fill(site, random).and_then(|mut data| data.trim(random)),
            Self::CrossShardWrites => sums::store_in_transactions(site, random),
            Self::CrossShardMoves => sums::move_between_shards(site, random),
            Self::WideWaiters => sums::block_in_all_shards(site),
            Self::Messages => sums::publish_from_scripts(site, random),
            Self::PendingEntries => sums::leave_entries_pending(site, random),
            Self::LargeHashes => sums::edit_large_hashes(site, random),
            Self::TlsClients => sums::pool_tls_clients(site, small_proxy, random),
            Self::Search => super::search::run(site, small_proxy, random),
            Self::Subscriptions => {
                [address, small_proxy].into_iter().try_for_each(|address| sessions::subscribe(site, address, random))
            }
            Self::TrackedKeys => sessions::track_keys(site, small_proxy, random),
            Self::TrackedPrefixes => [address, small_proxy]
                .into_iter()
                .try_for_each(|address| sessions::track_prefixes(site, address, random)),
            Self::BlockedClients => sessions::block(site, random),
            Self::DistinctScripts => sessions::compile_scripts(site, random),
            Self::CrossShardReads => sessions::read_across_shards(site, small_proxy, random),
            Self::SmallProxy => write_together(site, small_proxy, random)
                .and_then(|()| stall(site, small_proxy, random))
                .and_then(|_stalled| read_together(site, small_proxy, &["GET hot"], random)),
        };
        outcome.map_err(|error| format!("{self:?}: a client has lost its connection: {error}"))
    }

    /// Changes the cluster before the clients of a step start.
    pub fn begin(self, site: &mut Site, random: &mut Random) -> Verdict {
        if self.needs_spare_node() && !site.layout().has_spare_node() {
            println!("  no node is spare");
            return Ok(());
        }
        let is_node_lost = matches!(self, Self::Kill | Self::NewReplicas);
        if self.needs_spare_node() || is_node_lost && random.below(2) == 0 {
            Dataset::fill(site, random).map_err(|error| error.to_string())?;
        }
        let name = one_of(random, &site.layout().names());
        match self {
            Self::Kill => site.kill_node(name),
            Self::Replay => {
                store_sessions(site).map_err(|error| error.to_string())?;
                site.kill_node(name);
            }
            Self::NewReplicas => {
                site.kill_node(name);
                site.erase_disk(name);
            }
            Self::Repair => site.lose_node(name),
            Self::RemovedNode => site.edit(|layout| layout.nodes.retain(|(other, _)| *other != name)),
            Self::MoreReplicas => site.edit(|layout| layout.replicas += 1),
            Self::Move => return move_slots(site, random),
            Self::SlowBackup => {
                fill(site, random).map_err(|error| error.to_string())?;
                site.start_backup(magnitude(random, 100_000, 3_000_000));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Writes values of one size with `SET`. Every other one expires, so that volatile policies have something to evict.
struct Writer {
    client: Client,
    value: Vec<u8>,
}

impl Writer {
    fn new(site: &Site, value_bytes: u64) -> io::Result<Self> {
        Ok(Self { client: Client::connect(site.address())?, value: vec![b'v'; value_bytes as usize] })
    }

    /// How many keys take so much memory.
    fn keys_for(&self, bytes: u64) -> u64 {
        const KEY_OVERHEAD_BYTES: u64 = 100;
        (bytes / (self.value.len() as u64 + KEY_OVERHEAD_BYTES)).clamp(1, WRITES_MAX)
    }

    /// Writes these keys, about 1 MiB at a time. Returns `false` if it has stopped because memory is full.
    fn write(&mut self, prefix: &str, numbers: impl Iterator<Item = u64>) -> io::Result<bool> {
        for batch in Vec::from_iter(numbers).chunks(self.keys_for(MIB) as usize) {
            let mut pipeline = Pipeline::default();
            for number in batch {
                let key = format!("{prefix}:{number}");
                let words: [&[u8]; 5] = [b"SET", key.as_bytes(), &self.value, b"EX", b"9999"];
                pipeline.add(&words[..if number % 2 == 0 { 5 } else { 3 }]);
            }
            if self.client.exchange(&pipeline)?.iter().any(|reply| reply.starts_with("-OOM")) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn delete(&mut self, prefix: &str, numbers: impl Iterator<Item = u64>) -> io::Result<()> {
        for batch in Vec::from_iter(numbers).chunks(10_000) {
            let mut pipeline = Pipeline::default();
            for number in batch {
                pipeline.add(&[b"DEL", format!("{prefix}:{number}").as_bytes()]);
            }
            self.client.exchange(&pipeline)?;
        }
        Ok(())
    }
}

fn draw_writer(site: &Site, random: &mut Random) -> io::Result<Writer> {
    let value_bytes = magnitude(random, 200, MIB);
    println!("  values of {value_bytes} bytes");
    Writer::new(site, value_bytes)
}

/// It deletes some keys afterwards, because a full cluster would refuse most of the later loads.
fn fill(site: &Site, random: &mut Random) -> io::Result<()> {
    let mut writer = draw_writer(site, random)?;
    let keys = writer.keys_for(site.scenario.container_bytes() * TRAFFIC_CONTAINERS);
    writer.write("fill", 0..keys)?;
    let kept_one_in = one_of(random, &[2, 3, 10]);
    writer.delete("fill", (0..keys).filter(|number| number % kept_one_in != 0))
}

fn overwrite(site: &Site, random: &mut Random) -> io::Result<()> {
    let mut writer = draw_writer(site, random)?;
    let keys = writer.keys_for(site.scenario.data_bytes() * one_of(random, &[5, 45, 90]) / 100);
    let writes = writer.keys_for(magnitude(random, 32 * MIB, site.scenario.container_bytes() * TRAFFIC_CONTAINERS));
    writer.write("overwrite", (0..writes).map(|number| number % keys)).map(drop)
}

fn turn_over(site: &Site, random: &mut Random) -> io::Result<()> {
    let mut writer = draw_writer(site, random)?;
    let keys = writer.keys_for(site.scenario.data_bytes() * one_of(random, &[60, 90]) / 100);
    for tag in ["{a}", "{b}", "{c}", "{d}"] {
        writer.write(tag, 0..keys)?;
        writer.delete(tag, 0..keys)?;
    }
    Ok(())
}

fn shift_sizes(site: &Site, random: &mut Random) -> io::Result<()> {
    const KEPT_ONE_IN: u64 = 12;
    let mut value_bytes = magnitude(random, 400, 2000);
    println!("  values from {value_bytes} bytes on");
    for round in 0..5 {
        let mut writer = Writer::new(site, value_bytes)?;
        let keys = writer.keys_for(site.scenario.data_bytes() / 3 * 2);
        let prefix = format!("size{round}");
        writer.write(&prefix, 0..keys)?;
        writer.delete(&prefix, (0..keys).filter(|number| number % KEPT_ONE_IN != 1))?;
        value_bytes = value_bytes * 7 / 5;
    }
    Ok(())
}

/// The bitmaps that exist at one time fit the limit.
fn create_bitmaps(site: &Site, random: &mut Random) -> io::Result<()> {
    let bytes = magnitude(random, MIB, site.scenario.unit_bytes());
    let (kept, mut client) = (site.scenario.data_bytes() / bytes, Client::connect(site.address())?);
    // With hash tags, one shard after another holds all the data.
    let has_tags = random.below(2) == 0;
    println!("  {kept} bitmaps of {bytes} bytes, with hash tags: {has_tags}");
    let key =
        |number: u64| if has_tags { format!("seen:{{{}}}{number}", number / kept) } else { format!("seen:{number}") };
    for number in 0..16 * kept {
        let lines =
            [format!("DEL {}", key(number.wrapping_sub(kept))), format!("SETBIT {} {} 1", key(number), 8 * bytes - 1)];
        client.exchange(&Pipeline::of(&lines.map(|line| words(&line))))?;
    }
    Ok(())
}

/// A client of database 1, and how many of its keys nearly fill a node.
fn session_writer(site: &Site) -> io::Result<(Writer, u64)> {
    let mut writer = Writer::new(site, 1000)?;
    writer.client.ask(&[b"SELECT", b"1"])?;
    let keys = writer.keys_for(site.scenario.data_bytes() / 10 * 9);
    Ok((writer, keys))
}

fn store_sessions(site: &Site) -> io::Result<()> {
    let (mut writer, keys) = session_writer(site)?;
    writer.write("session", 0..keys).map(drop)
}

/// The reports between the renewals make a snapshot due.
fn renew_sessions(site: &Site) -> io::Result<()> {
    let ((mut writer, keys), report) = (session_writer(site)?, vec![b'r'; MIB as usize / 2]);
    for batch in Vec::from_iter((0..4).flat_map(|_| 0..keys)).chunks(2000) {
        let mut pipeline = Pipeline::default();
        pipeline.add(&[b"SET", b"report", &report]);
        batch.iter().for_each(|number| pipeline.add(&[b"EXPIRE", format!("session:{number}").as_bytes(), b"9999"]));
        writer.client.exchange(&pipeline)?;
    }
    Ok(())
}

fn write_in_rounds(site: &Site, random: &mut Random) -> io::Result<()> {
    let (clients, value) = (magnitude(random, 4, CLIENTS_MAX), vec![b'v'; magnitude(random, 100, 30_000) as usize]);
    let traffic_bytes = site.scenario.container_bytes() * TRAFFIC_CONTAINERS;
    let mut pipeline = Pipeline::default();
    for number in 0..(traffic_bytes / value.len() as u64).min(WRITES_MAX) / clients / 2 {
        let [first, second] = ["a", "b"].map(|side| format!("round:{side}{number}"));
        pipeline.add(&[b"MSET", first.as_bytes(), &value, second.as_bytes(), &value]);
        pipeline.add(&[b"GET", first.as_bytes()]);
    }
    println!("  {clients} clients, {} bytes: {:?}", value.len(), together(site.address(), clients, &pipeline));
    Ok(())
}

/// How many clients send how many requests for a value of which size.
struct Crowd {
    clients: u64,
    depth: u64,
    value: Vec<u8>,
}

impl Crowd {
    fn draw(site: &Site, random: &mut Random) -> Self {
        let traffic_bytes = site.scenario.container_bytes() * TRAFFIC_CONTAINERS;
        let clients = magnitude(random, 4, CLIENTS_MAX);
        let value_bytes = magnitude(random, 10_000, site.scenario.unit_bytes() / 2).min(traffic_bytes / clients);
        let depth = (traffic_bytes / clients / value_bytes).min(1000);
        println!("  {clients} clients, each with {depth} requests for {value_bytes} bytes");
        Self { clients, depth, value: vec![b'v'; value_bytes as usize] }
    }

    /// Stores the value, and returns what each client sends to read it.
    fn reads(&self, site: &Site, lines: &[&str]) -> io::Result<Pipeline> {
        Client::connect(site.address())?.ask(&[b"SET", b"hot", &self.value])?;
        let commands = lines.iter().cycle().take(lines.len() * self.depth as usize);
        Ok(Pipeline::of(&Vec::from_iter(commands.map(|line| words(line)))))
    }
}

fn write_together(site: &Site, address: &str, random: &mut Random) -> io::Result<()> {
    let crowd = Crowd::draw(site, random);
    let mut pipeline = Pipeline::default();
    for number in 0..crowd.depth {
        pipeline.add(&[b"SET", format!("crowd:{}", number % 8).as_bytes(), &crowd.value]);
    }
    println!("  {:?}", together(address, crowd.clients, &pipeline));
    Ok(())
}

fn read_together(site: &Site, address: &str, lines: &[&str], random: &mut Random) -> io::Result<()> {
    let crowd = Crowd::draw(site, random);
    println!("  {:?}", together(address, crowd.clients, &crowd.reads(site, lines)?));
    Ok(())
}

/// Returns clients that have sent their reads, and read no reply.
fn stall(site: &Site, address: &str, random: &mut Random) -> io::Result<Vec<Client>> {
    let crowd = Crowd::draw(site, random);
    let reads = crowd.reads(site, &["GET hot"])?;
    let mut stalled = Vec::new();
    for _ in 0..crowd.clients {
        let client = Client::connect(address)?;
        // The proxy may close a connection that does not read.
        drop(client.send(&reads));
        stalled.push(client);
    }
    Ok(stalled)
}

/// One crowd is woken by the entry, and a second one is served at once.
fn wake_together(site: &Site, random: &mut Random) -> io::Result<()> {
    let crowd = Crowd::draw(site, random);
    let read = Pipeline::of(&[words("XREAD BLOCK 5000 STREAMS feed 0")]);
    let mut writer = Client::connect(site.address())?;
    let mut waiting = Vec::new();
    for _ in 0..crowd.clients {
        let client = Client::connect(site.address())?;
        client.send(&read)?;
        waiting.push(client);
    }
    writer.ask(&[b"XADD", b"feed", b"*", b"field", &crowd.value])?;
    println!("  {:?}", together(site.address(), crowd.clients, &read));
    writer.ask(&[b"DEL", b"feed"]).map(drop)
}

fn store_large_string(site: &Site, random: &mut Random) -> io::Result<()> {
    let bytes = magnitude(random, site.scenario.unit_bytes() / 2, 2 * site.scenario.container_bytes());
    let mut pipeline = Pipeline::default();
    pipeline.add(&[b"SET", b"large", &vec![b'v'; bytes as usize]]);
    pipeline.add(&[b"GET", b"large"]);
    // The proxy closes the connection of a request that is too long.
    println!("  {bytes} bytes: {:?}", together(site.address(), 1, &pipeline));
    Client::connect(site.address())?.ask(&[b"DEL", b"large"]).map(drop)
}

fn move_slots(site: &mut Site, random: &mut Random) -> Verdict {
    if random.below(2) == 0 {
        Dataset::fill(site, random).map_err(|error| error.to_string())?;
    }
    let before = site.layout().shards;
    let shards = if before > 1 && random.below(2) == 0 { before / 2 } else { before + 1 };
    println!("  from {before} to {shards} shards");
    site.edit(|layout| layout.shards = shards);
    Ok(())
}
