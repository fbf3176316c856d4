//! Reads Redis with `SCAN` and `DUMP`: for servers that do not accept replicas, for `--merge`, and for `--compare`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::super::connection::is_refusal;
use super::super::job::ImportJob;
use super::super::source::{KeySink, KeySource, Reread, SourceKey};
use super::pool::DuplicateFinder;
use super::server::RedisMaster;
use crate::net::Clock;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{RespConnection, RespValue};
use crate::topology::compact::CollectMap;

pub const LIST_LIBRARIES: [&str; 3] = ["FUNCTION", "LIST", "WITHCODE"];
/// The `COUNT` of each `SCAN`. The source's clients wait while a page's `DUMP`s run.
const PAGE_KEYS: &str = "256";
/// The size of the values that are requested at once. Their replies count toward the source's memory limit, and could make it evict keys.
const BATCH_BYTES: i64 = 1 << 20;
/// The assumed size of a key if the source does not report it.
const UNKNOWN_KEY_BYTES: i64 = 16 << 10;
/// The modules that keep all their data in keys.
const KEY_ONLY_MODULES: [&str; 6] = ["bf", "json", "lua", "ReJSON", "timeseries", "vectorset"];

/// Scans the masters of a source, one at a time.
pub struct RedisScan<'a> {
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    connections: Vec<Option<RespConnection>>,
    /// Set while several sources are read.
    duplicates: Option<DuplicateFinder>,
}

/// Reads keys with their expiries.
#[derive(Clone, Copy)]
pub struct DumpReader<'a> {
    /// Whether the server supports `PEXPIRETIME`. Otherwise its TTLs are added to the local clock.
    pub knows_dates: bool,
    pub clock: &'a Clock,
}

/// The position from which a scan resumes.
#[derive(Serialize, Deserialize)]
struct Mark {
    /// The slots of each master. If they change, keys may have moved to a master that was already read.
    #[serde(default)]
    slots: Vec<Vec<RangeInclusive<u16>>>,
    master: usize,
    /// Identifies the server process, since a cursor is not valid in another one.
    run_id: String,
    database: u32,
    cursor: String,
    keys: u64,
    /// The number of keys in this database when its scan began.
    #[serde(default)]
    size: u64,
}

impl<'a> RedisScan<'a> {
    pub fn new(job: &'a ImportJob, masters: &'a [RedisMaster]) -> Self {
        Self { job, masters, connections: masters.iter().map(|_| None).collect(), duplicates: None }
    }

    fn ask<T>(&mut self, master: usize, attempt: impl FnMut(&mut RespConnection) -> Result<T>) -> Result<T> {
        self.masters[master].ask(self.job, &mut self.connections[master], attempt)
    }

    /// Splits names into batches for [`Self::read_keys`].
    pub fn small_batches<'k>(
        &mut self,
        master: usize,
        database: u32,
        names: &'k [Vec<u8>],
    ) -> Result<Vec<&'k [Vec<u8>]>> {
        self.ask(master, |connection| small_batches(connection, names, |name| (database, name)))
    }

    /// Reads keys of one master, with `None` for each that does not exist.
    pub fn read_keys(&mut self, master: usize, database: u32, names: &[Vec<u8>]) -> Result<Vec<Option<SourceKey>>> {
        let reader = self.masters[master].reader(self.job);
        self.ask(master, |connection| reader.read(connection, database, names))
    }

    /// Delivers the keys of one database, starting at a mark.
    fn read_database(&mut self, at: &mut Mark, total: u64, to: &mut dyn KeySink) -> Result<()> {
        let (job, reader) = (self.job, self.masters[at.master].reader(self.job));
        loop {
            job.check()?;
            let mut is_new = self.connections[at.master].is_none();
            let mut size_after_restart = None;
            let (cursor, count, keys) = self.ask(at.master, |connection| {
                if std::mem::replace(&mut is_new, true) {
                    // Reading every key would otherwise disturb the source's eviction order. Servers before Redis 7.2 reject this.
                    connection.push(&["CLIENT", "NO-TOUCH", "ON"]);
                    connection.reply()?;
                    let run_id = ServerInfo::ask(connection, "server")?.text("run_id").to_owned();
                    if run_id != at.run_id {
                        if !at.run_id.is_empty() {
                            let info = ServerInfo::ask(connection, "keyspace")?;
                            let found = info.databases().find(|(database, _)| *database == at.database);
                            size_after_restart = Some(found.map_or(0, |(_, keys)| keys));
                        }
                        at.run_id = run_id;
                        "0".clone_into(&mut at.cursor);
                    }
                }
                let (cursor, mut names) = scan_page(connection, at.database, &at.cursor)?;
                let count = names.len() as u64;
                names.retain(|name| job.wants(at.database, name));
                let mut keys = Vec::new();
                for batch in small_batches(connection, &names, |name| (at.database, name))? {
                    keys.extend(reader.read(connection, at.database, batch)?);
                }
                Ok((cursor, count, keys))
            })?;
            if let Some(size) = size_after_restart.filter(|size| 2 * size < at.size && !job.args.allow_shrink) {
                bail!(
                    "{} has restarted with {size} of the {} keys in database {}, so the copy is incomplete. To keep it as it is, run \
                     `pontoon import --release`. To continue with the keys that are left, add --allow-shrink",
                    self.masters[at.master].endpoint().address,
                    at.size,
                    at.database
                );
            }
            for key in keys.into_iter().flatten() {
                if let Some(duplicates) = &mut self.duplicates {
                    duplicates.check(job, &self.masters[..=at.master], key.database, &key.name)?;
                }
                to.key(key)?;
            }
            at.keys += count;
            to.progress(at.keys, total);
            let Some(cursor) = cursor else { return Ok(()) };
            at.cursor = cursor;
            to.mark(&serde_json::to_string(at)?);
        }
    }

    /// Fails if a server is a replica that may have old data, or none.
    fn check_synchronized(&mut self, master: usize) -> Result<()> {
        let info = self.ask(master, |connection| ServerInfo::ask(connection, "replication"))?;
        ensure!(
            info.text("master_link_status") != "down",
            "{} is a replica that is not synchronized with its master, so it may lack keys: name the master, wait for \
             the replica, or promote it with REPLICAOF NO ONE",
            self.masters[master].endpoint().address
        );
        Ok(())
    }

    /// The selected databases of a server that may have keys, each with its number of keys.
    fn databases(&mut self, master: usize, to: &mut dyn KeySink) -> Result<BTreeMap<u32, u64>> {
        let text = self.ask(master, |connection| connection.ask(&["INFO", "keyspace"])?.into_text())?;
        let lines = text.lines().filter(|line| line.starts_with("db")).count();
        let has_section = text.to_ascii_lowercase().contains("# keyspace");
        let mut databases: BTreeMap<_, _> = ServerInfo::of(RespValue::Text(text.into()))?.databases().collect_map();
        // Other implementations of the protocol report their keys late, differently, or not at all.
        let is_listed = databases.len() == lines && (has_section || lines > 0);
        let named = self.job.args.db.iter().filter(|_| !is_listed).map(|pair| pair.source.into());
        named.chain([0]).for_each(|database| _ = databases.entry(database).or_default());
        if !is_listed && self.job.args.db.is_empty() {
            to.left_out(0, None, "databases other than 0, which the source does not list: name each with --db")?;
        }
        databases.retain(|database, _| self.job.wants_database(*database));
        Ok(databases)
    }

    /// Delivers a server's libraries, except those in `seen`. The masters of a Redis Cluster need not have the same ones.
    fn read_libraries(&mut self, master: usize, seen: &mut BTreeSet<Vec<u8>>, to: &mut dyn KeySink) -> Result<()> {
        let sources = match library_sources(self.ask(master, |connection| connection.ask(&LIST_LIBRARIES))) {
            Err(error) if is_refusal(&error) => {
                return to.libraries_unknown(&format!("libraries of functions, if there are any: {error:#}"));
            }
            sources => sources?,
        };
        for code in sources {
            if seen.insert(code.clone()) {
                to.library(&code)?;
            }
        }
        Ok(())
    }

    /// Reports the modules that may keep data beside the keys, which only a snapshot would show.
    fn report_modules(&mut self, to: &mut dyn KeySink) -> Result<()> {
        let mut try_ask = |words: &[&str]| {
            self.ask(0, |connection| {
                connection.push(words);
                Ok(connection.reply()?)
            })
        };
        let info = try_ask(&["INFO", "modules"])?.into_text().unwrap_or_default();
        for name in info.lines().filter_map(|line| line.strip_prefix("module:name=")?.split(',').next()) {
            // Search indexes are copied after the keys.
            if name != "search" && !KEY_ONLY_MODULES.contains(&name) {
                to.left_out(0, None, &format!("whatever the module {name} keeps beside its keys"))?;
            }
        }
        Ok(())
    }
}

impl KeySource for RedisScan<'_> {
    fn read(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        let (mut places, mut total) = (Vec::new(), 0);
        self.duplicates = DuplicateFinder::new(self.job)?;
        for master in 0..self.masters.len() {
            self.check_synchronized(master)?;
            for (database, keys) in self.databases(master, to)? {
                places.push((master, database, keys));
                total += keys;
            }
        }
        let slots: Vec<_> = self.masters.iter().map(|master| master.slots.clone()).collect();
        let mut mark = mark.and_then(|mark| serde_json::from_str::<Mark>(mark).ok()).filter(|mark| mark.slots == slots);
        let (first, mut keys) = mark.as_ref().map_or(((0, 0), 0), |mark| ((mark.master, mark.database), mark.keys));
        for (master, database, size) in places.into_iter().filter(|place| (place.0, place.1) >= first) {
            let begun = mark.take().filter(|_| (master, database) == first);
            let (run_id, cursor) = (String::new(), "0".to_owned());
            let mut at = begun.unwrap_or(Mark { slots: slots.clone(), master, run_id, database, cursor, keys, size });
            self.connections[master] = None;
            self.read_database(&mut at, total, to)?;
            self.check_synchronized(master)?;
            keys = at.keys;
        }
        ensure!(
            slots[0].is_empty() || RedisMaster::have_same_slots(self.masters)?,
            "slots of the Redis Cluster have moved while it was read, so keys may have been missed: run the same \
             command again"
        );
        let is_replicated_switch = self.job.args.switch && !super::follows_by_passes(self.job);
        if !self.job.takes_everything() || is_replicated_switch {
            return Ok(());
        }
        let mut seen = BTreeSet::new();
        (0..self.masters.len()).try_for_each(|master| self.read_libraries(master, &mut seen, to))?;
        if self.job.args.compare.is_some() && !self.job.args.switch { Ok(()) } else { self.report_modules(to) }
    }

    fn reread(&mut self, database: u32, name: &[u8]) -> Result<Reread> {
        let masters = self.masters;
        for master in (0..masters.len()).filter(|master| masters[*master].has(name)) {
            if let Some(key) = self.read_keys(master, database, &[name.to_vec()])?.pop().flatten() {
                return Ok(Reread::Found(key));
            }
        }
        Ok(Reread::Absent)
    }
}

impl DumpReader<'_> {
    /// Reads these keys, with `None` for each that does not exist.
    pub fn read(
        self,
        connection: &mut RespConnection,
        database: u32,
        names: &[Vec<u8>],
    ) -> Result<Vec<Option<SourceKey>>> {
        connection.select(database)?;
        names.iter().for_each(|name| self.push(connection, name));
        names.iter().map(|name| self.key(database, name, connection.success()?, connection.success()?)).collect()
    }

    /// Queues the two requests for a key: its value and its expiry.
    pub fn push(self, connection: &mut RespConnection, name: &[u8]) {
        connection.push(&[b"DUMP", name]);
        connection.push(&[if self.knows_dates { &b"PEXPIRETIME"[..] } else { b"PTTL" }, name]);
    }

    /// Builds a key from the two replies.
    pub fn key(self, database: u32, name: &[u8], dump: RespValue, time: RespValue) -> Result<Option<SourceKey>> {
        let origin_ms = if self.knows_dates { 0 } else { self.clock.wall().get() };
        let expire_at_ms = match time.into_integer()? {
            _ if dump == RespValue::Nil => return Ok(None),
            -1 => None,
            ..-1 => return Ok(None),
            ms => Some(origin_ms + ms as u64),
        };
        Ok(Some(SourceKey { database, name: name.to_vec(), expire_at_ms, payload: dump.into_bytes()?, flags: None }))
    }
}

/// Runs one `SCAN`. Returns the next cursor, or `None` after the last page, and the key names.
pub fn scan_page(
    connection: &mut RespConnection,
    database: u32,
    cursor: &str,
) -> Result<(Option<String>, Vec<Vec<u8>>)> {
    connection.select(database)?;
    let Ok([cursor, names]) = <[_; 2]>::try_from(connection.ask(&["SCAN", cursor, "COUNT", PAGE_KEYS])?.into_list()?)
    else {
        bail!("the answer to SCAN is not a cursor and keys")
    };
    let names = names.into_list()?.into_iter().map(RespValue::into_bytes).collect::<Result<_>>()?;
    Ok((Some(cursor.into_text()?).filter(|cursor| cursor != "0"), names))
}

/// Splits keys into batches whose values take about `BATCH_BYTES` at most. `locate` returns a key's database and name.
pub fn small_batches<'k, K>(
    connection: &mut RespConnection,
    keys: &'k [K],
    locate: impl Fn(&'k K) -> (u32, &'k [u8]),
) -> Result<Vec<&'k [K]>> {
    if keys.len() < 2 {
        return Ok(vec![keys]);
    }
    let mut selects = Vec::new();
    for (database, name) in keys.iter().map(locate) {
        selects.push(connection.push_select(database));
        connection.push(&[&b"MEMORY"[..], b"USAGE", name]);
    }
    let (mut batches, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (at, has_selected) in selects.into_iter().enumerate() {
        if has_selected {
            connection.success()?;
        }
        let size = match connection.reply()? {
            RespValue::Integer(size) => size.clamp(0, BATCH_BYTES),
            RespValue::Nil => 0,
            _ => UNKNOWN_KEY_BYTES,
        };
        if bytes + size > BATCH_BYTES {
            batches.push(&keys[start..at]);
            (start, bytes) = (at, 0);
        }
        bytes += size;
    }
    batches.push(&keys[start..]);
    Ok(batches)
}

/// The sources in a server's reply to [`LIST_LIBRARIES`].
pub fn library_sources(reply: Result<RespValue>) -> Result<Vec<Vec<u8>>> {
    let libraries = match reply {
        // Servers before Redis 7 have no functions.
        Err(error) if is_refusal(&error) && error.root_cause().to_string().contains("unknown") => return Ok(Vec::new()),
        reply => reply?.into_list()?,
    };
    let source_of = |library: RespValue| {
        let mut fields = library.into_list()?.into_iter();
        fields.find(|field| *field == RespValue::Text(b"library_code".to_vec()));
        fields.next().context("a library has no code")?.into_bytes()
    };
    libraries.into_iter().map(source_of).collect()
}
