//! A read-only client for memcached's text protocol, used for memcached and GoBeansDB.

use std::collections::BTreeMap;
use std::io::{self, Read};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::connection::endpoint;
use super::job::ImportJob;
use super::source::SourceKey;
use crate::keyspace::rdb::dump_string;
use crate::net::resp_client::{Endpoint, RespConnection, closed, read_line};
use crate::topology::HostPort;

/// The maximum number of pipelined requests. They fit in a socket buffer, so the two sides cannot deadlock on writes.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES: usize = 4 << 20;
/// The largest value size that memcached can be configured for.
const DATA_BYTES_MAX: u64 = 1 << 30;

/// A connection to a server, which reconnects after a failure.
pub struct TextServer<'a> {
    job: &'a ImportJob,
    pub endpoint: Endpoint,
    connection: Option<RespConnection>,
}

/// A server's response for one key.
#[derive(Debug, PartialEq, Eq)]
pub enum Fetched {
    Hit {
        flags: u32,
        data: Vec<u8>,
        expire_at_ms: Option<u64>,
    },
    Miss,
    /// The key cannot be read, for this reason.
    Refused(String),
}

/// The number of keys requested at once. It shrinks for large values, since a whole batch is held in memory.
pub struct BatchSize(usize);

impl Default for BatchSize {
    fn default() -> Self {
        Self(1)
    }
}

impl BatchSize {
    pub const fn get(&self) -> usize {
        self.0
    }

    /// Adjusts the size, given that the last batch of `keys` keys had `bytes` bytes.
    pub fn adapt(&mut self, keys: usize, bytes: usize) {
        self.0 = (keys * BATCH_BYTES / bytes.max(1)).clamp(1, BATCH_KEYS_MAX.min(2 * self.0));
    }
}

impl Fetched {
    pub const fn bytes(&self) -> usize {
        if let Self::Hit { data, .. } = self { data.len() } else { 0 }
    }
}

impl<'a> TextServer<'a> {
    /// Connects, and fails without retrying if the server is unreachable.
    pub fn connect(job: &'a ImportJob, address: &HostPort) -> Result<Self> {
        let logins = &job.args.logins;
        ensure!(logins.source_password_file.is_none(), "--source-password-file is for a Redis");
        let endpoint = endpoint(address.to_string(), None, None, logins.source_tls.as_deref(), false)?;
        Ok(Self { job, connection: Some(endpoint.connect()?), endpoint })
    }

    /// Runs an idempotent operation, retrying after connection failures.
    pub fn ask<T>(&mut self, attempt: impl FnMut(&mut RespConnection) -> Result<T>) -> Result<T> {
        self.job.check()?;
        self.job.persist(&self.endpoint, &mut self.connection, attempt).with_context(|| self.endpoint.address.clone())
    }

    /// The output of `stats`. Empty if the server, or a proxy in front of it, refuses the command.
    pub fn stats(&self) -> Result<BTreeMap<String, String>> {
        let (mut connection, mut stats) = (self.endpoint.connect()?, BTreeMap::new());
        send(&mut connection, b"stats\r\n")?;
        while let Ok(line) = read_line(&mut connection.input) {
            let line = String::from_utf8_lossy(&line);
            let Some((name, value)) = line.strip_prefix("STAT ").and_then(|stat| stat.split_once(' ')) else { break };
            stats.insert(name.to_owned(), value.to_owned());
        }
        Ok(stats)
    }

    /// Fetches each key with its own `get`, because in a multi-key `get`, GoBeansDB silently omits keys that it cannot read.
    pub fn get(&mut self, names: &[&[u8]]) -> Result<Vec<Fetched>> {
        let asked = || names.iter().filter(|name| is_plain_key(name));
        let requests: Vec<u8> = asked().flat_map(|name| [b"get ", *name, b"\r\n"].concat()).collect();
        let unnamed = || Ok(Fetched::Refused("its name has a space or a control character".to_owned()));
        self.ask(|connection| {
            send(connection, &requests)?;
            names.iter().map(|name| if is_plain_key(name) { read_value(connection, name) } else { unnamed() }).collect()
        })
    }
}

/// Whether a key name can be written literally in the text protocol.
pub fn is_plain_key(name: &[u8]) -> bool {
    !name.iter().any(|byte| *byte == b' ' || byte.is_ascii_control())
}

/// Builds a string key in database 0.
pub fn source_key(name: &[u8], flags: u32, data: &[u8], expire_at_ms: Option<u64>) -> SourceKey {
    SourceKey { database: 0, name: name.to_vec(), expire_at_ms, payload: dump_string(data), flags: Some(flags) }
}

pub fn send(connection: &mut RespConnection, requests: &[u8]) -> io::Result<()> {
    connection.push_encoded(requests);
    connection.flush()
}

/// Reads the data block that follows a line announcing its length.
pub fn read_data(connection: &mut RespConnection, length: u64) -> Result<Vec<u8>> {
    ensure!(length <= DATA_BYTES_MAX, "it announces a value of {length} bytes");
    let mut data = Vec::with_capacity((length as usize).min(BATCH_BYTES));
    if (connection.input.by_ref().take(length).read_to_end(&mut data)? as u64) < length {
        bail!(closed());
    }
    ensure!(read_line(&mut connection.input)?.is_empty(), "a value is longer than it was announced");
    Ok(data)
}

/// Interprets a response line that is neither a hit nor a miss.
pub fn refusal(line: &[u8]) -> Result<Fetched> {
    let shown = line[..line.len().min(100)].escape_ascii();
    if line.starts_with(b"RECV_TIMEOUT") || line.starts_with(b"SERVER_ERROR out of memory") {
        bail!(io::Error::other(shown.to_string()));
    }
    let is_of_key = line.starts_with(b"SERVER_ERROR");
    is_of_key
        .then(|| Fetched::Refused(format!("the source says {shown}")))
        .ok_or_else(|| anyhow!("it answers \"{shown}\" to a request of memcached's protocol"))
}

pub fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

fn read_value(connection: &mut RespConnection, name: &[u8]) -> Result<Fetched> {
    let line = read_line(&mut connection.input)?;
    let (key, flags, length) = match line.split(|byte| *byte == b' ').collect::<Vec<_>>()[..] {
        [b"END"] => return Ok(Fetched::Miss),
        [b"VALUE", key, flags, length, ..] => (key, number(flags), number(length)),
        _ => return refusal(&line),
    };
    let Some((flags, length)) = flags.zip(length) else { return refusal(&line) };
    let data = read_data(connection, length)?;
    // GoBeansDB does not answer a request that has taken too long.
    if key != name || read_line(&mut connection.input)? != b"END" {
        bail!(io::Error::other("an answer is missing"));
    }
    Ok(Fetched::Hit { flags, data, expire_at_ms: None })
}
