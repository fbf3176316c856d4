//! memcached as a source: `lru_crawler metadump` lists its keys, and `mg` fetches each key's data, flags and expiry.
//!
//! The key list is spooled first, because the crawler stalls while its client is not reading. Servers before 1.6 have no `mg`, so `get`
//! fetches data and flags, and the expiry comes from the list. Servers before 1.4.31, and proxies, cannot list keys and need `--keys`.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::files::stored::StoredFile;
use super::job::ImportJob;
use super::key_list::{KEY_BYTES_MAX, KeyList, ListedKey};
use super::meter::ImportPhase;
use super::source::{KeySink, KeySource, Reread};
use super::text_protocol::{Fetched, TextServer, is_plain_key, number, read_data, refusal, send, source_key};
use crate::net::resp_client::{RespConnection, read_line};
use crate::protocol::memcached::base64;
use crate::topology::HostPort;

/// The delay before retrying a busy crawler.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
/// A longer name would exceed the key length limit once encoded in base64.
const BINARY_KEY_BYTES_MAX: usize = 186;

/// Reads keys from a memcached server or proxy.
pub struct MemcachedSource<'a> {
    job: &'a ImportJob,
    server: TextServer<'a>,
    has_meta: bool,
    list: KeyList,
    opened_ms: u64,
}

impl<'a> MemcachedSource<'a> {
    /// Connects, and obtains the list of keys.
    pub fn open(job: &'a ImportJob, address: &HostPort) -> Result<Self> {
        let server = TextServer::connect(job, address)?;
        // A proxy may close the connection for a command that it does not know.
        let mut probe = server.endpoint.connect()?;
        let has_meta = first_line(&mut probe, "mn").is_ok_and(|line| line == b"MN");
        let list = match &job.args.keys {
            Some(path) => KeyList::open(job, path, |_| Ok(()))?,
            None => {
                job.meter.enter(0, ImportPhase::Receiving);
                let name = format!("the list of the keys of {address}");
                KeyList::of(job, StoredFile::spooled(job, name, |out| list_keys(job, &server, out))?, |_| Ok(()))?
            }
        };
        if !has_meta && job.args.keys.is_some() {
            tracing::warn!(
                "{address} has no `mg`, so it does not say when keys expire: only lines of `metadump` in --keys do"
            );
        }
        Ok(Self { job, server, has_meta, list, opened_ms: job.clock.wall().get() })
    }
}

impl KeySource for MemcachedSource<'_> {
    fn read(&mut self, _: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        let (job, mut missed) = (self.job, 0_u64);
        self.list.in_batches(0, |batch, done| {
            let wanted: Vec<&ListedKey> = batch.iter().filter(|key| job.wants(0, &key.name)).collect();
            let fetched = fetch(job, &mut self.server, self.has_meta, &wanted)?;
            for (ListedKey { name, .. }, fetched) in wanted.into_iter().zip(&fetched) {
                match fetched {
                    Fetched::Hit { flags, data, expire_at_ms } => {
                        to.key(source_key(name, *flags, data, *expire_at_ms))?
                    }
                    Fetched::Miss => missed += 1,
                    Fetched::Refused(reason) => to.left_out(0, Some(name), reason)?,
                }
            }
            to.progress(done, self.list.count);
            Ok(fetched.iter().map(Fetched::bytes).sum())
        })?;
        // Misses from the server's own list need no warning: in a cache, keys expire or are evicted all the time.
        if missed > 0 && job.args.keys.is_some() {
            tracing::warn!("the source does not have {missed} of the {} keys of --keys", self.list.count);
        }
        Ok(())
    }

    /// Unique to each run, so that no run resumes another: what an earlier run wrote may be stale.
    fn identity(&self) -> Option<String> {
        Some(format!("a cache at {}", self.opened_ms))
    }

    fn reread(&mut self, _: u32, name: &[u8]) -> Result<Reread> {
        let key = ListedKey { name: name.to_vec(), expire_at_ms: None };
        if name.is_empty() || name.len() > KEY_BYTES_MAX {
            return Ok(Reread::Absent);
        }
        Ok(match fetch(self.job, &mut self.server, self.has_meta, &[&key])?.pop() {
            Some(Fetched::Hit { flags, data, expire_at_ms }) if self.has_meta => {
                Reread::Found(source_key(name, flags, &data, expire_at_ms))
            }
            Some(Fetched::Miss) => Reread::Absent,
            _ => Reread::Unchanged,
        })
    }
}

fn first_line(connection: &mut RespConnection, request: &str) -> std::io::Result<Vec<u8>> {
    send(connection, format!("{request}\r\n").as_bytes())?;
    read_line(&mut connection.input)
}

/// Writes the output of `metadump` to `out`.
fn list_keys(job: &ImportJob, server: &TextServer<'_>, out: &mut dyn Write) -> Result<()> {
    let (mut connection, address) = (server.endpoint.connect()?, &server.endpoint.address);
    let unlisted = |why: String| anyhow!("{address} does not list its keys ({why}): name them with --keys FILE");
    // Walking the hash table visits every key. Walking the LRUs, the only option on older servers, may miss keys that are in use.
    let mut walk = "hash";
    let mut line = loop {
        let line = first_line(&mut connection, &format!("lru_crawler metadump {walk}"));
        let line = line.map_err(|error| unlisted(error.to_string()))?;
        job.meter.set_trouble(address, line.starts_with(b"BUSY").then(|| "its crawler is busy".to_owned()));
        match line {
            line if line.starts_with(b"key=") || line == b"END" => break line,
            line if line.starts_with(b"BUSY") => job.pause(BUSY_PAUSE)?,
            _ if walk == "hash" => walk = "all",
            line => return Err(unlisted(format!("it answers \"{}\"", line.escape_ascii()))),
        }
    };
    while line != b"END" {
        job.check()?;
        if !line.starts_with(b"key=") {
            bail!("{address} has ended the list of its keys with \"{}\"", line.escape_ascii());
        }
        out.write_all(&line).and_then(|()| out.write_all(b"\n"))?;
        line = read_line(&mut connection.input)
            .map_err(|error| anyhow!("{address}, while it listed its keys: {error}"))?;
    }
    Ok(())
}

fn fetch(job: &ImportJob, server: &mut TextServer<'_>, has_meta: bool, keys: &[&ListedKey]) -> Result<Vec<Fetched>> {
    if !has_meta {
        let mut fetched = server.get(&keys.iter().map(|key| &key.name[..]).collect::<Vec<_>>())?;
        for (fetched, key) in fetched.iter_mut().zip(keys) {
            if let Fetched::Hit { expire_at_ms, .. } = fetched {
                *expire_at_ms = key.expire_at_ms;
            }
        }
        return Ok(fetched);
    }
    let requests: Vec<Option<Vec<u8>>> = keys.iter().map(|key| meta_get(&key.name)).collect();
    let unnamed = || Ok(Fetched::Refused("its name is binary, and too long for `mg`".to_owned()));
    server.ask(|connection| {
        requests.iter().flatten().for_each(|request| connection.push_encoded(request));
        connection.flush()?;
        let now_ms = job.clock.wall().get();
        requests
            .iter()
            .map(|request| if request.is_some() { read_meta(connection, now_ms) } else { unnamed() })
            .collect()
    })
}

/// Builds an `mg` request for data, flags and TTL. The `u` flag keeps it from counting as an access.
fn meta_get(name: &[u8]) -> Option<Vec<u8>> {
    if is_plain_key(name) {
        return Some([b"mg ", name, b" v f t u\r\n"].concat());
    }
    let mut encoded = Vec::new();
    base64::encode(name, &mut encoded);
    (name.len() <= BINARY_KEY_BYTES_MAX).then(|| [b"mg ", &encoded[..], b" b v f t u\r\n"].concat())
}

fn read_meta(connection: &mut RespConnection, now_ms: u64) -> Result<Fetched> {
    let line = read_line(&mut connection.input)?;
    let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let (length, marks) = match words[..] {
        [b"EN", ..] => return Ok(Fetched::Miss),
        [b"VA", length, ref marks @ ..] => (number(length), marks),
        _ => return refusal(&line),
    };
    let mark = |letter: &[u8]| marks.iter().find_map(|mark| mark.strip_prefix(letter));
    let told = length.zip(mark(b"f").and_then(number)).zip(mark(b"t").and_then(number::<i64>));
    let ((length, flags), seconds) = told.with_context(|| format!("it answers \"{}\"", line.escape_ascii()))?;
    let data = read_data(connection, length)?;
    let expire_at_ms = u64::try_from(seconds).ok().map(|seconds| now_ms.saturating_add(seconds.saturating_mul(1000)));
    // Skip an invalidated (stale) item, which would look fresh after the import.
    Ok(if mark(b"X").is_some() { Fetched::Miss } else { Fetched::Hit { flags, data, expire_at_ms } })
}
