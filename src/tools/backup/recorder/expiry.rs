//! Removes the objects that the manifest does not name: expired ones, and those left by a crash.
//!
//! A failure never affects the backup. A store may refuse for good reason, as under Object Lock, and what remains is tried again after the
//! next full copy.

use crate::tools::backup::Archive;
use crate::tools::backup::objects::DATA_PREFIXES;

/// After this many failures in a row, the newer objects of that kind are not tried: they are locked too, or the store is down.
const FAILURES_MAX: usize = 100;

pub async fn remove(archive: Archive, mut names: Vec<String>) {
    names.sort_unstable();
    let (mut left, mut first_error) = (names.len(), None);
    for prefix in DATA_PREFIXES {
        let mut failures = 0;
        for name in names.iter().filter(|name| name.starts_with(prefix)) {
            let name = name.clone();
            match archive.run(move |archive| archive.store().remove(&name)).await {
                Ok(()) => (left, failures) = (left - 1, 0),
                Err(error) => (first_error, failures) = (first_error.or(Some(error)), failures + 1),
            }
            if failures == FAILURES_MAX {
                break;
            }
        }
    }
    if let Some(error) = first_error {
        tracing::warn!(objects = left, "old objects are not removed: {error}");
    }
}
