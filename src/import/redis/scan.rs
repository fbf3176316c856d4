//! Reads Redis with `SCAN` and `DUMP`: for servers that do not accept replicas, for `--merge`, and for `--compare`.

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::super::connection::is_refusal;
use super::super::job::ImportJob;
use super::super::source::{KeySink, KeySource, Reread, SourceKey};
use super::server::{RedisMaster, ServerInfo};
use crate::net::Clock;
use crate::net::resp_client::{RespConnection, RespValue};

/// The `COUNT` of each `SCAN`. The source's clients wait while a page's `DUMP`s run.
const PAGE_KEYS: &str = "256";

/// Scans the masters of a source, one at a time.
pub struct RedisScan<'a> {
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    connections: Vec<Option<RespConnection>>,
}

/// Reads keys with their expiries.
#[derive(Clone, Copy)]
pub struct DumpReader<'a> {
    /// Whether the server supports `PEXPIRETIME`. Otherwise its TTLs are added to the local clock.
    pub knows_dates: bool,
    pub clock: &'a Clock,
}

/// The position from which a scan resumes.
#[derive(Serialize, Deserialize)]
struct Mark {
    master: usize,
    /// Identifies the server process, since a cursor is not valid in another one.
    run_id: String,
    database: u32,
    cursor: String,
    keys: u64,
}

impl<'a> RedisScan<'a> {
    pub fn new(job: &'a ImportJob, masters: &'a [RedisMaster]) -> Self {
        Self { job, masters, connections: masters.iter().map(|_| None).collect() }
    }

    fn ask<T>(&mut self, master: usize, attempt: impl FnMut(&mut RespConnection) -> Result<T>) -> Result<T> {
        self.job.persist(&self.masters[master].endpoint(), &mut self.connections[master], attempt)
    }

    /// Delivers the keys of one database, starting at a mark.
    fn read_database(&mut self, at: &mut Mark, total: u64, to: &mut dyn KeySink) -> Result<()> {
        let (job, reader) = (self.job, self.masters[at.master].reader(self.job));
        loop {
            job.check()?;
            let mut is_new = self.connections[at.master].is_none();
            let (cursor, count, keys) = self.ask(at.master, |connection| {
                if std::mem::replace(&mut is_new, true) {
                    let run_id = ServerInfo::ask(connection, "server")?.text("run_id").to_owned();
                    if std::mem::replace(&mut at.run_id, run_id) != at.run_id {
                        "0".clone_into(&mut at.cursor);
                    }
                }
                let (cursor, mut names) = scan_page(connection, at.database, &at.cursor)?;
                let count = names.len() as u64;
                names.retain(|name| job.wants(at.database, name));
                Ok((cursor, count, reader.read(connection, at.database, &names)?))
            })?;
            for key in keys.into_iter().flatten() {
                to.key(key)?;
            }
            at.keys += count;
            to.progress(at.keys, total);
            let Some(cursor) = cursor else { return Ok(()) };
            at.cursor = cursor;
            to.mark(&serde_json::to_string(at)?);
        }
    }

    fn read_libraries(&mut self, to: &mut dyn KeySink) -> Result<()> {
        let libraries = match self.ask(0, |connection| connection.ask(&["FUNCTION", "LIST", "WITHCODE"])) {
            Ok(libraries) => libraries.into_list()?,
            // Servers before Redis 7 have no functions.
            Err(error) if is_refusal(&error) && error.root_cause().to_string().contains("unknown") => return Ok(()),
            Err(error) if is_refusal(&error) => {
                return to.left_out(0, None, &format!("libraries of functions, if there are any: {error:#}"));
            }
            Err(error) => return Err(error),
        };
        for library in libraries {
            let mut fields = library.into_list()?.into_iter();
            fields.find(|field| *field == RespValue::Text(b"library_code".to_vec()));
            to.library(&fields.next().context("a library has no code")?.into_bytes()?)?;
        }
        Ok(())
    }
}

impl KeySource for RedisScan<'_> {
    fn read(&mut self, mark: Option<&str>, to: &mut dyn KeySink) -> Result<()> {
        let (mut places, mut total) = (Vec::new(), 0);
        for master in 0..self.masters.len() {
            let info = self.ask(master, |connection| ServerInfo::ask(connection, "keyspace"))?;
            for (database, keys) in info.databases().filter(|(database, _)| self.job.wants_database(*database)) {
                places.push((master, database));
                total += keys;
            }
        }
        let mut mark: Option<Mark> = mark.and_then(|mark| serde_json::from_str(mark).ok());
        let (first, mut keys) = mark.as_ref().map_or(((0, 0), 0), |mark| ((mark.master, mark.database), mark.keys));
        for (master, database) in places.into_iter().filter(|place| *place >= first) {
            let begun = mark.take().filter(|_| (master, database) == first);
            let mut at =
                begun.unwrap_or(Mark { master, run_id: String::new(), database, cursor: "0".to_owned(), keys });
            self.connections[master] = None;
            self.read_database(&mut at, total, to)?;
            keys = at.keys;
        }
        if self.job.wants_libraries() { self.read_libraries(to) } else { Ok(()) }
    }

    fn reread(&mut self, database: u32, name: &[u8]) -> Result<Reread> {
        let Some(master) = self.masters.iter().position(|master| master.has(name)) else {
            return Ok(Reread::Absent);
        };
        let reader = self.masters[master].reader(self.job);
        let mut found = self.ask(master, |connection| reader.read(connection, database, &[name.to_vec()]))?;
        Ok(found.pop().flatten().map_or(Reread::Absent, Reread::Found))
    }
}

impl DumpReader<'_> {
    /// Reads these keys, with `None` for each that does not exist.
    pub fn read(
        self,
        connection: &mut RespConnection,
        database: u32,
        names: &[Vec<u8>],
    ) -> Result<Vec<Option<SourceKey>>> {
        connection.select(database)?;
        names.iter().for_each(|name| self.push(connection, name));
        names.iter().map(|name| self.key(database, name, connection.success()?, connection.success()?)).collect()
    }

    /// Queues the two requests for a key: its value and its expiry.
    pub fn push(self, connection: &mut RespConnection, name: &[u8]) {
        connection.push(&[b"DUMP", name]);
        connection.push(&[if self.knows_dates { &b"PEXPIRETIME"[..] } else { b"PTTL" }, name]);
    }

    /// Builds a key from the two replies.
    pub fn key(self, database: u32, name: &[u8], dump: RespValue, time: RespValue) -> Result<Option<SourceKey>> {
        let origin_ms = if self.knows_dates { 0 } else { self.clock.wall().get() };
        let expire_at_ms = match time.into_integer()? {
            _ if dump == RespValue::Nil => return Ok(None),
            -1 => None,
            ..-1 => return Ok(None),
            ms => Some(origin_ms + ms as u64),
        };
        Ok(Some(SourceKey { database, name: name.to_vec(), expire_at_ms, payload: dump.into_bytes()?, flags: None }))
    }
}

/// Runs one `SCAN`. Returns the next cursor, or `None` after the last page, and the key names.
pub fn scan_page(
    connection: &mut RespConnection,
    database: u32,
    cursor: &str,
) -> Result<(Option<String>, Vec<Vec<u8>>)> {
    connection.select(database)?;
    let Ok([cursor, names]) = <[_; 2]>::try_from(connection.ask(&["SCAN", cursor, "COUNT", PAGE_KEYS])?.into_list()?)
    else {
        bail!("the answer to SCAN is not a cursor and keys")
    };
    let names = names.into_list()?.into_iter().map(RespValue::into_bytes).collect::<Result<_>>()?;
    Ok((Some(cursor.into_text()?).filter(|cursor| cursor != "0"), names))
}
