//! The state that all threads of one import share: flags, target cluster, claimed databases, progress meter, and the list of left-out
//! items.
//!
//! Databases go by their numbers in the source, until a request for the cluster translates them to a [`TargetDatabase`].
//!
//! A target is *claimed* before the first write to it: it must be empty, and its expiry is held (suspended) until the import ends
//! (docs/guides/import.md). So everything in it belongs to the import, which may empty it and start over. `--merge` claims nothing.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::account::{ACCOUNT_FILE, LeftOutAccount};
use super::advice::{Side, with_login_advice};
use super::args::ImportArgs;
use super::backoff::RetryBackoff;
use super::connection::{endpoint, is_refusal};
use super::evictions::{EVICTIONS_FILE, EvictionWatch};
use super::libraries::{LIBRARIES_FILE, OwnLibraries};
use super::meter::ImportMeter;
use super::redis::{PASSES_FILE, switch};
use super::state::StateDirectory;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{Endpoint, ErrorReply, RespConnection, RespValue};
use crate::net::{Clock, Entropy, Moment, lock};
use crate::protocol::glob;
use crate::tools::workspace::WorkOptions;
use crate::topology::{DatabaseMap, TargetDatabase};

const RECORD_FILE: &str = "import.json";
/// The name prefixes of an import's other files.
const FILES: [&str; 7] = [ACCOUNT_FILE, "copy.", "source-", KEPT_FILE, EVICTIONS_FILE, LIBRARIES_FILE, PASSES_FILE];
/// The keys that a merge has not copied, because the cluster had them.
pub const KEPT_FILE: &str = "kept.jsonl";
const KEPT_REASON: &str = "the cluster already had the key";
/// The delay before a retry.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a waiting thread checks whether it should stop.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long an operation is retried while the source refuses writes.
const URGENT_RETRIES_MAX: Duration = Duration::from_secs(20);
/// The burst that the rate limit allows.
const BURST: Duration = Duration::from_millis(50);

/// The error with which a thread exits when it is asked to stop.
#[derive(Debug, thiserror::Error)]
#[error("stopped")]
pub struct StopRequested;

/// The shared state of one import.
pub struct ImportJob {
    pub args: ImportArgs,
    pub target: Endpoint,
    pub map: DatabaseMap,
    pub clock: Clock,
    pub meter: ImportMeter,
    pub account: Mutex<LeftOutAccount>,
    /// The list in [`KEPT_FILE`].
    pub kept: Mutex<LeftOutAccount>,
    pub evictions: EvictionWatch,
    pub libraries: OwnLibraries,
    /// `None` for a run that writes nothing.
    state: Option<StateDirectory>,
    record: Mutex<JobRecord>,
    /// A bitmap of the record's claimed databases, readable without its lock.
    claimed: AtomicU32,
    /// Set permanently by a signal.
    is_stopping: AtomicBool,
    /// Set by the import itself, which may then continue with another method.
    is_halted: AtomicBool,
    /// Set while a cutover has fenced the source, whose clients then wait for the import.
    is_urgent: AtomicBool,
    /// Whether an earlier run may have written keys.
    is_resumed: AtomicBool,
    /// The time at which the rate limit will have covered all bytes sent so far.
    paid_at: Mutex<Moment>,
}

/// The stage of a state directory's import at the start of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ImportStage {
    /// There is still data to read.
    Open,
    /// All data has been written, but the holds have not been released yet.
    Ending,
    Ended,
}

/// Identifies the import that a state directory belongs to, and records its overall progress.
#[derive(Clone, Default, Serialize, Deserialize)]
struct JobRecord {
    /// The source, and the flags that select keys.
    what: String,
    /// The nonzero ID by which the cluster knows this directory's imports.
    number: u32,
    claimed: BTreeSet<TargetDatabase>,
    /// All data has been written, and the holds are released or about to be.
    is_complete: bool,
    /// Whether it ended with `--switch`.
    is_switched: bool,
}

impl ImportJob {
    pub fn new(args: ImportArgs, writes: bool) -> Result<Self> {
        let (map, logins) = (args.database_map()?, &args.logins.proxy);
        let (password, tls) = (logins.to_password_file.as_deref(), logins.to_tls.as_deref());
        let target = endpoint(args.to.to_string(), logins.to_user.as_deref(), password, tls, args.to.is_tls)?;
        let ping = || target.connect()?.ask(&["PING"]).with_context(|| format!("{} does not serve", args.to));
        ping().map_err(|error| with_login_advice(error, Side::Target))?;
        let (state, clock) = (writes.then(|| StateDirectory::open(&args.state)).transpose()?, Clock::system());
        Ok(Self {
            args,
            target,
            map,
            paid_at: Mutex::new(clock.now()),
            clock,
            meter: ImportMeter::default(),
            account: Mutex::default(),
            kept: Mutex::default(),
            evictions: EvictionWatch::default(),
            libraries: OwnLibraries::default(),
            state,
            record: Mutex::default(),
            claimed: AtomicU32::new(0),
            is_stopping: AtomicBool::new(false),
            is_halted: AtomicBool::new(false),
            is_urgent: AtomicBool::new(false),
            is_resumed: AtomicBool::new(false),
        })
    }

    pub const fn has_state(&self) -> bool {
        self.state.is_some()
    }

    pub fn state(&self) -> &StateDirectory {
        self.state.as_ref().expect("a run that writes has a state directory")
    }

    /// Where to keep what does not fit in memory. For a cluster without `disk`, everything stays in memory unless the flags set a limit.
    pub fn work_options(&self) -> Result<WorkOptions> {
        let (flags, state) = (&self.args.work, &self.args.state);
        let mut options = flags.options();
        if flags.work_dir.is_none() && state.is_dir() {
            options.parent.clone_from(state);
        }
        if flags.work_memory.is_none() && !self.target_has_disk()? {
            options.memory_bytes = u64::MAX;
        }
        Ok(options)
    }

    /// A cluster that refuses to tell may have it.
    fn target_has_disk(&self) -> Result<bool> {
        match self.ask_anywhere(&["INFO", "memory"]) {
            Err(error) if is_refusal(&error) => Ok(true),
            reply => Ok(ServerInfo::of(reply?)?.number("data_limit") > 0),
        }
    }

    /// Resumes the state directory's import, or starts a new one.
    pub fn begin(&self, what: String) -> Result<ImportStage> {
        let (state, place) = (self.state(), self.args.state.display());
        let before: JobRecord = state.load(RECORD_FILE)?.unwrap_or_default();
        let (mut is_held, mut has_keys) = (true, false);
        for &database in &before.claimed {
            is_held &= self.holder(database)? == before.number;
            has_keys |= self.ask(database, &["DBSIZE"])?.into_integer()? > 0;
        }
        let is_same = before.what == what;
        let goes_on = match (before.is_complete, is_held) {
            (true, _) => is_same && has_keys && (before.is_switched || !self.args.switch),
            (false, true) if is_same || before.claimed.is_empty() => is_same,
            (false, true) => bail!(
                "{place} has an import of {} that is not finished: resume that import, or name another directory \
                 with --state",
                before.what
            ),
            (false, false) if is_same && has_keys => bail!(
                "the import of {place} cannot resume: {} does not hold expiry for it any more, so its keys may be in \
                 use. Empty its databases to start over",
                self.args.to
            ),
            (false, false) => false,
        };
        let number = if before.number == 0 { Entropy::system().next() as u32 | 1 } else { before.number };
        if !goes_on && before.is_switched {
            switch::set_aside(state)?;
        }
        let record = if goes_on { before } else { JobRecord { what, number, ..JobRecord::default() } };
        if !goes_on {
            state.remove(&FILES)?;
            state.save(RECORD_FILE, &record)?;
        }
        *lock(&self.account) = LeftOutAccount::open(state.path.join(ACCOUNT_FILE));
        *lock(&self.kept) = LeftOutAccount::open(state.path.join(KEPT_FILE));
        self.claimed.store(record.claimed.iter().map(|database| 1 << database.number()).sum(), Relaxed);
        self.is_resumed.store(!record.claimed.is_empty(), Relaxed);
        let stage = match (record.is_complete, is_held) {
            (false, _) => ImportStage::Open,
            (true, true) => ImportStage::Ending,
            (true, false) => ImportStage::Ended,
        };
        *lock(&self.record) = record;
        self.libraries.resume(self)?;
        Ok(stage)
    }

    /// The ID of the import that holds a database, or zero if none does.
    fn holder(&self, database: TargetDatabase) -> Result<u32> {
        let holder = self.persist(&self.target, &mut None, |connection| {
            connection.select(database.number())?;
            connection.ask(&["CLIENT", "READS", "STRONG"])?;
            connection.ask(&["IMPORT.HOLDER"])?.into_integer()
        })?;
        Ok(u32::try_from(holder)?)
    }

    /// For `--release`. Without a target, it ends one import, but never several.
    pub fn release(&self) -> Result<()> {
        let targets = Vec::from_iter(self.map.pairs().map(|(_, target)| target));
        if !self.args.names_targets() {
            let mut held = Vec::new();
            for &target in &targets {
                held.extend(Some((self.holder(target)?, target)).filter(|(holder, _)| *holder != 0));
            }
            ensure!(
                held.iter().all(|(holder, _)| *holder == held[0].0),
                "several imports hold databases ({}): name the one to release, as in --to {}/{}",
                crate::protocol::prose::joined(held.iter().map(|(_, target)| target)),
                self.args.to,
                held[0].1
            );
        }
        targets.into_iter().try_for_each(|target| self.ask(target, &["IMPORT.RELEASE"]).map(drop))
    }

    /// Fails if a hold has been released. Clients may be using such a database, and a flush would remove their keys.
    pub fn check_holds(&self) -> Result<()> {
        let JobRecord { number, claimed, .. } = lock(&self.record).clone();
        for database in claimed {
            let to = &self.args.to;
            ensure!(
                self.holder(database)? == number,
                "the import cannot resume: its hold on database {database} of {to} was ended"
            );
        }
        Ok(())
    }

    /// The source of the import in this state directory, if that import has neither ended nor holds a database any more.
    pub(super) fn abandoned_source(&self, state: &StateDirectory) -> Result<Option<String>> {
        let record: JobRecord = state.load(RECORD_FILE)?.unwrap_or_default();
        let mut is_abandoned = !record.is_switched;
        for &database in &record.claimed {
            is_abandoned &= self.holder(database)? != record.number;
        }
        Ok(is_abandoned.then_some(record.what))
    }

    /// A server of the source, with the login and TLS of the flags.
    pub fn source_endpoint(&self, address: String, is_tls: bool) -> Result<Endpoint> {
        let logins = &self.args.logins;
        let (password, tls) = (logins.source_password_file.as_deref(), logins.source_tls.as_deref());
        endpoint(address, logins.source_user.as_deref(), password, tls, is_tls)
    }

    /// Records a new address for the import's source.
    pub fn rename_source(&self, address: &str) -> Result<()> {
        let Some(mut record) = self.state().load::<JobRecord>(RECORD_FILE)? else { return Ok(()) };
        record.what.replace_range(..record.what.find(' ').unwrap_or(record.what.len()), address);
        self.state().save(RECORD_FILE, &record)
    }

    pub fn was_resumed(&self) -> bool {
        self.is_resumed.load(Relaxed)
    }

    /// Claims a database before writing to it, unless it is already claimed.
    pub fn claim(&self, database: TargetDatabase) -> Result<()> {
        if self.args.merge || self.claimed.load(Relaxed) & 1 << database.number() != 0 {
            return Ok(());
        }
        let mut record = lock(&self.record);
        if record.claimed.contains(&database) {
            return Ok(());
        }
        let keys = self.ask(database, &["DBSIZE"])?.into_integer()?;
        ensure!(
            keys == 0 || !self.holder(database).is_ok_and(|holder| holder != 0 && holder != record.number),
            "another import holds database {database} of {}, which has {keys} keys: resume that import with its --state, \
             or abandon it with --release and empty the database",
            self.args.to
        );
        ensure!(
            keys == 0,
            "database {database} of {0} has {keys} keys: an import needs an empty one. --to {0}/N names another, and --merge adds to one that is in use",
            self.args.to
        );
        self.ask(database, &["IMPORT.HOLD", &record.number.to_string()]).map_err(|error| {
            let advice = match error.downcast_ref::<ErrorReply>() {
                Some(ErrorReply(text)) if text.starts_with("ERR unknown") => " (is the cluster's upgrade finished?)",
                Some(ErrorReply(text)) if text.contains("another import holds") => {
                    " (if that has stopped, --release abandons it)"
                }
                _ => "",
            };
            error.context(format!("the expiry of database {database} cannot be held{advice}"))
        })?;
        record.claimed.insert(database);
        self.state().save(RECORD_FILE, &*record)?;
        self.claimed.fetch_or(1 << database.number(), Relaxed);
        Ok(())
    }

    /// The claimed targets, each after its source.
    pub fn claimed(&self) -> Vec<(u32, TargetDatabase)> {
        let record = lock(&self.record);
        self.map.pairs().filter(|(_, target)| record.claimed.contains(target)).collect()
    }

    /// Marks the import as complete and releases its holds. After this, nothing is written again and keys expire.
    pub fn complete(&self) -> Result<()> {
        if !lock(&self.record).is_complete {
            self.check_holds()?;
        }
        let mut record = lock(&self.record);
        record.is_switched |= self.args.switch;
        record.is_complete = true;
        self.state().save(RECORD_FILE, &*record)?;
        for &database in &record.claimed {
            // After a crash, some slots may still be held, or another import may have taken the hold.
            if [0, record.number].contains(&self.holder(database)?) {
                self.ask(database, &["IMPORT.RELEASE"])?;
            }
        }
        // Keep the lists of left-out and kept items.
        self.state().remove(&FILES[1..3])
    }

    /// Whether the flags select a database. One that has no target although they do is left out.
    pub fn wants_database(&self, database: u32) -> bool {
        self.args.db.is_empty() || self.map.target(database).is_some()
    }

    /// Records a key of a selected database that has no target.
    pub fn leave_out_unmapped(&self, database: u32, name: Option<&[u8]>) -> Result<()> {
        let reason = match self.args.to.database {
            Some(_) => "--to maps only database 0, and --db SOURCE=TARGET maps or skips the others",
            None => "there are only the databases 0 to 15",
        };
        self.leave_out(database, name, reason)
    }

    pub const fn has_several_sources(&self) -> bool {
        self.args.sources.len() > 1
    }

    pub fn wants(&self, database: u32, name: &[u8]) -> bool {
        let pattern = self.args.pattern.as_ref();
        self.wants_database(database) && pattern.is_none_or(|pattern| glob::matches(pattern.as_bytes(), name))
    }

    /// Whether no flag filters the keys. Function libraries belong to no database and have no keys, so only such an import includes them.
    pub const fn takes_everything(&self) -> bool {
        self.args.db.is_empty() && self.args.pattern.is_none()
    }

    pub fn leave_out(&self, database: u32, name: Option<&[u8]>, reason: &str) -> Result<()> {
        let is_wanted = name.is_none_or(|name| self.wants(database, name));
        if is_wanted { lock(&self.account).add(database, name, reason) } else { Ok(()) }
    }

    /// Counts a key that was not written because the cluster has it. A merge also lists it.
    pub fn note_kept(&self, database: u32, name: Option<&[u8]>) -> Result<()> {
        self.meter.kept.fetch_add(1, Relaxed);
        if self.args.merge && self.has_state() { lock(&self.kept).add(database, name, KEPT_REASON) } else { Ok(()) }
    }

    /// Connects. The cluster need not order a bulk load, and a run that holds databases tells it that it is the importer. It may know
    /// neither command at its feature level, and the user may lack the right to the first.
    fn connect(&self, server: &Endpoint) -> Result<RespConnection> {
        let mut connection = server.connect()?;
        if server.address != self.target.address {
            return Ok(connection);
        }
        let mut offer = |words: &[&str], is_needed: bool| {
            let is_harmless = |ErrorReply(text): &ErrorReply| {
                text.starts_with("ERR unknown") || !is_needed && text.starts_with("NOPERM")
            };
            match connection.ask(words) {
                Err(error) if error.downcast_ref().is_some_and(is_harmless) => Ok(()),
                reply => reply.map(drop),
            }
        };
        offer(&["CLIENT", "ORDER", "4"], false)?;
        if self.has_state() && !self.args.merge {
            offer(&["CLIENT", "IMPORT-SOURCE", "ON"], true)?;
        }
        Ok(connection)
    }

    /// Sends an idempotent command to the cluster, retrying until it responds.
    pub fn ask(&self, database: TargetDatabase, words: &[impl AsRef<[u8]>]) -> Result<RespValue> {
        self.persist(&self.target, &mut None, |connection| {
            connection.select(database.number())?;
            connection.ask(words)
        })
    }

    /// The same for a command that concerns no database. It still runs in a target, because the user may be confined to those.
    pub fn ask_anywhere(&self, words: &[impl AsRef<[u8]>]) -> Result<RespValue> {
        self.ask(self.map.pairs().next().map_or(TargetDatabase::FIRST, |(_, target)| target), words)
    }

    /// Retries an operation until it succeeds or fails permanently, with a new connection for each retry.
    pub fn persist<T>(
        &self,
        server: &Endpoint,
        connection: &mut Option<RespConnection>,
        attempt: impl FnMut(&mut RespConnection) -> Result<T>,
    ) -> Result<T> {
        self.persist_moving(server, || Ok(None), connection, attempt)
    }

    /// The same for a server that may fail over. `find_successor` is asked before each retry.
    pub fn persist_moving<T>(
        &self,
        server: &Endpoint,
        find_successor: impl Fn() -> Result<Option<Endpoint>>,
        connection: &mut Option<RespConnection>,
        mut attempt: impl FnMut(&mut RespConnection) -> Result<T>,
    ) -> Result<T> {
        let (mut has_waited, mut backoff, mut server) = (false, RetryBackoff::default(), Cow::Borrowed(server));
        let mut urgent_since = None;
        loop {
            if has_waited && let Some(successor) = find_successor()?.filter(|it| it.address != server.address) {
                self.meter.set_trouble(&server.address, None);
                server = Cow::Owned(successor);
            }
            let open = connection.take().map_or_else(|| self.connect(&server), Ok);
            let outcome = open.and_then(|mut open| Ok((attempt(&mut open)?, open)));
            if has_waited {
                self.meter.set_trouble(&server.address, None);
            }
            match outcome {
                Ok((result, open)) => {
                    *connection = Some(open);
                    return Ok(result);
                }
                Err(error) if is_refusal(&error) => {
                    let side = if server.address == self.target.address { Side::Target } else { Side::Source };
                    return Err(with_login_advice(error.context(format!("{} refuses", server.address)), side));
                }
                Err(error) if error.is::<ErrorReply>() || error.is::<std::io::Error>() => {
                    let now = self.clock.now();
                    urgent_since = self.is_urgent.load(Relaxed).then(|| urgent_since.unwrap_or(now));
                    if urgent_since.is_some_and(|since| now.since(since) > URGENT_RETRIES_MAX) {
                        return Err(
                            error.context(format!("{} has not served for {URGENT_RETRIES_MAX:?}", server.address))
                        );
                    }
                    self.meter.set_trouble(&server.address, Some(error.root_cause().to_string()));
                }
                Err(error) => return Err(error),
            }
            has_waited = true;
            self.pause(backoff.next_pause())?;
        }
    }

    pub fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    /// Sets whether a server that does not answer soon fails the import, instead of delaying it.
    pub fn set_urgent(&self, is_urgent: bool) {
        self.is_urgent.store(is_urgent, Relaxed);
    }

    /// Like `stop`, but reversible.
    pub fn set_halted(&self, is_halted: bool) {
        self.is_halted.store(is_halted, Relaxed);
    }

    /// Fails with [`StopRequested`] if the threads should stop.
    pub fn check(&self) -> Result<()> {
        if self.is_stopping.load(Relaxed) || self.is_halted.load(Relaxed) { Err(StopRequested.into()) } else { Ok(()) }
    }

    pub fn pause(&self, time: Duration) -> Result<()> {
        let began = self.clock.now();
        while let Some(left) = time.checked_sub(self.clock.now().since(began)) {
            self.check()?;
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
        Ok(())
    }

    /// Waits until no write that was sent so far can take effect any more.
    pub fn settle(&self) -> Result<()> {
        self.pause(Duration::from_millis(self.args.settle_ms))
    }

    /// Counts bytes sent to the cluster. Returns how long to wait to stay within the rate limit.
    pub fn spend(&self, bytes: usize) -> Duration {
        self.meter.bytes.fetch_add(bytes as u64, Relaxed);
        let Some(rate) = self.args.bytes_per_second else { return Duration::ZERO };
        let (now, mut paid_at) = (self.clock.now(), lock(&self.paid_at));
        *paid_at = now.max(*paid_at) + Duration::from_secs_f64(bytes as f64 / rate as f64);
        paid_at.since(now).saturating_sub(BURST)
    }
}
