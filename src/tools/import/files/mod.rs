//! Redis files as a source: an RDB, an AOF with or without an RDB preamble, or a directory of them with a manifest.
//!
//! The files are read twice. The first pass only validates them, so a corrupt file changes nothing. The second delivers keys, never
//! commands: those are [executed locally](AofReplay) on the keys that they name. All other keys of an RDB are streamed, not held in memory.
//! The replayed keys go to a [`Workspace`] when they exceed its memory.

pub mod aof;
mod compressed;
pub mod manifest;
pub mod stored;
pub mod text;

use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use xxhash_rust::xxh3::xxh3_64;

use super::job::ImportJob;
use super::meter::ImportPhase;
use super::source::{KeySink, KeySource, SourceKey};
use crate::keyspace::rdb::file::{RdbItem, RdbKey, RdbReader, begins_as_rdb};
use crate::keyspace::{AofReplay, ReplayedKey};
use crate::protocol::resp::request::Args;
use crate::tools::workspace::{SpillingSet, WorkOptions, Workspace};
use aof::{TornEnd, read_commands};
use compressed::FileContent;
use stored::{StoredFile, StoredTally};

/// The length of the EOF marker that a master sends after an RDB, and that `redis-cli --rdb -` leaves in its output.
const END_MARK_BYTES: usize = 40;
/// Progress is reported once per this many items.
const PROGRESS_EVERY: u64 = 256;

/// Files that have been validated.
pub struct RedisFiles<'a> {
    job: &'a ImportJob,
    files: Vec<StoredFile>,
    hash: u128,
    /// Hashes of the key names that commands use, or `None` if they may use any key.
    named: Option<SpillingSet>,
    work: WorkOptions,
    has_commands: bool,
    /// Set if the file is only a part of an AOF.
    missing_parts: Option<String>,
}

/// One item in a file.
enum Found<'a> {
    Item(RdbItem),
    Command(u32, Args<'a>),
    /// A torn end, with its description.
    TornEnd(String),
}

impl<'a> RedisFiles<'a> {
    /// Opens the files, and validates them by reading them to the end.
    pub fn check(job: &'a ImportJob, path: &Path) -> Result<Self> {
        let (files, work) = (open(job, path)?, job.work_options()?);
        let (mut named, mut has_commands, mut hashes) = (Some(SpillingSet::new(&work)), false, Vec::new());
        let (tally, total) = (StoredTally::default(), files.iter().map(|file| file.bytes).sum());
        job.meter.enter(0, ImportPhase::Checking);
        let mut count = 0;
        walk(job, &files, &tally, &mut |found| {
            count += 1;
            if count % PROGRESS_EVERY == 0 {
                job.meter.update(0, |part| (part.done, part.total) = (tally.bytes(), total));
            }
            let is_told = match (found, &mut named) {
                (Found::Command(_, args), Some(named)) => {
                    has_commands = true;
                    let is_told = AofReplay::names_in(args, |name| hashes.push(xxh3_64(name)));
                    hashes.drain(..).try_for_each(|hash| named.insert(hash).map(drop))?;
                    is_told
                }
                _ => true,
            };
            named.take_if(|_| !is_told);
            Ok(())
        })?;
        Ok(Self { job, files, hash: tally.hash(), named, work, has_commands, missing_parts: missing_parts(path) })
    }

    /// Whether a command may use this key, so that it must be held until the commands have run.
    fn is_named(&self, name: &[u8]) -> Result<bool> {
        let Some(named) = &self.named else { return Ok(true) };
        Ok(!named.is_empty() && named.contains(xxh3_64(name))?)
    }
}

impl KeySource for RedisFiles<'_> {
    fn read(&mut self, _: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        let (now, tally) = (self.job.clock.wall(), StoredTally::default());
        let mut workspace = Workspace::new(&self.work);
        let (mut replay, mut expired, mut count) = (AofReplay::new(now), 0_u64, 0);
        let mut hand_over = |to: &mut dyn KeySink, RdbKey { database, name, expire_at_ms, payload }| {
            expired += u64::from(expire_at_ms.is_some_and(|at| at <= now.get()) && self.job.wants(database, &name));
            to.key(SourceKey { database, name, expire_at_ms, payload, flags: None })
        };
        let bytes: u64 = self.files.iter().map(|file| file.bytes).sum();
        // For progress, a held key counts as much work as reading 100 bytes.
        let work = |keys: u64| keys * 100;
        walk(self.job, &self.files, &tally, &mut |found| {
            count += 1;
            if count % PROGRESS_EVERY == 0 {
                to.progress(tally.bytes(), bytes + work(replay.key_count()));
            }
            match found {
                Found::Command(database, args) => replay.execute(database, args)?,
                Found::Item(RdbItem::Key(key)) if self.is_named(&key.name)? => replay.load(&key)?,
                Found::Item(RdbItem::Key(key)) => hand_over(to, key)?,
                Found::Item(RdbItem::Untaken { database, name, reason }) if self.is_named(&name)? => {
                    replay.spoil(database, &name, &reason.to_string())?;
                }
                Found::Item(RdbItem::Untaken { database, name, reason }) => {
                    to.left_out(database, Some(&name), &reason.to_string())?;
                }
                Found::Item(RdbItem::Library(code)) if self.has_commands => replay.load_library(&code),
                Found::Item(RdbItem::Library(code)) => to.library(&code)?,
                Found::Item(RdbItem::Aux { name, value }) if name == b"lua" => replay.load_script(&value),
                Found::Item(RdbItem::Aux { .. }) => {}
                Found::Item(RdbItem::Note(note)) | Found::TornEnd(note) => to.left_out(0, None, &note)?,
            }
            workspace.check_memory()?;
            if workspace.is_full(replay.keyspaces()) {
                workspace.spill(replay.keyspaces_mut())?;
            }
            Ok(())
        })?;
        ensure!(tally.hash() == self.hash, "{} was changed while it was read", self.files[0].name);
        let (total, mut done) = (bytes + work(replay.key_count()), 0);
        replay.visit_keys(|key| {
            match key {
                ReplayedKey::Whole(key) => hand_over(to, key)?,
                ReplayedKey::Spoiled(database, name, reason) => to.left_out(database, Some(name), &reason)?,
            }
            done += 1;
            to.progress(bytes + work(done), total);
            anyhow::Ok(())
        })?;
        replay.libraries().iter().try_for_each(|code| to.library(code))?;
        replay.notes().chain(self.missing_parts.as_deref()).try_for_each(|note| to.left_out(0, None, note))?;
        if expired > 0 {
            tracing::warn!("{expired} keys have expired since they were saved: they are not kept");
        }
        Ok(())
    }

    fn identity(&self) -> Option<String> {
        Some(format!("{:032x}", self.hash))
    }
}

/// Opens the files that a path refers to, in order.
fn open(job: &ImportJob, path: &Path) -> Result<Vec<StoredFile>> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if !path.is_dir() && !name.ends_with(".manifest") {
        let file = StoredFile::open(job, path)?;
        ensure!(!file.read(&StoredTally::default())?.head.is_empty(), "{} is empty", file.name);
        if [".base.rdb", ".base.aof", ".incr.aof"].iter().any(|part| name.contains(part)) {
            tracing::warn!("{} is one part of an AOF: its directory holds the complete AOF", file.name);
        }
        return Ok(vec![file]);
    }
    let path = if path.is_dir() { manifest::find(path)? } else { path.to_owned() };
    let (manifest, tally) = (StoredFile::open(job, &path)?, StoredTally::default());
    let names = manifest::parse(manifest.read(&tally)?.content).with_context(|| manifest.name.clone())?;
    names.iter().map(|name| StoredFile::open(job, &path.with_file_name(name))).collect()
}

/// Describes the missing parts, if a manifest in the same directory lists this file together with other non-empty ones.
fn missing_parts(path: &Path) -> Option<String> {
    let path = path.canonicalize().ok().filter(|path| path.is_file())?;
    let manifest = manifest::find(path.parent()?).ok()?;
    let names = manifest::parse(&std::fs::read(&manifest).ok()?[..]).ok()?;
    let (named, others): (Vec<_>, Vec<_>) =
        names.iter().map(|name| path.with_file_name(name)).partition(|it| *it == path);
    let has_data = |other: &PathBuf| other.metadata().is_ok_and(|file| file.len() > 0);
    (!named.is_empty() && others.iter().any(has_data))
        .then(|| format!("the other parts of the AOF: name {} to import all of them", manifest.display()))
}

/// Calls `each` for every item in the files.
fn walk(
    job: &ImportJob,
    files: &[StoredFile],
    tally: &StoredTally,
    each: &mut dyn FnMut(Found<'_>) -> Result<()>,
) -> Result<()> {
    for (at, file) in files.iter().enumerate() {
        let unpacked = file.read(tally)?;
        let name = unpacked.packer.map_or(file.name.clone(), |packer| format!("{}, unpacked from {packer}", file.name));
        // Do not attribute the callback's errors to the file.
        let mut is_theirs = false;
        let torn = walk_one(unpacked, at == 0, &mut |found| {
            job.check().and_then(|()| each(found)).inspect_err(|_| is_theirs = true)
        });
        let torn = if is_theirs { torn? } else { torn.with_context(|| name.clone())? };
        let Some(TornEnd { at: byte, bytes, is_transaction }) = torn else { continue };
        let what = if is_transaction { "a transaction without its EXEC" } else { "an incomplete command" };
        let told = format!("{name}: its last {bytes} bytes, from byte {byte} on, are {what}");
        ensure!(at + 1 == files.len(), "{told}, and another file follows it");
        each(Found::TornEnd(told))?;
    }
    Ok(())
}

fn walk_one(
    FileContent { head, mut content, .. }: FileContent<'_>,
    is_first: bool,
    each: &mut dyn FnMut(Found<'_>) -> Result<()>,
) -> Result<Option<TornEnd>> {
    let mut at = 0;
    if begins_as_rdb(&head) {
        ensure!(is_first, "it has an RDB, and is not the base");
        let mut reader = RdbReader::new(&mut content);
        reader.by_ref().try_for_each(|item| each(Found::Item(item?)))?;
        at = reader.bytes_read();
    }
    let mut next = Vec::new();
    let failed = |error| anyhow!("{error}, after byte {at}");
    content.by_ref().take(END_MARK_BYTES as u64).read_to_end(&mut next).map_err(failed)?;
    let mut commands =
        |rest| read_commands(next.as_slice().chain(rest), at, |database, args| each(Found::Command(database, args)));
    let is_mark = at > 0 && next.len() == END_MARK_BYTES && next.iter().all(u8::is_ascii_hexdigit);
    match next.first() {
        _ if is_mark && content.fill_buf().map_err(failed)?.is_empty() => Ok(None),
        Some(b'*' | b'#') | None => commands(content),
        // Zeros are a torn end, but a first file that starts with them is useless.
        Some(0) if at > 0 || !is_first => commands(content),
        Some(_) if at > 0 => bail!("what follows the RDB, at byte {at}, is not a command: \"{}\"", next.escape_ascii()),
        Some(_) => bail!("it is neither an RDB nor an AOF: it begins with \"{}\"", next.escape_ascii()),
    }
}
