//! The scrubber checks a backup's objects while it is being written, and publishes the [`Losses`] for the recorder to act on.
//!
//! A listing finds missing objects cheaply, and reading every object also finds damage. Both happen at the start, and then less often the
//! larger the backup is, because stores charge for requests and traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::BackupOptions;
use crate::net::{Clock, Moment};
use crate::protocol::prose::named;
use crate::tools::backup::archive::MISSING;
use crate::tools::backup::losses::Losses;
use crate::tools::backup::manifest::Manifest;
use crate::tools::backup::objects;
use crate::tools::backup::{Archive, BackupError};
use crate::topology::compact::CollectMap;

/// The pause between listings is this many segment intervals, up to [`LISTING_PAUSE_MAX`], and between reads twice as long.
const LISTING_INTERVALS: u32 = 5;
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(60);
/// A large backup is listed at this average rate, in objects per second.
const LISTED_PER_SECOND: u64 = 100;
/// A large backup is read at these average rates per segment interval, unless `--check-every` demands more.
const READ_BYTES_PER_INTERVAL: f64 = (1 << 20) as f64;
const READS_PER_INTERVAL: u32 = 10;
/// The most objects that are read because a listing shows that they have gone or returned. If there are more, everything is read.
const CONFIRMED_MAX: usize = 256;
/// The minimum interval between publications while objects are being read.
const PUBLISH_PAUSE: Duration = Duration::from_secs(5);
const POLL_PAUSE: Duration = Duration::from_millis(250);

pub struct Scrubber {
    archive: Archive,
    options: BackupOptions,
    clock: Clock,
    /// The stored manifest. The recorder publishes it before it removes what has expired, so that is never taken for a loss.
    manifest: watch::Receiver<Arc<Manifest>>,
    losses: watch::Sender<Losses>,
    /// The unusable objects, with the reason if this process has seen it.
    damaged: BTreeMap<String, Option<String>>,
    is_changed: bool,
    /// The objects that the current pass has yet to read, the newest last.
    unread: Vec<String>,
    /// The pause that the current pass has earned so far.
    cost: Duration,
    next_listing: Moment,
    next_pass: Moment,
    next_publication: Moment,
}

impl Scrubber {
    pub fn new(
        archive: Archive,
        options: BackupOptions,
        clock: Clock,
        manifest: watch::Receiver<Arc<Manifest>>,
        losses: watch::Sender<Losses>,
    ) -> Self {
        let (known, now) = (Arc::clone(&manifest.borrow()), clock.now());
        Self {
            archive,
            options,
            clock,
            manifest,
            losses,
            damaged: known.lost.objects(&known).into_iter().map(|name| (name, None)).collect_map(),
            is_changed: false,
            unread: Vec::new(),
            cost: Duration::ZERO,
            next_listing: now,
            next_pass: now,
            next_publication: now,
        }
    }

    pub async fn run(mut self) {
        loop {
            if let Err(error) = self.step().await {
                tracing::warn!("the backup's objects cannot be checked at present: {error}");
                sleep(self.least_pause()).await;
            }
        }
    }

    async fn step(&mut self) -> Result<(), BackupError> {
        let now = self.clock.now();
        if now >= self.next_listing {
            self.list().await?;
        } else if let Some(name) = self.unread.last().cloned() {
            let bytes = self.read(name).await?;
            self.unread.pop();
            let interval = self.least_pause() / LISTING_INTERVALS;
            self.cost += interval.mul_f64(bytes as f64 / READ_BYTES_PER_INTERVAL) + interval / READS_PER_INTERVAL;
            self.next_pass = self.clock.now() + self.cost.max(2 * self.least_pause()).min(self.options.check_every);
            if self.is_changed && (self.unread.is_empty() || now >= self.next_publication) {
                self.publish().await?;
            }
            let due = Duration::from_secs_f64(bytes as f64 / self.options.bytes_per_second as f64);
            if let Some(rest) = due.checked_sub(self.clock.now().since(now)) {
                sleep(rest).await;
            }
        } else if now >= self.next_pass {
            (self.unread, self.cost) = (oldest_first(self.manifest().objects()), Duration::ZERO);
            self.next_pass = now + self.least_pause();
        } else {
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    }

    /// Looks for missing objects, and publishes the result.
    pub async fn list(&mut self) -> Result<(), BackupError> {
        // The manifest comes first: everything that it names was stored before the listing began.
        let mut missing = self.manifest().objects();
        let pause = Duration::from_millis(missing.len() as u64 * 1000 / LISTED_PER_SECOND).max(self.least_pause());
        let mut returned = Vec::new();
        for name in self.archive.run(|archive| archive.store().list()).await? {
            if missing.remove(&name) && self.damaged.get(&name).is_some_and(|what| what.as_deref() == Some(MISSING)) {
                returned.push(name);
            }
        }
        missing.retain(|name| !self.damaged.contains_key(name));
        missing.extend(returned);
        if missing.len() > CONFIRMED_MAX {
            self.next_pass = self.clock.now();
        }
        for name in oldest_first(missing).into_iter().rev().take(CONFIRMED_MAX) {
            self.read(name).await?;
        }
        if self.is_changed || !self.damaged.is_empty() {
            self.publish().await?;
        }
        self.next_listing = self.clock.now() + pause.min(self.options.check_every.max(POLL_PAUSE));
        Ok(())
    }

    fn least_pause(&self) -> Duration {
        self.options.every.saturating_mul(LISTING_INTERVALS).min(LISTING_PAUSE_MAX)
    }

    fn manifest(&self) -> Arc<Manifest> {
        Arc::clone(&self.manifest.borrow())
    }

    /// Reads an object and notes whether it is usable. Returns the size of its content.
    async fn read(&mut self, name: String) -> Result<u64, BackupError> {
        let object = name.clone();
        let is_known = self.damaged.contains_key(&name);
        match self.archive.run(move |archive| verify(archive, &object, is_known)).await? {
            Ok(bytes) => {
                self.is_changed |= self.damaged.remove(&name).is_some();
                Ok(bytes)
            }
            Err(what) => {
                self.is_changed |= self.damaged.insert(name, Some(what)).is_none();
                Ok(0)
            }
        }
    }

    async fn publish(&mut self) -> Result<(), BackupError> {
        let manifest = self.manifest();
        let objects = manifest.objects();
        self.damaged.retain(|name, _| objects.contains(name));
        let lost = BTreeSet::from_iter(self.damaged.keys().cloned());
        let losses = self.archive.run(move |archive| Losses::of(archive, &manifest, |it| lost.contains(it))).await?;
        let reasons = self.damaged.iter().rev().filter_map(|(name, what)| Some(format!("{name} ({})", what.as_ref()?)));
        if let Some(objects) = named(reasons).filter(|_| self.is_changed) {
            tracing::error!(
                "objects of the backup are lost, and with them the restore points that need them: {objects}"
            );
        }
        self.losses.send_replace(losses);
        (self.is_changed, self.next_publication) = (false, self.clock.now() + PUBLISH_PAUSE);
        Ok(())
    }
}

/// Returns the size of an object's content, or what is wrong with it. Fails if the store as a whole is unavailable.
fn verify(archive: &Archive, name: &str, is_known_lost: bool) -> Result<Result<u64, String>, BackupError> {
    let read = || archive.read(name).map(|content| content.len() as u64);
    match read() {
        Ok(bytes) => return Ok(Ok(bytes)),
        Err(BackupError::Damaged { what, .. }) if is_known_lost => return Ok(Err(what)),
        Err(_) => {}
    }
    // An outage or an unmounted directory loses no object. But if only this one is unreadable, as with a bad sector or an archive storage
    // class, a restore could not read it either.
    archive.probe()?;
    let again = read();
    archive.probe()?;
    Ok(again.map_err(|error| match error {
        BackupError::Damaged { what, .. } => what,
        other => other.to_string(),
    }))
}

fn oldest_first(names: BTreeSet<String>) -> Vec<String> {
    let mut names = Vec::from_iter(names);
    names.sort_by_cached_key(|name| objects::segment_number(name));
    names
}
