//! The account of what could not be taken, and why. All of it is in a file, so that it outlives a run; a result shows some of it.

use std::collections::{BTreeMap, HashSet};
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

/// The file in the import's directory.
pub const ACCOUNT_FILE: &str = "left-out.jsonl";
/// Keys that are named for each reason.
pub const EXAMPLES_MAX: usize = 5;

/// See the module.
#[derive(Default)]
pub struct LeftOutAccount {
    /// None: it is not kept.
    path: Option<PathBuf>,
    /// Hashes of the lines: what is met again counts once.
    seen: HashSet<u128>,
    /// Hashes of the keys.
    keys: HashSet<u128>,
    reasons: BTreeMap<String, LeftOutGroup>,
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
    /// Goes on with what a file has. A line that a crash has cut is passed over: its key is met again.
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

    pub fn has_key(&self, database: u32, name: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.contains(&hash_of(database, &name.escape_ascii().to_string()))
    }

    pub fn total(&self) -> u64 {
        self.seen.len() as u64
    }

    pub fn groups(&self) -> Vec<LeftOutGroup> {
        self.reasons.values().cloned().collect()
    }

    fn count(&mut self, Line { db, key, reason }: Line, text: &str) -> bool {
        if !self.seen.insert(xxh3_128(text.as_bytes())) {
            return false;
        }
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

/// A key for people. Its name is escaped already.
pub fn key_text(database: u32, name: &str) -> String {
    let name =
        if name.len() > 100 { format!("{}...", name.chars().take(100).collect::<String>()) } else { name.to_owned() };
    if database == 0 { format!("\"{name}\"") } else { format!("\"{name}\" in database {database}") }
}
