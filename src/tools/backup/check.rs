//! `pontoon backup --check`: replays every full copy and every segment as a restore would, and reports which times can be restored.

use std::collections::BTreeMap;

use serde::Serialize;

use super::manifest::{Manifest, TimeSpan};
use super::objects::MANIFESTS;
use super::replay::Replay;
use super::{Archive, BackupError, SkippedEntry, Skips};
use crate::keyspace::RestoredSlot;
use crate::tools::workspace::Workspace;
use crate::topology::ClusterId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BackupCheck {
    pub cluster: ClusterId,
    /// The restorable time ranges, in order, with a gap between each two.
    pub spans: Vec<TimeSpan>,
    /// The number of keys at the backup's latest point in time, if that is restorable.
    pub keys: Option<u64>,
    /// A description of the damage, by object name.
    pub damaged: BTreeMap<String, String>,
    /// Damage that the backup has already found, and repaired with a later full copy. It explains gaps, and needs no action.
    pub lost: BTreeMap<String, String>,
    /// The entries that were skipped, at the operator's request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<SkippedEntry>,
}

pub fn check(archive: &Archive, workspace: &mut Workspace, skips: &mut Skips) -> Result<BackupCheck, BackupError> {
    loop {
        let manifest = Manifest::read(archive)?;
        let found = check_by(archive, &manifest, workspace, skips)?;
        // A continuous backup may have removed old objects meanwhile. If so, check again.
        let first = |manifest: &Manifest| manifest.spans.first().map(|span| span.segments().start);
        if found.damaged.is_empty() || first(&Manifest::read(archive)?) == first(&manifest) {
            return Ok(found);
        }
    }
}

fn check_by(
    archive: &Archive,
    manifest: &Manifest,
    workspace: &mut Workspace,
    skips: &mut Skips,
) -> Result<BackupCheck, BackupError> {
    let (spans, keys, damaged, lost) = Default::default();
    let mut found = BackupCheck { cluster: manifest.cluster, spans, keys, damaged, lost, skipped: Vec::new() };
    let mut unread = manifest.objects();
    let last_ms = manifest.spans.last().map(|span| span.until_ms);
    for span in manifest.spans.iter().rev() {
        // Replay each full copy up to the next intact one.
        let mut until_ms = span.until_ms;
        for copy in span.copies.iter().rev() {
            let mut replay = Replay::new(archive, workspace, skips);
            let reached_ms = match replay.run(manifest, span, copy, until_ms) {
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
    // Verify the remaining objects too: a replay stops at the first damage, and reads no segment after its last restore point.
    for name in unread.into_iter().chain(MANIFESTS.map(str::to_owned)) {
        archive.read_or_blame(&name).map(drop).or_else(|error| found.note(error))?;
    }
    if found.keys.is_some() {
        let known = manifest.lost.objects(manifest);
        (found.lost, found.damaged) = found.damaged.into_iter().partition(|(name, _)| known.contains(name));
    }
    found.skipped = skips.entries();
    Ok(found)
}

impl BackupCheck {
    /// Records damage. Any other error aborts the check.
    fn note(&mut self, error: BackupError) -> Result<(), BackupError> {
        let BackupError::Damaged { object, what } = error else { return Err(error) };
        self.damaged.entry(object).or_insert(what);
        Ok(())
    }

    /// Prepends a span that is earlier than all those added so far.
    fn add(&mut self, span: TimeSpan) {
        match self.spans.first_mut() {
            Some(next) if next.from_ms <= span.until_ms => next.from_ms = span.from_ms,
            _ => self.spans.insert(0, span),
        }
    }
}
