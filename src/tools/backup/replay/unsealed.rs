//! Finds the writes that a backup has stored after its latest restore point.
//!
//! While one shard is down, no restore point is sealed, but the other shards' logs are still stored. A restore of the latest point would
//! drop their writes without a word.

use super::is_from_client;
use crate::keyspace::{Entry, unpack};
use crate::protocol::wire::Wire;
use crate::tools::backup::segment::{self, EntryRun};
use crate::tools::backup::{Archive, Manifest};

/// A healthy backup that is killed has stored writes up to about this long after its latest restore point.
const TOLERATED_MS: u64 = 5000;

/// The time of the newest stored write, if it is well past the latest restore point. Unreadable segments hold nothing to restore.
pub fn newest_unsealed_write_ms(archive: &Archive, manifest: &Manifest) -> Option<u64> {
    let span = manifest.spans.last()?;
    let limit_ms = span.until_ms + TOLERATED_MS;
    let mut segments = span.segments().rev().filter_map(|number| {
        let bytes = archive.read_or_blame(&manifest.segment_name(number)).ok()?;
        let (head, runs) = segment::decode(&bytes)?;
        Some((head.written_ms, runs.iter().flat_map(write_times_ms).max()))
    });
    let mut later = segments.next()?;
    while later.0 > limit_ms {
        let (written_ms, newest_ms) = later;
        let earlier = segments.next();
        // The leader's clock may be wrong, but the entries were read between the times of the two segments.
        let read_from_ms = earlier.map_or(0, |(written_ms, _)| written_ms);
        if let Some(newest_ms) = newest_ms {
            return Some(newest_ms.max(read_from_ms).min(written_ms)).filter(|ms| *ms > limit_ms);
        }
        later = earlier?;
    }
    None
}

fn write_times_ms(run: &EntryRun<'_>) -> impl Iterator<Item = u64> {
    let parts = <&[u8]>::all_in(run.entries).filter(|entry| !entry.is_empty()).flat_map(unpack).flatten();
    parts.filter(|part| is_from_client(part)).filter_map(|part| Some(Entry::decode(part).ok()?.time().get()))
}
