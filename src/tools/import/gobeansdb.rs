//! GoBeansDB as a source. It speaks memcached's protocol, and keeps a tree of its keys' hashes.
//!
//! `get @` and `get @3a` return a directory of that tree: either 16 lines `digit/ sum count`, or one line `hash sum version` per key, where
//! a negative version means deleted. `get @@hash` returns the on-disk record, including the key. A proxy forwards such requests to an
//! arbitrary server, so only the keys in `--keys` can be imported through one. GoBeansDB has no expiry.

use anyhow::{Context, Result, bail, ensure};

use super::job::ImportJob;
use super::key_list::{KEY_BYTES_MAX, KeyList};
use super::source::{KeySink, KeySource, Reread, SourceKey};
use super::text_protocol::{BatchSize, Fetched, TextServer, number, source_key};
use crate::topology::HostPort;

const HASH_DIGITS: usize = 16;

/// Reads keys from a GoBeansDB server or proxy.
pub struct GoBeansDbSource<'a> {
    job: &'a ImportJob,
    server: TextServer<'a>,
    /// The keys from `--keys`. With `None`, the hash tree is walked instead.
    list: Option<KeyList>,
    size: BatchSize,
}

/// The contents of a directory in the hash tree.
#[derive(Debug, Default, PartialEq, Eq)]
struct Listing {
    /// The non-empty subdirectories, each with its number of keys.
    children: Vec<(char, u64)>,
    /// The hashes of the keys that are not deleted.
    hashes: Vec<u64>,
}

impl<'a> GoBeansDbSource<'a> {
    pub fn open(job: &'a ImportJob, address: &HostPort) -> Result<Self> {
        let server = TextServer::connect(job, address)?;
        let check = |name: &[u8]| {
            ensure!(!is_request(name), "no key of GoBeansDB begins with @ or ?");
            Ok(())
        };
        let list = job.args.keys.as_ref().map(|path| KeyList::open(job, path, check)).transpose()?;
        let mut source = Self { job, server, list, size: BatchSize::default() };
        if source.list.is_none() {
            let instead = "import from each server, or name the keys with --keys FILE";
            let root = source.directory("")?;
            let root =
                root.with_context(|| format!("{address} does not list its keys. If it is a proxy, {instead}"))?;
            // Detect a proxy: it returns the listing of one of its servers, but reports no items of its own.
            let counts_none = source.server.stats()?.get("curr_items").is_some_and(|count| count == "0");
            ensure!(root.count() == 0 || !counts_none, "{address} is a proxy, which cannot list all keys: {instead}");
        }
        Ok(source)
    }

    /// Lists a directory. Returns `None` if the server does not have this part of the tree.
    fn directory(&mut self, path: &str) -> Result<Option<Listing>> {
        match self.server.get(&[format!("@{path}").as_bytes()])?.pop() {
            Some(Fetched::Hit { data, .. }) => {
                Listing::parse(&data).map(Some).context(format!("@{path} is not a directory"))
            }
            Some(Fetched::Refused(reason)) => bail!("@{path} cannot be listed: {reason}"),
            _ => Ok(None),
        }
    }

    /// Walks the tree in path order. A mark is the last completed path.
    fn walk(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        let (mut waiting, mut done, mut total) = (vec![(String::new(), 0)], 0, 0);
        while let Some((path, count)) = waiting.pop() {
            if mark.is_some_and(|mark| path.starts_with(mark) || *path < *mark && !mark.starts_with(&path)) {
                done += count;
                continue;
            }
            let listing = self.directory(&path)?.with_context(|| format!("the source has lost @{path}"))?;
            ensure!(listing.children.is_empty() || path.len() < HASH_DIGITS, "@{path} is deeper than a hash is long");
            total = total.max(listing.count());
            waiting.extend(listing.children.iter().rev().map(|(digit, count)| (format!("{path}{digit}"), *count)));
            let mut hashes = &listing.hashes[..];
            while !hashes.is_empty() {
                let batch;
                (batch, hashes) = hashes.split_at(self.size.get().min(hashes.len()));
                self.take_records(batch, to)?;
                done += batch.len() as u64;
                to.progress(done, total);
            }
            if listing.children.is_empty() {
                to.mark(&format!("@{path}"));
            }
        }
        Ok(())
    }

    fn take_records(&mut self, hashes: &[u64], to: &mut dyn KeySink) -> Result<()> {
        let names: Vec<String> = hashes.iter().map(|hash| format!("@@{hash:016x}")).collect();
        let fetched = self.server.get(&names.iter().map(String::as_bytes).collect::<Vec<_>>())?;
        self.size.adapt(hashes.len(), fetched.iter().map(Fetched::bytes).sum());
        for (name, fetched) in names.iter().zip(fetched) {
            let record = match fetched {
                Fetched::Hit { data, .. } => key_of_record(&data).map_err(str::to_owned),
                Fetched::Miss => Err("the source lists its hash, and has no record".to_owned()),
                Fetched::Refused(reason) => Err(reason),
            };
            match record {
                Ok(key) => key.into_iter().try_for_each(|key| to.key(key))?,
                // The key's name is unknown, so `--match` cannot be applied to it.
                Err(reason) if self.job.args.pattern.is_some() => to.left_out(0, None, &format!("{name}: {reason}"))?,
                Err(reason) => to.left_out(0, Some(name.as_bytes()), &reason)?,
            }
        }
        Ok(())
    }
}

impl KeySource for GoBeansDbSource<'_> {
    fn read(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        let Some(list) = &self.list else { return self.walk(mark.and_then(|mark| mark.strip_prefix('@')), to) };
        // With a key list, a mark is the list's hash and the number of keys done.
        let prefix = format!("{:x}:", list.hash);
        let skipped = mark.and_then(|mark| mark.strip_prefix(&prefix)?.parse().ok());
        list.in_batches(skipped.unwrap_or(0), |batch, done| {
            let names: Vec<&[u8]> =
                batch.iter().map(|key| &key.name[..]).filter(|name| self.job.wants(0, name)).collect();
            let fetched = self.server.get(&names)?;
            for (name, fetched) in names.into_iter().zip(&fetched) {
                match fetched {
                    Fetched::Hit { flags, data, .. } => to.key(source_key(name, *flags, data, None))?,
                    Fetched::Miss => to.left_out(0, Some(name), "the source does not have it")?,
                    Fetched::Refused(reason) => to.left_out(0, Some(name), reason)?,
                }
            }
            to.progress(done, list.count);
            to.mark(&format!("{prefix}{done}"));
            Ok(fetched.iter().map(Fetched::bytes).sum())
        })
    }

    fn reread(&mut self, _: u32, name: &[u8]) -> Result<Reread> {
        if is_request(name) || !(1..=KEY_BYTES_MAX).contains(&name.len()) {
            return Ok(Reread::Absent);
        }
        Ok(match self.server.get(&[name])?.pop() {
            Some(Fetched::Hit { flags, data, .. }) => Reread::Found(source_key(name, flags, &data, None)),
            Some(Fetched::Miss) => Reread::Absent,
            _ => Reread::Unchanged,
        })
    }
}

impl Listing {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut listing = Self::default();
        for line in text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            match line.split(|byte| *byte == b' ').collect::<Vec<_>>()[..] {
                [&[digit, b'/'], _, count] if digit.is_ascii_hexdigit() => {
                    listing.children.extend(Some((char::from(digit), number(count)?)).filter(|(_, count)| *count > 0));
                }
                [hash, _, version] if hash.len() == HASH_DIGITS => {
                    let hash = u64::from_str_radix(std::str::from_utf8(hash).ok()?, 16).ok()?;
                    listing.hashes.extend((number::<i32>(version)? > 0).then_some(hash));
                }
                _ => return None,
            }
        }
        Some(listing)
    }

    /// The number of keys in and below this directory.
    fn count(&self) -> u64 {
        self.children.iter().fold(self.hashes.len() as u64, |sum, (_, count)| sum.saturating_add(*count))
    }
}

/// Whether GoBeansDB treats a `get` of this name as a special request.
fn is_request(name: &[u8]) -> bool {
    matches!(name.first(), Some(b'@' | b'?'))
}

/// Parses a record: six little-endian 32-bit words (CRC-32 of the rest, time, flags, version, key length, value length), then the key and
/// the value. Returns `None` if the key is deleted.
fn key_of_record(record: &[u8]) -> Result<Option<SourceKey>, &'static str> {
    const DAMAGED: &str = "its record is damaged";
    let (head, rest) = record.split_first_chunk::<24>().ok_or(DAMAGED)?;
    let [sum, _, flags, version, key_bytes, data_bytes] =
        std::array::from_fn(|at| u32::from_le_bytes(head.as_chunks().0[at]));
    let (name, data) = rest.split_at_checked(key_bytes as usize).ok_or(DAMAGED)?;
    if data.len() != data_bytes as usize || sum != crc32fast::hash(&record[4..]) {
        return Err(DAMAGED);
    }
    Ok((version.cast_signed() > 0).then(|| source_key(name, flags, data, None)))
}
