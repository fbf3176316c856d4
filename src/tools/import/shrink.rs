//! Keeps a source that has lost its data from erasing the cluster's copy, which may then be the only one.

use anyhow::{Result, bail, ensure};

use super::job::ImportJob;
use super::source::{KeySink, KeySource, SourceKey};
use super::writer::visit_imported;
use crate::planted::{self, Bug};

/// Compares the keys that a source offers with those that the cluster has from it.
pub struct ShrinkCheck<'a> {
    job: &'a ImportJob,
    copied: u64,
    offered: u64,
}

impl<'a> ShrinkCheck<'a> {
    /// `share` selects the source's keys, if the import has several sources.
    pub fn new(job: &'a ImportJob, share: Option<impl Fn(&[u8]) -> bool>) -> Result<Self> {
        let mut copied = 0;
        if share.is_none() && job.args.pattern.is_none() {
            for (_, database) in job.claimed() {
                copied += job.ask(database, &["DBSIZE"])?.into_integer()?.unsigned_abs();
            }
        } else {
            visit_imported(job, None, |_, name| {
                copied += u64::from(share.as_ref().is_none_or(|has| has(name)));
                Ok(())
            })?;
        }
        Ok(Self { job, copied, offered: 0 })
    }

    pub fn offer(&mut self, database: u32, name: &[u8]) {
        self.offered += u64::from(self.job.wants(database, name));
    }

    pub const fn offer_count(&mut self, keys: u64) {
        self.offered += keys;
    }

    /// Takes this many of the cluster's keys to be those of other servers, if their names do not tell.
    pub const fn leave_to_others(&mut self, keys: u64) {
        self.copied = self.copied.saturating_sub(keys);
    }

    /// Whether the source has offered at least half as many keys as the cluster has.
    pub const fn is_passed(&self) -> bool {
        2 * self.offered >= self.copied
    }

    /// Call this when the source has offered all its keys.
    pub fn finish(self, source: &str) -> Result<()> {
        let Self { copied, offered, .. } = self;
        ensure!(
            self.is_passed() || planted::is(Bug::ImportFollowsEmptySource),
            "{source} has started over with {offered} keys, and the cluster has {copied} from it, so nothing was deleted. To keep \
             the cluster's copy, run `pontoon import --release`. To replace it, add --allow-shrink"
        );
        Ok(())
    }
}

/// Reads a finite source until the check is passed.
pub fn check_source(job: &ImportJob, source: &mut dyn KeySource) -> Result<()> {
    let mut check = ShrinkCheck::new(job, None::<fn(&[u8]) -> bool>)?;
    match source.read(None, &mut check) {
        Err(error) if !check.is_passed() => Err(error),
        _ => check.finish("the source"),
    }
}

impl KeySink for ShrinkCheck<'_> {
    fn key(&mut self, key: SourceKey) -> Result<()> {
        self.job.check()?;
        self.offer(key.database, &key.name);
        if self.is_passed() {
            bail!("enough keys have been read");
        }
        Ok(())
    }

    fn library(&mut self, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn left_out(&mut self, _: u32, _: Option<&[u8]>, _: &str) -> Result<()> {
        Ok(())
    }

    fn progress(&mut self, _: u64, _: u64) {}
}
