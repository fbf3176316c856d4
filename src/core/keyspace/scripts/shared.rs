//! The registry's cache of scripts that proxies received by `EVAL`. It is a bounded LRU, because some programs embed data in their scripts.

use super::super::value::{Collection, Hash, SortedSet};
use super::registry::SCRIPTS;
use crate::keyspace::KeyWriter;
use crate::keyspace::store::slot_data::Changed;
use crate::protocol::script::{ScriptOffer, ShareOutcome};

/// A hash from SHA to source.
pub const SHARED: &[u8] = b"shared";
/// A sorted set of the same SHAs, scored by a counter of uses.
const USES: &[u8] = b"shared:uses";
/// The sum of the lengths of the sources.
const BYTES: &[u8] = b"shared:bytes";
pub const SHARED_SCRIPTS_MAX: usize = 10_000;
pub const SHARED_BYTES_MAX: u64 = 32 << 20;

impl KeyWriter<'_> {
    /// Adds a script to the cache, or marks it as recently used. The hidden database must be selected.
    pub(super) fn share_script(&mut self, ScriptOffer { sha, upload }: ScriptOffer<'_>) -> ShareOutcome {
        if self.registry().field(SCRIPTS, &sha.0).is_some() {
            return ShareOutcome::Loaded;
        }
        let mut bytes = self.registry().number(BYTES).unwrap_or(0);
        let is_new = self.registry().field(SHARED, &sha.0).is_none();
        if is_new {
            let Some((_, source)) = upload.filter(|(date_ms, _)| *date_ms > self.registry().flushed_ms()) else {
                return ShareOutcome::Missing;
            };
            self.edit_collection(SHARED, |all: &mut Hash| (Changed::Yes, all.put(&sha.0, source, None)));
            bytes += source.len() as u64;
        }
        self.edit_collection(USES, |uses: &mut SortedSet| {
            let last = uses.iter().next_back().map_or(0.0, |(_, score)| score);
            (Changed::Yes, uses.put(&sha.0, last + 1.0))
        });
        if is_new {
            while let Some(oldest) = self.script_to_evict(bytes) {
                bytes -= self.registry().field(SHARED, &oldest).map_or(0, <[u8]>::len) as u64;
                self.edit_collection(SHARED, |all: &mut Hash| (Changed::Yes, all.remove(&oldest)));
                self.edit_collection(USES, |uses: &mut SortedSet| (Changed::Yes, uses.remove(&oldest)));
            }
            self.set_number(BYTES, bytes);
        }
        ShareOutcome::Shared
    }

    fn script_to_evict(&self, bytes: u64) -> Option<Vec<u8>> {
        let uses = SortedSet::of(&self.registry().hidden(USES)?.value)?;
        let is_full = uses.len() > SHARED_SCRIPTS_MAX || bytes > SHARED_BYTES_MAX;
        uses.iter().next().filter(|_| is_full).map(|(sha, _)| sha.into())
    }

    pub(super) fn flush_shared_scripts(&mut self) {
        [SHARED, USES, BYTES].into_iter().for_each(|key| _ = self.remove(key));
    }
}
