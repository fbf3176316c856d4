//! `pontoon backup --check`: does what restores would do, with every full copy and every segment, and says which moments can be restored.

use std::collections::BTreeMap;

use serde::Serialize;

use super::manifest::{Manifest, TimeSpan};
use super::objects::MANIFESTS;
use super::replay::Replay;
use super::{BackupError, Store};
use crate::keyspace::RestoredSlot;
use crate::topology::ClusterId;

/// What a check has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BackupCheck {
    /// The cluster.
    pub cluster: ClusterId,
    /// The moments that can be restored, in order. Between two spans is a gap.
    pub spans: Vec<TimeSpan>,
    /// The keys at the last moment of the backup, if that can be restored.
    pub keys: Option<u64>,
    /// What is wrong, by the names of the objects.
    pub damaged: BTreeMap<String, String>,
}

/// Checks a backup.
///
/// # Errors
/// The store cannot be read, or has no manifest that can.
pub fn check(store: &Store) -> Result<BackupCheck, BackupError> {
    loop {
        let manifest = Manifest::read(store)?;
        let found = check_by(store, &manifest)?;
        // A backup that follows may have removed old objects meanwhile.
        let first = |manifest: &Manifest| manifest.times().first().map(|span| span.from_ms);
        if found.damaged.is_empty() || first(&Manifest::read(store)?) == first(&manifest) {
            return Ok(found);
        }
    }
}

fn check_by(store: &Store, manifest: &Manifest) -> Result<BackupCheck, BackupError> {
    let mut found = BackupCheck { cluster: manifest.cluster, spans: Vec::new(), keys: None, damaged: BTreeMap::new() };
    let mut unread = manifest.objects();
    let last_ms = manifest.spans.last().map(|span| span.until_ms);
    for span in manifest.spans.iter().rev() {
        // Each full copy is replayed up to the next one that is good.
        let mut until_ms = span.until_ms;
        for copy in span.copies.iter().rev() {
            let mut replay = Replay::new(store, manifest, span, copy);
            let reached_ms = match replay.run(until_ms) {
                Ok(restored) => {
                    let keys = || restored.slots.iter().map(RestoredSlot::keys).sum();
                    found.keys = found.keys.or((Some(until_ms) == last_ms).then(keys));
                    until_ms
                }
                Err(error) => found.note(error).map(|()| replay.reached_ms)?,
            };
            replay.read.iter().for_each(|name| drop(unread.take(name)));
            if reached_ms >= copy.first_ms() {
                found.add(TimeSpan { from_ms: copy.first_ms(), until_ms: reached_ms });
                until_ms = copy.first_ms();
            }
        }
    }
    // A replay ends at the first damage, and needs no segment after its last checkpoint.
    for name in unread.into_iter().chain(MANIFESTS.map(str::to_owned)) {
        store.read(&name).map(drop).or_else(|error| found.note(error))?;
    }
    Ok(found)
}

impl BackupCheck {
    /// Notes damage. Other errors end the check.
    fn note(&mut self, error: BackupError) -> Result<(), BackupError> {
        let BackupError::Damaged { object, what } = error else { return Err(error) };
        self.damaged.entry(object).or_insert(what);
        Ok(())
    }

    /// Adds a span that is earlier than all so far.
    fn add(&mut self, span: TimeSpan) {
        match self.spans.first_mut() {
            Some(next) if next.from_ms <= span.until_ms => next.from_ms = span.from_ms,
            _ => self.spans.insert(0, span),
        }
    }
}
