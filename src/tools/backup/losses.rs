//! The parts of a backup that are known to be missing or damaged, and the times that can be restored without them.
//!
//! Losses are only marked in the manifest. What depends on them stays until it expires, so an object that is put back is of use again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::manifest::{BackupSpan, FullCopy, Manifest, TimeSpan};
use super::{Archive, BackupError, segment};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// The first segment number of each full copy that lacks a part.
    copies: BTreeSet<u64>,
    /// In order.
    segments: Vec<LostSegments>,
}

/// Consecutive segments of one span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LostSegments {
    first: u64,
    end: u64,
    /// The latest point in time that the segments before them can restore, or zero.
    until_ms: u64,
}

impl Losses {
    /// The losses of a backup in which these objects are unusable. Reads the segment before each lost range.
    pub fn of(archive: &Archive, manifest: &Manifest, is_lost: impl Fn(&str) -> bool) -> Result<Self, BackupError> {
        let mut losses = Self::default();
        for span in &manifest.spans {
            let copies = span.copies.iter().filter(|copy| copy.all_parts().any(|part| is_lost(&part)));
            losses.copies.extend(copies.map(|copy| copy.first_segment));
            let mut intact = span.segments().start;
            for number in span.segments().filter(|number| is_lost(&manifest.segment_name(*number))) {
                match losses.segments.last_mut() {
                    Some(last) if last.end == number && number > span.segments().start => last.end += 1,
                    _ => {
                        let until_ms = sealed_ms(archive, manifest, intact..number)?;
                        losses.segments.push(LostSegments { first: number, end: number + 1, until_ms });
                    }
                }
                intact = number + 1;
            }
        }
        Ok(losses)
    }

    pub fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.segments.is_empty()
    }

    pub fn has(&self, copy: &FullCopy) -> bool {
        self.copies.contains(&copy.first_segment)
    }

    pub fn has_segment(&self, number: u64) -> bool {
        self.segments.iter().any(|lost| (lost.first..lost.end).contains(&number))
    }

    /// The names of the lost segments, and of all parts of the lost copies.
    pub fn objects(&self, manifest: &Manifest) -> BTreeSet<String> {
        let copies = manifest.spans.iter().flat_map(|span| &span.copies).filter(|copy| self.has(copy));
        let segments = self.segments.iter().flat_map(|lost| lost.first..lost.end);
        copies.flat_map(FullCopy::all_parts).chain(segments.map(|number| manifest.segment_name(number))).collect()
    }

    /// The times that can be restored from one full copy.
    pub fn reach(&self, span: &BackupSpan, copy: &FullCopy) -> Option<TimeSpan> {
        let next = self.segments.iter().find(|lost| lost.end > copy.first_segment && lost.first < span.end_segment);
        let (from_ms, until_ms) = (copy.first_ms(), next.map_or(span.until_ms, |lost| lost.until_ms));
        (!self.has(copy) && from_ms <= until_ms).then_some(TimeSpan { from_ms, until_ms })
    }

    /// Whether this copy and all segments after it are intact, so that whatever is added to the span can be restored from it.
    pub fn spares(&self, copy: &FullCopy) -> bool {
        !self.has(copy) && self.segments.last().is_none_or(|lost| lost.end <= copy.first_segment)
    }
}

/// The time of the last restore point that these segments seal. Returns zero if there is none, or if it is behind further damage.
fn sealed_ms(archive: &Archive, manifest: &Manifest, numbers: std::ops::Range<u64>) -> Result<u64, BackupError> {
    for number in numbers.rev() {
        let bytes = match archive.read_or_blame(&manifest.segment_name(number)) {
            Err(BackupError::Damaged { .. }) => break,
            read => read?,
        };
        if let Some(sealed) = segment::decode(&bytes).and_then(|(head, _)| head.sealed) {
            return Ok(sealed.complete_ms);
        }
    }
    Ok(0)
}
