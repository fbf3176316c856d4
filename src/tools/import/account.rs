//! Records what the import had to leave out, and why. The full list is kept in a file across runs, and the result shows a sample.

use std::collections::{BTreeMap, HashSet};
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

/// The file in the import's directory.
pub const ACCOUNT_FILE: &str = "left-out.jsonl";
/// The number of example keys shown for each reason.
pub const EXAMPLES_MAX: usize = 5;
/// How the reasons for indexes start. Indexes hold no keys, so they excuse no missing one.
pub const SEARCH_INDEX: &str = "the search index";
const EVICTED: &str = "the cluster evicted keys at its memory limit during the import, and later writes may have \
    recreated them incompletely. Add memory or shards, empty the databases, and import again";
/// A cluster that keys are put back into has other data, so it must not be emptied.
const EVICTED_BY_RESTORE: &str = "the cluster evicted keys at its memory limit during the restore, which may \
    include others than the restored ones. Add memory or shards, and run the command again";

/// The deduplicated list of everything that was left out.
#[derive(Default)]
pub struct LeftOutAccount {
    /// `None` if the list is not persisted.
    path: Option<PathBuf>,
    /// Hashes of the lines, so that an item that is seen again counts once.
    seen: HashSet<u128>,
    /// Hashes of the keys.
    keys: HashSet<u128>,
    /// Whether any line has no key.
    has_unnamed: bool,
    reasons: BTreeMap<String, LeftOutGroup>,
    /// The number of keys that the cluster has evicted. Their names are unknown, so the file does not list them.
    evicted: u64,
}

/// What was left out for one reason.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LeftOutGroup {
    pub reason: String,
    pub count: u64,
    pub examples: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    db: u32,
    key: Option<String>,
    reason: String,
}

impl LeftOutAccount {
    /// Loads an existing file. A line truncated by a crash is skipped, since its key will be seen again.
    pub fn open(path: PathBuf) -> Self {
        let mut account = Self::default();
        for text in String::from_utf8_lossy(&std::fs::read(&path).unwrap_or_default()).lines() {
            if let Ok(line) = serde_json::from_str(text) {
                account.count(line, text);
            }
        }
        Self { path: Some(path), ..account }
    }

    pub fn add(&mut self, database: u32, name: Option<&[u8]>, reason: &str) -> Result<()> {
        let line =
            Line { db: database, key: name.map(|name| name.escape_ascii().to_string()), reason: reason.to_owned() };
        let text = serde_json::to_string(&line)?;
        let is_new = self.count(line, &text);
        let Some(path) = self.path.as_ref().filter(|_| is_new) else { return Ok(()) };
        let file = OpenOptions::new().create(true).append(true).open(path);
        let written = file.and_then(|mut file| file.write_all(format!("{text}\n").as_bytes()));
        written.with_context(|| format!("{} cannot be written", path.display()))
    }

    /// Whether this key was left out by name. Evicted keys have no names.
    pub fn explains(&self, database: u32, name: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.contains(&hash_of(database, &name.escape_ascii().to_string()))
    }

    /// The most keys that can be affected. `None` if something without a key was left out, such as a script, which may write any number.
    pub fn keys_max(&self) -> Option<u64> {
        (!self.has_unnamed).then_some(self.keys.len() as u64 + self.evicted)
    }

    pub const fn set_evicted(&mut self, keys: u64) {
        self.evicted = keys;
    }

    pub const fn evicted(&self) -> u64 {
        self.evicted
    }

    pub fn total(&self) -> u64 {
        self.seen.len() as u64 + self.evicted
    }

    pub fn groups(&self) -> Vec<LeftOutGroup> {
        self.groups_with(EVICTED)
    }

    /// The same for `restore --to`.
    pub fn groups_of_restore(&self) -> Vec<LeftOutGroup> {
        self.groups_with(EVICTED_BY_RESTORE)
    }

    fn groups_with(&self, evicted_reason: &str) -> Vec<LeftOutGroup> {
        let evicted = LeftOutGroup { reason: evicted_reason.to_owned(), count: self.evicted, examples: Vec::new() };
        self.reasons.values().cloned().chain((self.evicted > 0).then_some(evicted)).collect()
    }

    fn count(&mut self, Line { db, key, reason }: Line, text: &str) -> bool {
        if !self.seen.insert(xxh3_128(text.as_bytes())) {
            return false;
        }
        self.has_unnamed |= key.is_none() && !reason.starts_with(SEARCH_INDEX);
        self.keys.extend(key.as_ref().map(|key| hash_of(db, key)));
        let group = self.reasons.entry(reason.clone()).or_insert(LeftOutGroup { reason, ..LeftOutGroup::default() });
        group.count += 1;
        if group.examples.len() < EXAMPLES_MAX {
            group.examples.extend(key.map(|key| key_text(db, &key)));
        }
        true
    }
}

impl LeftOutGroup {
    pub fn line(&self) -> String {
        let Self { reason, count, examples } = self;
        let more = if *count > examples.len() as u64 { ", ..." } else { "" };
        let named = if examples.is_empty() { String::new() } else { format!(" ({}{more})", examples.join(", ")) };
        format!("{count} left out: {reason}{named}")
    }
}

fn hash_of(database: u32, name: &str) -> u128 {
    xxh3_128_with_seed(name.as_bytes(), u64::from(database))
}

/// Formats an already escaped key name for display.
pub fn key_text(database: u32, name: &str) -> String {
    let name =
        if name.len() > 100 { format!("{}...", name.chars().take(100).collect::<String>()) } else { name.to_owned() };
    if database == 0 { format!("\"{name}\"") } else { format!("\"{name}\" in database {database}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_is_left_out_excuses_no_missing_key() {
        let mut account = LeftOutAccount::default();
        account.add(0, None, &format!("{SEARCH_INDEX} i: unsupported")).unwrap();
        assert_eq!((account.total(), account.keys_max()), (1, Some(0)));
        account.add(0, None, "a script").unwrap();
        assert_eq!(account.keys_max(), None);
    }
}
