//! Fetches the objects that a replay needs next, so that it does not wait a round trip to the store for each.
//!
//! Invariants:
//! - The fetches hold at most [`BYTES_MAX`]. Sizes are unknown in advance, so each gives up beyond its allowance.
//! - A fetch changes no result. If it fails, the object is read in the ordinary way.

use std::collections::VecDeque;
use std::thread::JoinHandle;

use crate::tools::backup::{Archive, BackupError};

const BYTES_MAX: usize = 64 << 20;
const FETCHES_MAX: usize = 16;

struct Fetch {
    name: String,
    allowance: usize,
    /// Returns the object as it is stored, still compressed.
    thread: JoinHandle<Option<Vec<u8>>>,
}

pub struct ReadAhead<'a> {
    archive: &'a Archive,
    /// In the order in which they will be needed.
    fetches: VecDeque<Fetch>,
    /// A decaying maximum of the sizes of recent objects.
    recent_bytes: usize,
}

impl<'a> ReadAhead<'a> {
    pub const fn new(archive: &'a Archive) -> Self {
        Self { archive, fetches: VecDeque::new(), recent_bytes: 0 }
    }

    /// Reads an object like [`Archive::read_or_blame`], and starts to fetch the first of those that follow it.
    pub fn read(&mut self, name: &str, following: &mut dyn Iterator<Item = String>) -> Result<Vec<u8>, BackupError> {
        if self.fetches.front().is_some_and(|fetch| fetch.name != name) {
            self.discard_all();
        }
        let content = match self.take(name) {
            Some(content) => content,
            // If this fails too, the other fetches have probably failed in the same way.
            None => self.archive.read_or_blame(name).inspect_err(|_| self.discard_all())?,
        };
        self.recent_bytes = content.len().max(self.recent_bytes - self.recent_bytes / 8);
        self.fetch(following);
        Ok(content)
    }

    fn discard_all(&mut self) {
        self.fetches.drain(..).for_each(|fetch| drop(fetch.thread.join()));
    }

    fn take(&mut self, name: &str) -> Option<Vec<u8>> {
        let fetch = self.fetches.pop_front_if(|fetch| fetch.name == name)?;
        let stored = fetch.thread.join().ok()??;
        self.archive.unseal(name, stored).ok()
    }

    fn reserved_bytes(&self) -> usize {
        self.fetches.iter().map(|fetch| fetch.allowance).sum()
    }

    fn fetch(&mut self, following: &mut dyn Iterator<Item = String>) {
        let allowance = (2 * self.recent_bytes).max(BYTES_MAX / FETCHES_MAX);
        let count = (BYTES_MAX - self.reserved_bytes()) / allowance;
        for name in following.skip(self.fetches.len()).take(count) {
            let store = self.archive.store.clone();
            let object = name.clone();
            let builder = std::thread::Builder::new().name("pontoon-fetch".to_owned());
            let Ok(thread) = builder.spawn(move || store.0.try_get(&object, allowance)) else { break };
            self.fetches.push_back(Fetch { name, allowance, thread });
        }
        assert!(self.reserved_bytes() <= BYTES_MAX && self.fetches.len() <= FETCHES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Disk;
    use crate::tools::backup::BackupStore;

    #[test]
    fn fewer_large_objects_are_fetched_and_a_failed_fetch_changes_nothing() {
        const LARGE: usize = 8 << 20;
        let dir = tempfile::tempdir().unwrap();
        let archive = Archive::new(BackupStore::directory(Disk::system(), dir.path()), None);
        // Random bytes are not compressed.
        let mut random = crate::random::Random::new(1);
        for (name, bytes) in [("0", 10), ("1", 11), ("2", LARGE), ("3", 13)] {
            archive.write(name, &Vec::from_iter((0..bytes).map(|_| random.next() as u8))).unwrap();
        }
        assert_eq!(archive.store().try_get("2", BYTES_MAX / FETCHES_MAX), None);

        let mut ahead = ReadAhead::new(&archive);
        let mut read = |number: u32| {
            let content = ahead.read(&number.to_string(), &mut (number + 1..).map(|later| later.to_string()));
            content.map(|content| (content.len(), ahead.fetches.len()))
        };
        assert_eq!(read(0), Ok((10, FETCHES_MAX)));
        assert_eq!(read(1), Ok((11, FETCHES_MAX)));
        assert_eq!(read(2), Ok((LARGE, FETCHES_MAX - 1)));
        assert_eq!(read(3), Ok((13, FETCHES_MAX - 2)));
        assert_eq!(read(4), Err(BackupError::damaged("4", "it is missing")));
    }
}
