//! `--compare`: compares the keys of a source with those of the cluster, by decoded content and expiry, and their function libraries.
//!
//! The source may be live, with the cluster slightly behind it, so keys that differ are rechecked. A key that keeps changing in the source
//! is counted as *changing*, not as different. An expired key counts as absent on both sides.
//!
//! [`repair`] walks the same way, but rewrites each key that differs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, bail};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::account::key_text;
use super::args::SourceAddress;
use super::connection::is_refusal;
use super::job::ImportJob;
use super::meter::ImportPhase;
use super::redis::scan::{DumpReader, LIST_LIBRARIES, library_sources, scan_page};
use super::source::{KeySink, KeySource, Reread, SourceKey};
use super::writer::ClusterWriter;
use crate::keyspace::rdb::ValueContents;
use crate::keyspace::rdb::file::translate;
use crate::net::lock;
use crate::net::resp_client::{ErrorReply, RespConnection, RespValue};
use crate::protocol::errors;
use crate::protocol::script::library_name;
use crate::tools::workspace::SpillingSet;

const BATCH_KEYS: usize = 256;
const BATCH_BYTES: usize = 8 << 20;
/// The tolerance for expiry times, since some sources report only a TTL or whole seconds.
const EXPIRY_SLACK_MS: u64 = 2000;
/// The delay before each recheck, so that the cluster can catch up.
const POLL_PAUSE: Duration = Duration::from_secs(1);
const RECHECKS: usize = 2;
/// The maximum number of keys to recheck. More differences than this are not caused by lag.
const SUSPECTS_MAX: usize = 100_000;
const NAMED_MAX: usize = 20;
/// How many values are decoded before a cutover stops the source's writes.
const SAMPLED_KEYS: u64 = 100;
/// The type name of a value that cannot be decoded.
const UNREADABLE: &str = "other";

#[derive(Debug, Default, Serialize)]
pub struct ImportComparison {
    /// Whether all keys were compared, and the cluster was scanned for extra keys.
    is_whole: bool,
    /// The number of compared keys by type, in the source and in the cluster.
    types: BTreeMap<&'static str, [u64; 2]>,
    pub different: u64,
    changing: u64,
    /// The databases and names of the changing keys.
    #[serde(skip)]
    changing_keys: Vec<(u32, Vec<u8>)>,
    /// The keys that a pass has rewritten or deleted.
    #[serde(skip)]
    pub repaired: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub different_libraries: u64,
    /// Why the libraries were not compared, if a server has refused to list them.
    #[serde(skip_serializing_if = "Option::is_none")]
    libraries_unknown: Option<String>,
    /// The cluster's queues and groups, which no source can have.
    #[serde(skip_serializing_if = "is_zero")]
    queues_left_out: u64,
    /// The first differences.
    examples: Vec<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The properties of a key that are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Summary {
    type_name: &'static str,
    digest: u128,
    flags: u32,
    expire_at_ms: Option<u64>,
}

/// A key that differed, with the source's version of it.
struct Suspect {
    database: u32,
    name: Vec<u8>,
    theirs: Option<Summary>,
}

#[derive(Debug, thiserror::Error)]
#[error("enough keys were compared")]
struct Enough;

struct Comparer<'a, 'w> {
    job: &'a ImportJob,
    /// Set if it repairs what differs.
    writer: Option<&'w mut ClusterWriter<'a>>,
    connection: Option<RespConnection>,
    keys_max: Option<u64>,
    /// Hashes of the source's keys.
    seen: SpillingSet,
    /// The databases in which the source has keys.
    databases: BTreeSet<u32>,
    /// The pending keys, all from one database.
    batch: Vec<SourceKey>,
    batch_bytes: usize,
    suspects: Vec<Suspect>,
    /// The code of the source's libraries.
    libraries: Vec<Vec<u8>>,
    /// The number of missing keys that were attributed to evictions.
    excused: u64,
    found: ImportComparison,
}

/// Compares all keys, or the first `keys_max`.
pub fn run(job: &ImportJob, source: &mut dyn KeySource, keys_max: Option<u64>) -> Result<ImportComparison> {
    let mut comparer = Comparer::new(job, None, keys_max)?;
    comparer.walk(source)?;
    let has_libraries = matches!(job.args.sources.first(), Some(SourceAddress::Redis { .. } | SourceAddress::Path(_)));
    if comparer.found.is_whole && has_libraries && job.takes_everything() && !job.args.switch {
        comparer.compare_libraries()?;
    }
    comparer.conclude(source)
}

/// Compares only the keys that kept changing during an earlier comparison.
pub fn recheck(job: &ImportJob, source: &mut dyn KeySource, earlier: ImportComparison) -> Result<ImportComparison> {
    let mut comparer = Comparer::new(job, None, None)?;
    let suspect = |(database, name)| Suspect { database, name, theirs: None };
    comparer.suspects = earlier.changing_keys.into_iter().map(suspect).collect();
    comparer.conclude(source)
}

/// Compares all keys and libraries, and makes each that differs what the source has delivered.
pub fn repair<'a>(
    job: &'a ImportJob,
    source: &mut dyn KeySource,
    writer: &mut ClusterWriter<'a>,
) -> Result<ImportComparison> {
    writer.drain()?;
    job.meter.passed_keys.store(0, Relaxed);
    let mut comparer = Comparer::new(job, Some(writer), None)?;
    comparer.walk(source)?;
    let Comparer { libraries, found, .. } = comparer;
    writer.drain()?;
    match &found.libraries_unknown {
        Some(reason) => job.leave_out(0, None, reason)?,
        None if job.takes_everything() => job.libraries.replace_all(job, &libraries)?,
        None => {}
    }
    Ok(found)
}

/// Fails if one of the source's first values cannot be decoded, although the import has not left it out.
pub fn check_readable(job: &ImportJob, source: &mut dyn KeySource) -> Result<()> {
    match source.read(None, &mut ReadabilityCheck { job, keys_left: SAMPLED_KEYS }) {
        Err(error) if error.is::<Enough>() => Ok(()),
        read => read,
    }
}

struct ReadabilityCheck<'a> {
    job: &'a ImportJob,
    keys_left: u64,
}

impl KeySink for ReadabilityCheck<'_> {
    fn key(&mut self, key: SourceKey) -> Result<()> {
        if let Err(reason) = contents_of(&key)
            && self.job.map.target(key.database).is_some()
            && !lock(&self.job.account).explains(key.database, &key.name)
        {
            let name = key_text(key.database, &key.name.escape_ascii().to_string());
            bail!("no switch: the source's DUMP of {name} cannot be read ({reason}), so its keys cannot be compared");
        }
        self.keys_left -= 1;
        if self.keys_left == 0 { bail!(Enough) } else { Ok(()) }
    }

    fn library(&mut self, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn left_out(&mut self, _: u32, _: Option<&[u8]>, _: &str) -> Result<()> {
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {}
}

impl<'a, 'w> Comparer<'a, 'w> {
    fn new(job: &'a ImportJob, writer: Option<&'w mut ClusterWriter<'a>>, keys_max: Option<u64>) -> Result<Self> {
        job.meter.enter(0, ImportPhase::Comparing);
        let (databases, batch, suspects, libraries, found) = Default::default();
        let (seen, connection) = (SpillingSet::new(&job.work_options()?), None);
        Ok(Self {
            job,
            writer,
            connection,
            keys_max,
            seen,
            databases,
            batch,
            batch_bytes: 0,
            suspects,
            libraries,
            excused: 0,
            found,
        })
    }

    fn walk(&mut self, source: &mut dyn KeySource) -> Result<()> {
        match source.read(None, self) {
            Ok(()) => self.found.is_whole = true,
            Err(error) if error.is::<Enough>() => {}
            Err(error) => return Err(error),
        }
        self.compare_batch()?;
        if self.found.is_whole && !self.job.args.merge { self.find_others() } else { Ok(()) }
    }

    /// The cluster's keys. A queue counts as absent.
    fn ours(&mut self, database: u32, names: &[Vec<u8>]) -> Result<Vec<Option<SourceKey>>> {
        Ok(self.ours_and_queues(database, names)?.0)
    }

    fn ours_and_queues(&mut self, database: u32, names: &[Vec<u8>]) -> Result<(Vec<Option<SourceKey>>, u64)> {
        let reader = DumpReader { knows_dates: true, clock: &self.job.clock };
        let has_flags =
            matches!(self.job.args.sources.first(), Some(SourceAddress::Memcached(_) | SourceAddress::GoBeansDb(_)));
        let target = self.job.map.target(database).expect("only databases with a target are compared");
        self.job.persist(&self.job.target, &mut self.connection, |connection| {
            connection.select(target.number())?;
            names.iter().for_each(|name| reader.push(connection, name));
            let (mut keys, mut queues) = (Vec::new(), 0);
            for name in names {
                let dump = match connection.reply()? {
                    RespValue::Error(error) if error == errors::NO_DUMP_FORM => {
                        queues += 1;
                        RespValue::Nil
                    }
                    dump => dump.or_error()?,
                };
                keys.push(reader.key(database, name, dump, connection.success()?)?);
            }
            if has_flags {
                keys.iter().flatten().for_each(|key| connection.push(&[b"MC.FLAGS", &key.name[..]]));
                for key in keys.iter_mut().flatten() {
                    key.flags = match connection.reply()? {
                        RespValue::Error(error) if !error.starts_with("WRONGTYPE") => bail!(ErrorReply(error)),
                        reply => reply.into_integer().ok().and_then(|flags| u32::try_from(flags).ok()),
                    };
                }
            }
            Ok((keys, queues))
        })
    }

    fn compare_batch(&mut self) -> Result<()> {
        let (batch, _) = (std::mem::take(&mut self.batch), std::mem::take(&mut self.batch_bytes));
        let Some(database) = batch.first().map(|key| key.database) else { return Ok(()) };
        let names: Vec<Vec<u8>> = batch.iter().map(|key| key.name.clone()).collect();
        for (ours, theirs) in self.ours(database, &names)?.into_iter().zip(batch) {
            let (ours, summary) = (ours.as_ref().map(summarize), Some(summarize(&theirs)));
            self.judge(Suspect { database, name: theirs.name.clone(), theirs: summary }, Some(&theirs), ours)?;
        }
        let meter = &self.job.meter;
        if self.writer.is_some() { &meter.passed_keys } else { &meter.keys }.fetch_add(names.len() as u64, Relaxed);
        Ok(())
    }

    /// Looks for keys that only the cluster has, in the databases that the source has keys in.
    fn find_others(&mut self) -> Result<()> {
        let job = self.job;
        for (database, target) in job.map.pairs() {
            if !self.databases.contains(&database) && !job.claimed().contains(&(database, target)) {
                continue;
            }
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                job.check()?;
                let listed;
                (cursor, listed) =
                    job.persist(&job.target, &mut self.connection, |it| scan_page(it, target.number(), &from))?;
                let mut names = Vec::new();
                for name in listed {
                    if job.wants(database, &name) && !self.seen.contains(hash_of(database, &name))? {
                        names.push(name);
                    }
                }
                let (keys, queues) = self.ours_and_queues(database, &names)?;
                self.found.queues_left_out += queues;
                for key in keys.into_iter().flatten() {
                    let ours = summarize(&key);
                    self.judge(Suspect { database, name: key.name, theirs: None }, None, Some(ours))?;
                }
            }
        }
        Ok(())
    }

    fn compare_libraries(&mut self) -> Result<()> {
        let ours = match library_sources(self.job.ask_anywhere(&LIST_LIBRARIES)) {
            _ if self.found.libraries_unknown.is_some() => return Ok(()),
            Err(error) if is_refusal(&error) => {
                return self.libraries_unknown(&format!("the cluster's libraries: {error:#}"));
            }
            sources => sources?,
        };
        let mut by_name: BTreeMap<Vec<u8>, [Option<&[u8]>; 2]> = BTreeMap::new();
        for (side, sources) in [&self.libraries, &ours].into_iter().enumerate() {
            for code in sources {
                // A library for another engine goes by its first line.
                let first_line = || code.iter().copied().take_while(|byte| *byte != b'\n').collect();
                by_name.entry(library_name(code).unwrap_or_else(|_| first_line())).or_default()[side] = Some(code);
            }
        }
        for (name, sides) in by_name {
            let difference = match sides {
                [Some(theirs), Some(ours)] if theirs != ours => "has other code",
                [Some(_), None] => "is missing",
                // A cluster that is shared has the libraries of other applications too.
                [None, _] if !self.job.args.merge && !self.job.args.names_targets() => "is not in the source",
                _ => continue,
            };
            self.found.different_libraries += 1;
            if self.found.examples.len() < NAMED_MAX {
                self.found.examples.push(format!("library {} {difference}", name.escape_ascii()));
            }
        }
        Ok(())
    }

    /// `delivered` is the source's key, which `key` summarizes.
    fn judge(&mut self, key: Suspect, delivered: Option<&SourceKey>, ours: Option<Summary>) -> Result<()> {
        if ours.is_none() && lock(&self.job.account).explains(key.database, &key.name) {
            return Ok(());
        }
        let evicted = lock(&self.job.account).evicted();
        match difference(key.theirs, ours, self.job.clock.wall().get()) {
            Some(_) if let Some(writer) = &mut self.writer => {
                self.found.repaired += 1;
                match delivered {
                    Some(delivered) => writer.key(delivered)?,
                    None => writer.delete(key.database, &key.name)?,
                }
            }
            Some(_) if ours.is_none() && self.excused < evicted => self.excused += 1,
            Some(_) if self.suspects.len() < SUSPECTS_MAX => self.suspects.push(key),
            difference => self.count(&key, ours, difference),
        }
        Ok(())
    }

    /// Gives the keys that differed some time to become equal.
    fn conclude(mut self, source: &mut dyn KeySource) -> Result<ImportComparison> {
        for look in 1..=RECHECKS {
            if !self.suspects.is_empty() {
                self.job.pause(POLL_PAUSE)?;
                self.reread(source, look == RECHECKS)?;
            }
        }
        Ok(self.found)
    }

    fn reread(&mut self, source: &mut dyn KeySource, is_last: bool) -> Result<()> {
        for mut key in std::mem::take(&mut self.suspects) {
            self.job.check()?;
            let ours =
                self.ours(key.database, std::slice::from_ref(&key.name))?.pop().flatten().as_ref().map(summarize);
            let before = key.theirs;
            key.theirs = match source.reread(key.database, &key.name)? {
                Reread::Unchanged => before,
                Reread::Absent => None,
                Reread::Found(found) => Some(summarize(&found)),
            };
            let now_ms = self.job.clock.wall().get();
            match difference(key.theirs, ours, now_ms) {
                Some(_) if !is_last => self.suspects.push(key),
                Some(_) if difference(before, key.theirs, now_ms).is_some() => {
                    self.found.changing += 1;
                    self.found.changing_keys.push((key.database, key.name));
                }
                difference => self.count(&key, ours, difference),
            }
        }
        Ok(())
    }

    fn count(&mut self, key: &Suspect, ours: Option<Summary>, difference: Option<&str>) {
        for (side, summary) in [key.theirs, ours].into_iter().enumerate() {
            if let Some(summary) = summary.filter(|_| difference.is_some() || key.theirs.and(ours).is_some()) {
                self.found.types.entry(summary.type_name).or_default()[side] += 1;
            }
        }
        let Some(difference) = difference else { return };
        self.found.different += 1;
        if self.found.examples.len() < NAMED_MAX {
            self.found
                .examples
                .push(format!("{} {difference}", key_text(key.database, &key.name.escape_ascii().to_string())));
        }
    }
}

impl KeySink for Comparer<'_, '_> {
    fn key(&mut self, key: SourceKey) -> Result<()> {
        self.job.check()?;
        if !self.job.wants(key.database, &key.name) {
            return Ok(());
        }
        let Some(target) = self.job.map.target(key.database) else {
            return self.job.leave_out_unmapped(key.database, Some(&key.name));
        };
        if self.writer.is_some() {
            self.job.claim(target)?;
        }
        if self.keys_max == Some(0) {
            bail!(Enough);
        }
        if !self.seen.insert(hash_of(key.database, &key.name))? {
            return Ok(());
        }
        self.databases.insert(key.database);
        self.keys_max = self.keys_max.map(|left| left - 1);
        let is_full = self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES;
        if is_full || self.batch.first().is_some_and(|first| first.database != key.database) {
            self.compare_batch()?;
        }
        self.batch_bytes += key.payload.len();
        self.batch.push(key);
        Ok(())
    }

    fn library(&mut self, code: &[u8]) -> Result<()> {
        self.libraries.push(code.to_vec());
        Ok(())
    }

    fn libraries_unknown(&mut self, reason: &str) -> Result<()> {
        self.found.libraries_unknown = Some(reason.to_owned());
        Ok(())
    }

    fn left_out(&mut self, database: u32, name: Option<&[u8]>, reason: &str) -> Result<()> {
        self.job.leave_out(database, name, reason)
    }

    fn progress(&mut self, done: u64, total: u64) {
        self.job.meter.update(0, |part| (part.done, part.total) = (done, total));
    }
}

impl ImportComparison {
    pub fn lines(&self) -> Vec<String> {
        let row =
            |(name, [theirs, ours]): (&&str, &[u64; 2])| vec![name.to_string(), theirs.to_string(), ours.to_string()];
        let mut lines = crate::protocol::prose::table(&["TYPE", "SOURCE", "CLUSTER"], self.types.iter().map(row));
        lines.extend(self.examples.iter().cloned());
        lines.extend((self.changing > 0).then(|| format!("{} keys change too often to be compared", self.changing)));
        let queues = self.queues_left_out;
        lines.extend((queues > 0).then(|| format!("queues and groups of the cluster that were left out: {queues}")));
        lines.extend(self.libraries_unknown.iter().map(|reason| format!("not compared: {reason}")));
        let keys: u64 = self.types.values().map(|[theirs, _]| theirs).sum();
        lines.push(match (self.different, self.is_whole && self.changing == 0) {
            (0, true) => format!("all {keys} keys are equal"),
            (0, false) => format!("the {keys} keys that were compared are equal"),
            (different, _) => format!("{different} keys differ"),
        });
        let libraries = self.different_libraries;
        lines.extend((libraries > 0).then(|| format!("libraries that differ: {libraries}")));
        lines
    }
}

fn contents_of(key: &SourceKey) -> Result<ValueContents, String> {
    let payload = translate(&key.payload).map_err(|reason| reason.to_string())?;
    ValueContents::of_payload(&payload).map_err(|reason| reason.to_string())
}

fn summarize(key: &SourceKey) -> Summary {
    let (type_name, digest) = match contents_of(key) {
        Ok(contents) => (contents.type_name(), contents.digest()),
        Err(_) => (UNREADABLE, xxhash_rust::xxh3::xxh3_128(&key.payload)),
    };
    Summary { type_name, digest, flags: key.flags.unwrap_or(0), expire_at_ms: key.expire_at_ms }
}

/// Describes how the cluster's key differs from the source's, if it does.
fn difference(theirs: Option<Summary>, ours: Option<Summary>, now_ms: u64) -> Option<&'static str> {
    let is_ending = |key: Summary| key.expire_at_ms.is_some_and(|at| at <= now_ms + EXPIRY_SLACK_MS);
    match (theirs, ours) {
        _ if theirs.is_none_or(is_ending) && ours.is_none_or(is_ending) && theirs.and(ours).is_none() => None,
        (Some(theirs), Some(ours)) if theirs.type_name == UNREADABLE && theirs.digest != ours.digest => {
            Some("has a payload in the source that cannot be read")
        }
        (Some(theirs), Some(ours)) if theirs.type_name != ours.type_name => Some("has another type"),
        (Some(theirs), Some(ours)) if theirs.digest != ours.digest => Some("has another value"),
        (Some(theirs), Some(ours)) if theirs.flags != ours.flags => Some("has other flags"),
        (Some(theirs), Some(ours)) => match (theirs.expire_at_ms, ours.expire_at_ms) {
            (None, None) => None,
            (Some(theirs), Some(ours)) if theirs.abs_diff(ours) <= EXPIRY_SLACK_MS => None,
            _ => Some("has another expiry"),
        },
        (Some(_), None) => Some("is missing"),
        (None, _) => Some("is not in the source"),
    }
}

pub fn hash_of(database: u32, name: &[u8]) -> u64 {
    xxh3_64_with_seed(name, u64::from(database))
}
