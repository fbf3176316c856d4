//! Replays a Redis AOF on standalone keyspaces, to compute the data that Redis would hold after loading it.
//!
//! An import can then write keys, which is idempotent, rather than commands, which are not. This also keeps commands that do not suit the
//! cluster away from it: `SWAPDB`, `FLUSHALL`, and scripts on keys of arbitrary slots. As in Redis during loading, nothing expires.
//!
//! A key that could not be loaded, or on which a command failed, is *spoiled*: its value becomes a marker that holds the reason. The marker
//! is renamed, moved, overwritten and deleted like any value, and keys derived from it are spoiled too.
//!
//! The keyspaces are tiered, so the caller may move their records to a store between two commands. All methods then block on its reads.

mod foreign;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::keyspace::commands::json::may_round_in_redis;
use crate::keyspace::entry::Entry;
use crate::keyspace::rdb::file::RdbKey;
use crate::keyspace::rdb::{ValueContents, decode_libraries, dump};
use crate::keyspace::store::cold::{Depth, ReadError, Reader};
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::tier::BlockingError;
use crate::keyspace::value::ExpireAt;
use crate::keyspace::value::bloom::BloomError;
use crate::keyspace::value::{Collection, Json, Stream, StreamId, Value};
use crate::keyspace::{ImportedAdd, KeyWriter, Keyspace, imported_add};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, KeyFlag, resolve_replicated};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, request_of};
use crate::protocol::script::{CallHead, ScriptFlags, Sha, registry_slot};
use crate::topology::slot::redis_cluster_slot;
use crate::topology::{Database, Epoch, Level, LogTime, Selection, Spread};
pub use foreign::ForeignEffect;

/// Each AOF database maps to this database in its own keyspace. It is whole (single-slot), so a command can combine any keys.
const SELECTION: Selection = Selection { is_import: true, ..Spread(0).selection(0) };
const DATABASE: Database = SELECTION.database;
/// A marker is a stream with a consumer group named this plus the reason. Non-stream commands fail on it, and stream commands preserve it.
const MARKER: &[u8] = b"\0pontoon: spoiled\0";
/// Limited because each database takes memory, even when empty.
const DATABASES_MAX: usize = 1024;
const REASON_BYTES_MAX: usize = 200;
const NOTES_MAX: usize = 100;
const PERHAPS_CREATED: &str = "a command of the AOF that is not known here may have created it";

pub struct AofReplay {
    /// The base time for relative expiries.
    now: LogTime,
    databases: BTreeMap<u32, Keyspace>,
    /// Hashes of the names that unknown commands may have created, in any database. Such a key is spoiled when a command uses it.
    perhaps_created: BTreeSet<u64>,
    /// Holds the function libraries.
    registry: Keyspace,
    scripts: BTreeMap<Sha, Vec<u8>>,
    notes: BTreeSet<String>,
    reply: Vec<u8>,
    /// The names that documents written with `FPHA` have had, in any database.
    narrowed: BTreeSet<Vec<u8>>,
}

/// A key after the replay.
#[derive(Debug, PartialEq, Eq)]
pub enum ReplayedKey<'a> {
    /// The key as Redis had it.
    Whole(RdbKey),
    /// Its database, its name, and why its value is not known.
    Spoiled(u32, &'a [u8], String),
}

/// Why a replay cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum AofError {
    /// The AOF uses an implausible number of databases.
    #[error("it uses more than {DATABASES_MAX} databases")]
    TooManyDatabases,
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl AofReplay {
    pub fn new(now: LogTime) -> Self {
        let mut registry = Keyspace::new(0);
        registry.rise(Level::NEWEST);
        registry.own(registry_slot(), Epoch(1));
        let (databases, perhaps_created, scripts, notes, reply, narrowed) = Default::default();
        Self { now, databases, perhaps_created, registry, scripts, notes, reply, narrowed }
    }

    /// Calls `each` with every key that a command reads or writes. Returns false if it may access other keys too.
    pub fn names_in(args: Args<'_>, each: impl FnMut(&[u8])) -> bool {
        let Ok(spec) = resolve_replicated(args) else {
            args.from(1).for_each(each);
            return !matches!(ForeignEffect::of(args), ForeignEffect::FlushSlots(_) | ForeignEffect::AnyKey);
        };
        spec.key_positions(args).map(|at| args.get(at)).for_each(each);
        !matches!(spec.name, "flushall" | "flushdb" | "swapdb" | "sort" | "eval" | "evalsha")
    }

    pub fn load(&mut self, key: &RdbKey) -> Result<(), AofError> {
        let value = ValueContents::of_payload(&key.payload);
        let value = value.map_or_else(|error| marker(&error.to_string()), ValueContents::into_value);
        self.put(key.database, &key.name, value, key.expire_at_ms.and_then(ExpireAt::new))
    }

    /// Marks a key's value as unknown. An earlier reason is kept.
    pub fn spoil(&mut self, database: u32, name: &[u8], reason: &str) -> Result<(), AofError> {
        if self.reason(database, name)?.is_some() { Ok(()) } else { self.put(database, name, marker(reason), None) }
    }

    pub fn load_library(&mut self, code: &[u8]) {
        self.function(&request_of(&[b"FUNCTION", b"LOAD", b"REPLACE", code]));
    }

    /// Registers a script for `EVALSHA`.
    pub fn load_script(&mut self, source: &[u8]) {
        self.scripts.insert(Sha::of(source), source.to_vec());
    }

    /// Executes a command other than `SELECT`, `MULTI` and `EXEC`.
    pub fn execute(&mut self, database: u32, args: Args<'_>) -> Result<(), AofError> {
        let Ok(spec) = resolve_replicated(args) else { return self.unknown(database, args) };
        for name in spec.key_positions(args).map(|at| args.get(at)) {
            if !self.perhaps_created.is_empty()
                && self.perhaps_created.contains(&xxh3_64(name))
                && !self.has(database, name)?
            {
                self.spoil(database, name, PERHAPS_CREATED)?;
            }
        }
        if matches!(spec.name, "rename" | "renamenx" | "copy") && self.narrowed.contains(args.get(1)) {
            self.narrowed.insert(args.get(2).to_vec());
        }
        let number = |at: usize| parse_i64(args.get(at)).and_then(|number| u32::try_from(number).ok());
        match spec.name {
            "flushall" => (self.databases, self.perhaps_created) = Default::default(),
            "flushdb" => drop(self.databases.remove(&database)),
            "swapdb" => number(1).zip(number(2)).into_iter().for_each(|(one, other)| self.swap(one, other)),
            "script|load" => self.load_script(args.get(2)),
            "function|load" | "function|delete" | "function|flush" | "function|restore" => self.function(args.bytes()),
            "move" | "copy" => self.transfer(database, spec.id, args)?,
            "eval" | "evalsha" => self.evaluate(database, spec, args)?,
            "xadd" if let Some(add) = imported_add(args) => {
                if let ImportedAdd::Plain(words) = add {
                    self.write(database, spec, args, &request_of(&words))?;
                }
            }
            // An import leaves out the messages that a stream remembers.
            "xidmprecord" => {}
            _ if spec.is_write() => self.write(database, spec, args, args.bytes())?,
            // Pub/sub, `PING` and `SCRIPT FLUSH` do not affect an import.
            _ => {}
        }
        Ok(())
    }

    /// Visits all keys, in an order that does not depend on which are cold.
    pub fn visit_keys<E: From<ReadError>>(
        &self,
        mut visit: impl FnMut(ReplayedKey<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.visit_records(Depth::Value, |database, record| {
            visit(match reason_of(&record.value) {
                Some(reason) => ReplayedKey::Spoiled(database, record.key(), reason),
                None => ReplayedKey::Whole(RdbKey {
                    database,
                    name: record.key().to_vec(),
                    expire_at_ms: record.expire_at().map(ExpireAt::get),
                    payload: dump(&record.value, SlotTime::default()),
                }),
            })
        })
    }

    pub fn keyspaces(&self) -> impl Iterator<Item = &Keyspace> {
        self.databases.values()
    }

    /// For checkpoints, and for dropping records.
    pub fn keyspaces_mut(&mut self) -> impl Iterator<Item = &mut Keyspace> {
        self.databases.values_mut()
    }

    pub fn key_count(&self) -> u64 {
        self.databases.values().map(|keyspace| keyspace.usage().keys).sum()
    }

    /// The sources of the libraries.
    pub fn libraries(&mut self) -> Vec<Vec<u8>> {
        self.function(&request_of(&[b"FUNCTION", b"DUMP"]));
        let payload = self.reply.splitn(2, |byte| *byte == b'\n').nth(1).and_then(|rest| rest.strip_suffix(b"\r\n"));
        let sources = decode_libraries(payload.expect("a string"), usize::MAX).expect("what was just dumped");
        sources.into_iter().map(Vec::from).collect()
    }

    /// Warnings about skipped data that is not tied to a key, one sentence each.
    pub fn notes(&self) -> impl Iterator<Item = &str> {
        self.notes.iter().map(String::as_str)
    }

    fn note(&mut self, note: String) {
        if self.notes.len() < NOTES_MAX {
            self.notes.insert(note);
        }
    }

    fn open(&mut self, database: u32) -> Result<&mut Keyspace, AofError> {
        if self.databases.len() >= DATABASES_MAX && !self.databases.contains_key(&database) {
            return Err(AofError::TooManyDatabases);
        }
        Ok(self.databases.entry(database).or_insert_with(|| {
            let (mut keyspace, home) = (Keyspace::new(0), DATABASE.slot(b""));
            keyspace.rise(Level::NEWEST);
            keyspace.store.set_tiered(u64::MAX);
            keyspace.own(home, Epoch(1));
            keyspace.with_keys(DATABASE, |keyspace| keyspace.set_hold(&[home], Some(0)));
            keyspace
        }))
    }

    /// Fetches a key, and calls `run` on its database.
    fn with_key<R>(
        &mut self,
        database: u32,
        name: &[u8],
        run: impl FnOnce(&mut KeyWriter<'_>) -> R,
    ) -> Result<R, AofError> {
        let keyspace = self.open(database)?;
        if keyspace.has_cold_keys() {
            let (reader, position) = (Reader::new(keyspace.view()), keyspace.position(name));
            keyspace.store.change(DATABASE.slot(b""), DATABASE, |data| {
                reader.fetch_into(data.table_mut(DATABASE), position, Depth::Value)
            });
            reader.check()?;
        }
        let result = keyspace.with_keys(DATABASE, run);
        drop(keyspace.take_garbage());
        Ok(result)
    }

    fn put(&mut self, database: u32, name: &[u8], value: Value, at: Option<ExpireAt>) -> Result<(), AofError> {
        self.with_key(database, name, |keys| keys.put(name, value, at))
    }

    fn has(&mut self, database: u32, name: &[u8]) -> Result<bool, AofError> {
        Ok(self.databases.contains_key(&database) && self.with_key(database, name, |keys| keys.peek(name).is_some())?)
    }

    /// The keys of all databases whose names pass a test.
    fn find(&self, test: impl Fn(&[u8]) -> bool) -> Result<Vec<(u32, Vec<u8>)>, ReadError> {
        let mut found = Vec::new();
        self.visit_records(Depth::Head, |database, record| {
            let name = record.key();
            found.extend(test(name).then(|| (database, name.to_vec())));
            Ok::<(), ReadError>(())
        })?;
        Ok(found)
    }

    fn visit_records<E: From<ReadError>>(
        &self,
        depth: Depth,
        mut visit: impl FnMut(u32, &Record) -> Result<(), E>,
    ) -> Result<(), E> {
        for (&database, keyspace) in &self.databases {
            let (reader, data) = (Reader::new(keyspace.view()), keyspace.slot(DATABASE.slot(b"")));
            for (_, record) in data.into_iter().flat_map(|data| reader.records_of(data, depth)) {
                visit(database, &record)?;
            }
            reader.check()?;
        }
        Ok(())
    }

    /// Why a key is spoiled, if it is.
    fn reason(&mut self, database: u32, name: &[u8]) -> Result<Option<String>, AofError> {
        if !self.databases.contains_key(&database) {
            return Ok(None);
        }
        self.with_key(database, name, |keys| reason_of(&keys.peek(name)?.value))
    }

    /// Applies a request. If it fails, the keys that it was to change are spoiled.
    fn write(&mut self, database: u32, spec: &CommandSpec, args: Args<'_>, request: &[u8]) -> Result<(), AofError> {
        if spec.group == CommandGroup::Json && self.may_round(database, spec, args)? {
            return self.fail(database, spec, args, "Redis may have rounded its result to a narrow float");
        }
        let (now, mut reply) = (self.now, std::mem::take(&mut self.reply));
        let mut error = apply(self.open(database)?, now, request, &mut reply)?;
        if spec.group == CommandGroup::Bloom {
            // An item's error ends an array. The server has had the same one only if the filter does not scale.
            let last =
                String::from_utf8_lossy(&reply).lines().last().and_then(|it| it.strip_prefix('-').map(String::from));
            error = last.or(error).filter(|error| *error != BloomError::Full.to_string());
        }
        // Redis logs these commands only if they change something.
        let is_unchanged = match spec.name {
            "json.set" | "json.merge" => reply == b"$-1\r\n",
            "json.del" | "json.forget" | "json.clear" => reply == b":0\r\n",
            // With a legacy path, it returns the element.
            "json.arrpop" if reply.starts_with(b"$") => false,
            _ => spec.group == CommandGroup::Json && has_only_nulls(&reply),
        };
        if is_unchanged && self.has(database, args.get(1))? {
            error = Some("it has changed the server's document, but changes nothing here".to_owned());
        }
        let is_emptied = matches!(spec.name, "json.del" | "json.forget")
            && args.len() > 2
            && !matches!(args.get(2), b"$" | b".")
            && !is_unchanged
            && !self.has(database, args.get(1))?;
        if is_emptied {
            self.note(
                "JSON.DEL has emptied a document: Redis 8 deletes it, as here, but RedisJSON 2 keeps it".to_owned(),
            );
        }
        self.reply = reply;
        error.map_or(Ok(()), |error| self.fail(database, spec, args, &error))
    }

    fn may_round(&mut self, database: u32, spec: &CommandSpec, args: Args<'_>) -> Result<bool, AofError> {
        let is_narrowed = self.narrowed.contains(args.get(1));
        if spec.name == "json.set" && (4..args.len()).any(|at| args.is(at, "fpha")) {
            self.narrowed.insert(args.get(1).to_vec());
        }
        self.with_key(database, args.get(1), |keys| {
            let document = keys.peek(args.get(1)).and_then(|record| Json::of(&record.value));
            document.is_some_and(|document| may_round_in_redis(spec.name, args, document, is_narrowed))
        })
    }

    fn fail(&mut self, database: u32, spec: &CommandSpec, args: Args<'_>, error: &str) -> Result<(), AofError> {
        let inherited =
            spec.key_positions(args).find_map(|at| self.reason(database, args.get(at)).transpose()).transpose()?;
        let reason = inherited.unwrap_or_else(|| format!("{} of the AOF failed: {error}", spec.name.to_uppercase()));
        let mut keys = spec.key_positions(args);
        while let Some((at, flags)) = keys.next_with_flags() {
            if !flags.has(KeyFlag::Ro) {
                self.spoil(database, args.get(at), &reason)?;
            }
        }
        // A script may change keys that it does not name.
        if spec.key_positions(args).next().is_none() {
            self.note(reason);
        }
        Ok(())
    }

    /// Handles a command of a module or a newer server, by spoiling every key that it may have changed.
    fn unknown(&mut self, database: u32, args: Args<'_>) -> Result<(), AofError> {
        let name = args.name()[..args.name().len().min(REASON_BYTES_MAX)].to_ascii_uppercase();
        let reason = if matches!(&name[..], b"FT.CREATE" | b"FT._CREATEIFNX") {
            crate::protocol::search::INDEXES_NOT_COPIED.to_owned()
        } else {
            format!("the AOF has the command {}, which is not known here", name.escape_ascii())
        };
        match ForeignEffect::of(args) {
            ForeignEffect::Keys(names) => return names.iter().try_for_each(|name| self.spoil(database, name, &reason)),
            ForeignEffect::FlushSlots(slots) => {
                for (database, name) in
                    self.find(|name| slots.iter().any(|it| it.contains(&redis_cluster_slot(name))))?
                {
                    self.with_key(database, &name, |keys| _ = keys.remove(&name))?;
                }
                return Ok(());
            }
            ForeignEffect::AnyArgument => {
                for (at, name) in args.from(1).enumerate() {
                    // A module's first argument is nearly always a key, so it is reported by name even if it is new.
                    if self.has(database, name)? || at == 0 && foreign::module_of(args).is_some() {
                        self.spoil(database, name, &reason)?;
                    } else {
                        self.perhaps_created.insert(xxh3_64(name));
                    }
                }
            }
            ForeignEffect::AnyKey => {
                self.find(|_| true)?.iter().try_for_each(|(database, name)| self.spoil(*database, name, &reason))?;
            }
            ForeignEffect::Metadata => {}
        }
        self.note(reason);
        Ok(())
    }

    fn function(&mut self, request: &[u8]) {
        let applied = apply(&mut self.registry, self.now, request, &mut self.reply);
        if let Some(error) = applied.expect("the registry has no cold keys") {
            self.note(format!("a library of functions: {error}"));
        }
    }

    /// Runs a script. Before Redis 5, an AOF contains scripts rather than their effects.
    fn evaluate(&mut self, database: u32, spec: &CommandSpec, args: Args<'_>) -> Result<(), AofError> {
        let sha = if spec.name == "eval" {
            Some(Sha::of(args.get(1))).inspect(|_| self.load_script(args.get(1)))
        } else {
            Sha::parse(args.get(1))
        };
        let Some((&sha, source)) = sha.and_then(|sha| self.scripts.get_key_value(&sha)) else {
            return self.fail(database, spec, args, "its script is not in the file");
        };
        let (flags, mut call) = (ScriptFlags::of_script(source).unwrap_or_default(), Vec::new());
        let home = DATABASE.home();
        CallHead { sha, flags, home, source: Some(source), ..CallHead::default() }.write(args, &mut call);
        self.write(database, spec, args, &call)
    }

    fn swap(&mut self, one: u32, other: u32) {
        let taken = [(other, self.databases.remove(&one)), (one, self.databases.remove(&other))];
        self.databases.extend(taken.into_iter().filter_map(|(number, keyspace)| Some((number, keyspace?))));
    }

    /// `MOVE` and `COPY`, which may go from one keyspace to another.
    fn transfer(&mut self, database: u32, command: CommandId, args: Args<'_>) -> Result<(), AofError> {
        let is_move = command == CommandId::Move;
        let option = |word| (3..args.len()).rfind(|at| args.is(*at, word));
        let number = if is_move { Some(args.get(2)) } else { option("db").and_then(|at| args.from(at + 1).next()) };
        let target = number.and_then(parse_i64).and_then(|number| u32::try_from(number).ok()).unwrap_or(database);
        let (from, to) = (args.get(1), args.get(if is_move { 1 } else { 2 }));
        if option("replace").is_none() && self.has(target, to)? {
            return Ok(());
        }
        let found = self.with_key(database, from, |keyspace| {
            let found = keyspace.peek(from).map(|record| (record.value.clone(), record.expire_at()));
            if is_move {
                keyspace.remove(from);
            }
            found
        })?;
        found.map_or(Ok(()), |(value, expire_at)| self.put(target, to, value, expire_at))
    }
}

/// Whether a JSON command's reply lists no match that it has changed, as an array or as JSON text.
fn has_only_nulls(reply: &[u8]) -> bool {
    let reply = String::from_utf8_lossy(reply);
    let mut rest = reply.lines().skip(1);
    if reply.starts_with('*') {
        return rest.all(|line| line == "$-1");
    }
    let listed = rest.next().and_then(|text| text.strip_prefix('[')?.strip_suffix(']'));
    listed.is_some_and(|listed| listed.split_terminator(',').all(|it| it == "null"))
}

/// Applies a request, and returns its error reply, if any.
fn apply(
    keyspace: &mut Keyspace,
    time: LogTime,
    request: &[u8],
    reply: &mut Vec<u8>,
) -> Result<Option<String>, ReadError> {
    reply.clear();
    let (seen, selection) = (u64::MAX, SELECTION);
    let entry = Entry::Write { time, seed: 0, resp3: false, identity: None, seen, selection, request };
    let applied = keyspace.apply_blocking(&entry, reply);
    drop(keyspace.take_garbage());
    Ok(match (applied, reply.split_first()) {
        (Err(BlockingError::Read(error)), _) => return Err(error),
        (_, Some((b'-', text))) => {
            Some(String::from_utf8_lossy(&text[..text.len().min(REASON_BYTES_MAX)]).trim_end().to_owned())
        }
        (Ok(_), Some(_)) => None,
        _ => Some("it cannot be executed".to_owned()),
    })
}

fn marker(reason: &str) -> Value {
    let mut stream = Stream::default();
    stream.add_group(&[MARKER, reason.as_bytes()].concat(), StreamId::MIN, None);
    stream.into_value()
}

fn reason_of(value: &Value) -> Option<String> {
    let Value::Stream(stream) = value else { return None };
    let reason = stream.groups().find_map(|(name, _)| name.strip_prefix(MARKER))?;
    Some(String::from_utf8_lossy(reason).into_owned())
}
