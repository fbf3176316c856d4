//! The script registry: `SCRIPT` and `FUNCTION`, executed by the shard that owns the hidden database. The registry is stored in a few
//! ordinary keys there, so it is replicated, snapshotted and migrated like any data.

use std::collections::{BTreeMap, BTreeSet};

use super::super::rdb::{self, RdbError};
use super::super::value::{Collection, Hash, Text, Value};
use super::api::Dialect;
use super::interpreter::functions_of;
use super::shared::SHARED;
use super::sources::SourceKind;
use crate::keyspace::cost::prices;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::store::table::Table;
use crate::keyspace::{KeyWriter, Keyspace, Store};
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{
    LibraryRecord, LookupReply, ScriptError, ScriptOffer, ScriptsReport, Sha, ShareOutcome, TOO_MANY_SCRIPTS,
    library_name,
};
use crate::protocol::{errors, glob};
use crate::topology::compact::CollectMap;
use crate::topology::history::{REGISTRY_LIMITS_FROM, SHARING_FROM};
use crate::topology::{Database, Level};

/// A hash from SHA to source.
pub const SCRIPTS: &[u8] = b"scripts";
/// The sum of the lengths of those sources. It is missing until the first load at `REGISTRY_LIMITS_FROM`.
const SCRIPT_BYTES: &[u8] = b"scripts:bytes";
pub const LOADED_SCRIPTS_MAX: usize = 100_000;
pub const LOADED_BYTES_MAX: u64 = 128 << 20;
/// The date of the last `SCRIPT FLUSH`.
const FLUSHED: &[u8] = b"scripts:flushed";
/// A hash from name to [`LibraryRecord`].
const LIBRARIES: &[u8] = b"libraries";
/// Bounded because every proxy worker holds all libraries, and `FUNCTION RESTORE` compiles them within one entry.
const LIBRARIES_BYTES_MAX: usize = 3 << 20;

type Done = Result<(), ScriptError>;
/// Encoded libraries by their names.
type Libraries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Read access to the registry's keys.
#[derive(Clone, Copy)]
pub(super) struct Registry<'a>(&'a Store);

impl Store {
    pub(super) const fn registry(&self) -> Registry<'_> {
        Registry(self)
    }
}

impl<'a> Registry<'a> {
    /// Answers a read-only subcommand.
    pub(super) fn read(self, spec: &CommandSpec, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Done {
        match spec.name {
            "script|exists" => self.look_up(args).write(reply),
            "function|list" => self.list_libraries(args, reply)?,
            "function|dump" => reply.bulk(&rdb::dump_libraries(self.libraries().values().map(|it| it.source))),
            "function|stats" => write_stats(&self.libraries(), reply),
            _ => {
                let mut error = Vec::new();
                errors::write_subcommand_syntax(&mut error, args);
                reply.raw(&error);
            }
        }
        Ok(())
    }

    fn look_up(self, args: Args<'_>) -> LookupReply<'a> {
        let version = self.hidden(LIBRARIES).map_or(0, |record| record.version);
        let is_news = args.get(2) != version.to_le_bytes();
        let libraries = self.encoded_libraries().take_while(|_| is_news).map(|(_, library)| library).collect();
        let sources =
            args.from(3).filter_map(|sha| self.field(SCRIPTS, sha).or_else(|| self.field(SHARED, sha))).collect();
        LookupReply { flushed_ms: self.flushed_ms(), version, libraries, sources }
    }

    fn list_libraries(self, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Done {
        let (mut with_code, mut pattern, mut words) = (false, None, args.from(2));
        while let Some(word) = words.next() {
            if !with_code && word.eq_ignore_ascii_case(b"withcode") {
                with_code = true;
            } else if pattern.is_none() && word.eq_ignore_ascii_case(b"libraryname") {
                pattern = Some(words.next().ok_or("ERR library name argument was not given")?);
            } else {
                return Err(ScriptError::quoting("ERR Unknown argument ", word, ""));
            }
        }
        let mut libraries = self.libraries();
        let matcher = glob::Matcher::at_level(pattern, self.0.level()).ignoring_case();
        libraries.retain(|name, _| matcher.matches(name));
        matcher.finish()?;
        reply.array(libraries.len());
        libraries.iter().for_each(|(name, library)| write_library(name, library, with_code, reply));
        Ok(())
    }

    pub(super) fn hidden(self, key: &[u8]) -> Option<&'a Record> {
        self.0.record(FullKey::new(Database::HIDDEN, key))
    }

    pub(super) fn field(self, key: &[u8], name: &[u8]) -> Option<&'a [u8]> {
        Some(Hash::of(&self.hidden(key)?.value)?.get(name)?.value)
    }

    pub(super) fn number(self, key: &[u8]) -> Option<u64> {
        let Value::String(text) = &self.hidden(key)?.value else { return None };
        text.as_integer().map(i64::unsigned_abs)
    }

    pub(super) fn flushed_ms(self) -> u64 {
        self.number(FLUSHED).unwrap_or(0)
    }

    fn encoded_libraries(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let all = self.hidden(LIBRARIES).and_then(|record| Hash::of(&record.value));
        all.into_iter().flat_map(Hash::iter).map(|field| (field.name, field.value))
    }

    fn libraries(self) -> BTreeMap<&'a [u8], LibraryRecord<'a>> {
        self.encoded_libraries().filter_map(|(name, library)| Some((name, LibraryRecord::read(library)?))).collect_map()
    }
}

impl Keyspace {
    /// Registry sizes and script metrics, or `None` if all are zero.
    pub fn scripts_report(&self) -> Option<ScriptsReport> {
        let [loaded, shared, libraries] = [SCRIPTS, SHARED, LIBRARIES]
            .map(|key| self.registry().hidden(key).map_or(0, |record| record.value.stream_size()));
        let super::ScriptCounts { runs, over_budget, foreign_keys, .. } = self.script_counts();
        Some(ScriptsReport { loaded, shared, libraries, runs, over_budget, foreign_keys })
            .filter(|it| *it != ScriptsReport::default())
    }
}

impl KeyWriter<'_> {
    /// Applies a logged subcommand.
    pub(super) fn apply_to_registry(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        steps_left: &mut u64,
        reply: &mut ReplyWriter<'_>,
    ) -> Done {
        let has_mode = args.len() == 2 || args.len() == 3 && (args.is(2, "sync") || args.is(2, "async"));
        match spec.name {
            "script|load" => {
                let sha = Sha::of(args.get(2));
                if self.registry().field(SCRIPTS, &sha.0).is_none() {
                    self.reserve_for_script(args.get(2).len())?;
                    self.edit_collection(SCRIPTS, |all: &mut Hash| (Changed::Yes, all.put(&sha.0, args.get(2), None)));
                }
                reply.bulk(&sha.hex());
                return Ok(());
            }
            "script|exists" if self.level() >= SHARING_FROM => {
                let Some(offers) = ScriptOffer::all_in(args) else { return self.registry().read(spec, args, reply) };
                ShareOutcome::write_all(offers.map(|offer| self.share_script(offer)), reply);
                return Ok(());
            }
            "script|flush" if has_mode => {
                let date_ms = self
                    .log_time()
                    .get()
                    .saturating_add_signed(self.clock().distance_ms)
                    .max(self.registry().flushed_ms() + 1);
                self.set_number(FLUSHED, date_ms);
                self.remove(SCRIPTS);
                self.remove(SCRIPT_BYTES);
                self.flush_shared_scripts();
            }
            "script|flush" => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
            "function|flush" if has_mode => drop(self.remove(LIBRARIES)),
            "function|flush" if args.len() == 3 => return Err(errors::FUNCTION_FLUSH_MODE.into()),
            "function|delete" => {
                self.registry().field(LIBRARIES, args.get(2)).ok_or("ERR Library not found")?;
                self.edit_collection(LIBRARIES, |all: &mut Hash| (Changed::Yes, all.remove(args.get(2))));
            }
            "function|load" => return self.load_library(args, steps_left).map(|name| reply.bulk(&name)),
            "function|restore" if args.len() <= 4 => self.restore_libraries(args, steps_left)?,
            _ => return self.registry().read(spec, args, reply),
        }
        reply.ok();
        Ok(())
    }

    /// Accounts for the source of a script about to be loaded, or fails if that would exceed a limit.
    fn reserve_for_script(&mut self, length: usize) -> Done {
        if self.level() < REGISTRY_LIMITS_FROM {
            return Ok(());
        }
        let all = self.registry().hidden(SCRIPTS).and_then(|record| Hash::of(&record.value));
        let sum = || all.into_iter().flat_map(Hash::iter).map(|field| field.value.len() as u64).sum();
        let bytes = self.registry().number(SCRIPT_BYTES).unwrap_or_else(sum) + length as u64;
        if all.map_or(0, Hash::len) >= LOADED_SCRIPTS_MAX || bytes > LOADED_BYTES_MAX {
            let limits = format!("{LOADED_SCRIPTS_MAX} scripts and {} MiB", LOADED_BYTES_MAX >> 20);
            let cure = "Pass data in KEYS and ARGV, and remove the scripts with SCRIPT FLUSH";
            return Err(ScriptError(format!("{TOO_MANY_SCRIPTS}: the limit is {limits}. {cure}").into()));
        }
        self.set_number(SCRIPT_BYTES, bytes);
        Ok(())
    }

    fn load_library(&mut self, args: Args<'_>, steps_left: &mut u64) -> Result<Vec<u8>, ScriptError> {
        let last = args.len() - 1;
        if let Some(at) = (2..last).find(|at| !args.is(*at, "replace")) {
            return Err(ScriptError::quoting("ERR Unknown option given: ", args.get(at), ""));
        }
        let name = library_name(args.get(last))?;
        if last == 2 && self.registry().field(LIBRARIES, &name).is_some() {
            return Err(ScriptError::quoting("ERR Library '", &name, "' already exists"));
        }
        let library = library_of(args.get(last), self.level(), steps_left)?;
        self.add_libraries(&Libraries::from([(name.clone(), library)]), false)?;
        Ok(name)
    }

    fn restore_libraries(&mut self, args: Args<'_>, steps_left: &mut u64) -> Done {
        let appends = args.len() == 3 || args.is(3, "append");
        if !appends && !args.is(3, "replace") && !args.is(3, "flush") {
            return Err("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".into());
        }
        let sources = rdb::decode_libraries(args.get(2), LIBRARIES_BYTES_MAX).map_err(|error| match error {
            RdbError::Footer => "ERR DUMP payload version or checksum are wrong".into(),
            RdbError::Malformed(_) => "ERR given type is not a function".into(),
            RdbError::TooLarge | RdbError::FilterTooLarge => too_large(),
        })?;
        let mut new = Libraries::new();
        for source in &sources {
            let name = library_name(source)?;
            if new.contains_key(&name) || appends && self.registry().field(LIBRARIES, &name).is_some() {
                return Err(ScriptError::quoting("ERR Library ", &name, " already exists"));
            }
            new.insert(name, library_of(source, self.level(), steps_left)?);
        }
        self.add_libraries(&new, args.is(3, "flush"))
    }

    /// Adds the libraries atomically.
    fn add_libraries(&mut self, new: &Libraries, replaces_all: bool) -> Done {
        let staying = self.registry().encoded_libraries().filter(|(name, _)| !replaces_all && !new.contains_key(*name));
        let all: Vec<&[u8]> = staying.map(|(_, library)| library).chain(new.values().map(Vec::as_slice)).collect();
        if all.iter().map(|library| library.len()).sum::<usize>() > LIBRARIES_BYTES_MAX {
            return Err(too_large());
        }
        let mut names = BTreeSet::new();
        let mut functions = all.into_iter().filter_map(LibraryRecord::read).flat_map(|library| library.functions);
        if let Some(twice) = functions.find(|function| !names.insert(function.name.to_ascii_lowercase())) {
            return Err(ScriptError::quoting("ERR Function ", &twice.name, " already exists"));
        }
        drop(functions);
        if replaces_all {
            self.remove(LIBRARIES);
        }
        for (name, library) in new {
            self.edit_collection(LIBRARIES, |all: &mut Hash| (Changed::Yes, all.put(name, library, None)));
        }
        Ok(())
    }

    pub(super) fn set_number(&mut self, key: &[u8], number: u64) {
        self.put(key, Value::String(Text::integer(number.cast_signed())), None);
    }
}

/// The sources of the libraries in the table of the hidden database.
pub fn library_sources(table: &Table, seed: u64) -> impl Iterator<Item = &[u8]> {
    let all = table.find(HashPosition::of_key(LIBRARIES, seed), LIBRARIES).and_then(|record| Hash::of(&record.value));
    all.into_iter().flat_map(Hash::iter).filter_map(|field| Some(LibraryRecord::read(field.value)?.source))
}

/// Compiles a library and runs its body, charging the entry's budget.
fn library_of(source: &[u8], level: Level, steps_left: &mut u64) -> Result<Vec<u8>, ScriptError> {
    let paid = steps_left.checked_sub(prices::of_source(source) + prices::RUN_STEPS);
    *steps_left = paid.ok_or("ERR FUNCTION LOAD timeout")?;
    let functions = functions_of(&SourceKind::Library.compile(source)?, Dialect::at(level), steps_left)?;
    Ok(LibraryRecord { source, functions }.encode())
}

fn too_large() -> ScriptError {
    errors::too_large("the sum of all libraries", LIBRARIES_BYTES_MAX).as_str().into()
}

fn write_library(name: &[u8], library: &LibraryRecord<'_>, with_code: bool, reply: &mut ReplyWriter<'_>) {
    reply.map(3 + usize::from(with_code));
    [b"library_name", name, b"engine", b"LUA", b"functions"].iter().for_each(|word| reply.bulk(word));
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        [b"name", &function.name[..], b"description"].iter().for_each(|word| reply.bulk(word));
        reply.bulk_or_null(function.description.as_deref());
        reply.bulk(b"flags");
        reply.set(function.flags.names().count());
        function.flags.names().for_each(|name| reply.simple(name));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(library.source);
    }
}

fn write_stats(libraries: &BTreeMap<&[u8], LibraryRecord<'_>>, reply: &mut ReplyWriter<'_>) {
    reply.map(2);
    reply.bulk(b"running_script");
    reply.null();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(libraries.len() as i64);
    reply.bulk(b"functions_count");
    reply.integer(libraries.values().map(|library| library.functions.len() as i64).sum());
}
