//! Keeps the sources of accepted calls available until those calls have run.
//!
//! A call that is not logged takes its source from a local cache, which may drop it while the call waits. So a replica *pins* the source
//! when it accepts the call. Pins are local, and apply never uses them.
//!
//! A node's own port does not retry, so it pins the sources of its calls too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use crate::keyspace::Keyspace;
use crate::protocol::internal::transaction::next_request;
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::{CallHead, Sha};

/// Released pins are removed once the table has grown by this many entries.
const RELEASED_MAX: usize = 256;

/// As long as this exists, [`Keyspace::source_for`] finds the source.
#[derive(Debug)]
pub struct SourcePin {
    _held: Arc<Pinned>,
}

#[derive(Debug)]
struct Pinned {
    source: Arc<[u8]>,
}

#[derive(Debug, Default)]
pub struct PinnedSources {
    by_sha: BTreeMap<Sha, Weak<Pinned>>,
    /// The size of the table after the last removal.
    kept: usize,
}

impl PinnedSources {
    pub fn get(&self, sha: Sha) -> Option<Arc<[u8]>> {
        Some(Arc::clone(&self.by_sha.get(&sha)?.upgrade()?.source))
    }

    fn pin(&mut self, sha: Sha, source: Arc<[u8]>) -> SourcePin {
        if self.by_sha.len() >= self.kept + RELEASED_MAX {
            self.by_sha.retain(|_, pinned| pinned.strong_count() > 0);
            self.kept = self.by_sha.len();
        }
        let known = self.by_sha.entry(sha).or_default();
        let held = known.upgrade().unwrap_or_else(|| Arc::new(Pinned { source }));
        *known = Arc::downgrade(&held);
        SourcePin { _held: held }
    }
}

impl Keyspace {
    /// Pins a source that this process has, whether or not the replica knows it.
    pub fn pin_source(&self, sha: Sha, source: Arc<[u8]>) -> SourcePin {
        self.scripts.pinned.borrow_mut().pin(sha, source)
    }

    /// Pins the sources that consecutive requests refer to and do not carry. Returns `None` if the replica lacks one.
    pub fn pin_sources_of(&self, mut requests: &[u8], spans: &mut Vec<Span>) -> Option<Vec<SourcePin>> {
        let (mut seen, mut pins) = (BTreeSet::new(), Vec::new());
        while let Some(request) = next_request(&mut requests, spans) {
            if let Some(head) = CallHead::of(Args::new(request, spans))
                && seen.insert(head.sha)
                && head.source.is_none()
            {
                pins.push(self.pin_source(head.sha, self.source_for(&head)?));
            }
        }
        Some(pins)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NOW, ask, at_level_2, call, head};
    use super::*;
    use crate::keyspace::Read;

    #[test]
    fn a_pinned_source_outlasts_the_cache_until_it_is_released() {
        let (keyspace, whole) = (at_level_2(), call(head("return 1")));
        let by_hash = call(CallHead { source: None, ..head("return 1") });
        let pin = |requests: &[&[u8]]| keyspace.pin_sources_of(&requests.concat(), &mut Vec::new());
        assert!(pin(&[&by_hash]).is_none() && pin(&[&by_hash, &whole]).is_none());
        assert_eq!(pin(&[&whole, &by_hash]).map(|pins| pins.len()), Some(0));
        ask(&keyspace, NOW, &whole);
        let pins = pin(&[&by_hash]).unwrap();
        for other in (0..3 * RELEASED_MAX).map(usize::to_le_bytes) {
            keyspace.pin_source(Sha::of(&other), other.into());
        }
        assert!(keyspace.scripts.pinned.borrow().by_sha.len() <= RELEASED_MAX + 1);
        keyspace.scripts.compiled.take();
        assert_eq!(ask(&keyspace, NOW, &by_hash), (Read::Answered, b":1\r\n".into()));
        keyspace.scripts.compiled.take();
        drop(pins);
        assert_eq!(ask(&keyspace, NOW, &by_hash).0, Read::NoSource);
    }
}
