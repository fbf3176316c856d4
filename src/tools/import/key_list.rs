//! A file of memcached keys, one per line: the `--keys` file, or the output of `lru_crawler metadump`.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::files::stored::{StoredFile, StoredTally};
use super::files::text::{TextLines, each_line};
use super::job::ImportJob;
use super::meter::ImportPhase;
use super::text_protocol::{BatchSize, is_plain_key};
use crate::protocol::numbers::parse_i64;

/// The maximum key length in both memcached and GoBeansDB.
pub const KEY_BYTES_MAX: usize = 250;

/// A key from one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedKey {
    pub name: Vec<u8>,
    /// The expiry time, if a `metadump` line provides one.
    pub expire_at_ms: Option<u64>,
}

/// A file whose lines are all keys.
pub struct KeyList {
    file: StoredFile,
    pub count: u64,
    /// The hash of the file.
    pub hash: u128,
}

impl KeyList {
    /// Opens the `--keys` file. `check` may reject a key.
    pub fn open(job: &ImportJob, path: &Path, check: impl Fn(&[u8]) -> Result<()>) -> Result<Self> {
        let list = Self::of(job, StoredFile::open(job, path)?, check)?;
        ensure!(list.count > 0, "{} has no keys", list.file.name);
        Ok(list)
    }

    /// Validates all lines, so that an invalid one is found before anything is written.
    pub fn of(job: &ImportJob, file: StoredFile, check: impl Fn(&[u8]) -> Result<()>) -> Result<Self> {
        let (tally, mut count) = (StoredTally::default(), 0);
        job.meter.enter(0, ImportPhase::Checking);
        let checked = each_line(file.read(&tally)?.content, |line| {
            job.check()?;
            parse(line)?.into_iter().try_for_each(|key| check(&key.name).map(|()| count += 1))
        });
        checked.with_context(|| file.name.clone())?;
        Ok(Self { count, hash: tally.hash(), file })
    }

    /// Calls `each` with batches of the keys after the first `skipped`, and with the number of keys so far. `each` returns the batch's size
    /// in bytes.
    pub fn in_batches(&self, skipped: u64, mut each: impl FnMut(&[ListedKey], u64) -> Result<usize>) -> Result<()> {
        let tally = StoredTally::default();
        let mut lines = TextLines::new(self.file.read(&tally)?.content);
        let (mut batch, mut size, mut count) = (Vec::new(), BatchSize::default(), 0);
        loop {
            let line = lines.next_line()?;
            if let Some(key) = line.map(parse).transpose()?.flatten() {
                count += 1;
                batch.extend((count > skipped).then_some(key));
            }
            if batch.len() >= size.get() || line.is_none() && !batch.is_empty() {
                size.adapt(batch.len(), each(&batch, count)?);
                batch.clear();
            }
            if line.is_none() {
                return Ok(());
            }
        }
    }
}

/// Parses a line. Returns `None` for the end marker of a `metadump`.
fn parse(line: &[u8]) -> Result<Option<ListedKey>> {
    let mut words = line.split(|byte| *byte == b' ');
    let dumped = words.next().and_then(|word| word.strip_prefix(b"key="));
    let key = match dumped.zip(words.find_map(|word| word.strip_prefix(b"exp=").and_then(parse_i64))) {
        Some((name, seconds)) => ListedKey {
            name: percent_encoding::percent_decode(name).collect(),
            expire_at_ms: (seconds > 0).then(|| seconds.unsigned_abs().saturating_mul(1000)),
        },
        None if line == b"END" => return Ok(None),
        None => {
            let shown = line[..line.len().min(60)].escape_ascii();
            ensure!(is_plain_key(line), "\"{shown}\" is not one key: it has a space or a control character");
            ListedKey { name: line.to_vec(), expire_at_ms: None }
        }
    };
    ensure!(
        (1..=KEY_BYTES_MAX).contains(&key.name.len()),
        "a key has 1 to {KEY_BYTES_MAX} bytes, not {}",
        key.name.len()
    );
    Ok(Some(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &[u8]) -> Result<Vec<(String, Option<u64>)>, String> {
        let mut keys = Vec::new();
        let read = each_line(text, |line| parse(line).map(|key| keys.extend(key)));
        read.map_err(|error| format!("{error:#}"))?;
        Ok(keys.into_iter().map(|key| (String::from_utf8(key.name).unwrap(), key.expire_at_ms)).collect())
    }

    #[test]
    fn keys_are_taken_as_they_are_or_as_memcached_lists_them() {
        let text = "\u{feff}/a%20b.jpg\r\n\r\n  #2\t\nkey=a%20%C3%A4 exp=17 la=3\nkey=b exp=-1\nkey=c\nEND";
        let expected = [("/a%20b.jpg", None), ("#2", None), ("a ä", Some(17_000)), ("b", None), ("key=c", None)];
        assert_eq!(keys(text.as_bytes()).unwrap(), expected.map(|(name, at)| (name.to_owned(), at)));
    }

    #[test]
    fn what_is_no_key_is_told_with_its_line() {
        for (text, error) in [
            (&b"a\n\nb c"[..], "line 3: \"b c\" is not one key: it has a space or a control character"),
            (b"a\rb\r", "line 1 has a CR in it: lines end with LF, or CR LF"),
            (&[b'k'; 251], "line 1: a key has 1 to 250 bytes, not 251"),
            (b"\xff\xfea\0\n\0", "it is UTF-16 or binary: save it as UTF-8"),
        ] {
            assert_eq!(keys(text), Err(error.to_owned()));
        }
    }
}
