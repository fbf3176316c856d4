//! The wire and log encoding of a `MULTI`/`EXEC` transaction: the watched keys with their versions, then the requests.
//!
//! Little endian: `u32 watched keys`, for each `u64 version | u32 length | key`; then the requests as canonical RESP
//! arrays, one after the other, to the end.
//!
//! From feature level 1: if the top bit of the watched-key count is set, `u8 database` precedes each key. A `SELECT` among the requests
//! applies to those after it. It is not counted, and the shard does not reply to it.
//!
//! Invariant: [`split`] validates every byte, so a transaction never fails halfway because of its encoding.

use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, Span, parse_first, write_array};
use crate::topology::{Database, Selection};

const WITH_DATABASES: u32 = 1 << 31;

/// A watched key: its database, its bytes, its version.
pub type Watched<'a> = (Database, &'a [u8], u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed transaction")]
pub struct MalformedTransaction;

/// A well-formed transaction.
#[derive(Clone, Copy, Debug)]
pub struct EncodedTransaction<'a> {
    watched: &'a [u8],
    with_databases: bool,
    requests: &'a [u8],
    count: usize,
}

/// Appends a transaction; `requests` are canonical requests, one after the other.
pub fn put<'a>(out: &mut Vec<u8>, watched: impl ExactSizeIterator<Item = Watched<'a>> + Clone, requests: &[u8]) {
    let with_databases = watched.clone().any(|(database, ..)| !database.is_first());
    out.extend_from_slice(&(watched.len() as u32 | if with_databases { WITH_DATABASES } else { 0 }).to_le_bytes());
    for (database, key, version) in watched {
        out.extend(with_databases.then_some(database.byte()));
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&(key.len() as u32).to_le_bytes());
        out.extend_from_slice(key);
    }
    out.extend_from_slice(requests);
}

/// Appends a `SELECT`, so that the following requests use this database.
pub fn put_select(requests: &mut Vec<u8>, database: Database) {
    write_array(requests, [&b"SELECT"[..], database.number().to_string().as_bytes()].into_iter());
}

/// Decodes a transaction that fills `bytes`. `spans` is scratch space.
pub fn split<'a>(bytes: &'a [u8], spans: &mut Vec<Span>) -> Result<EncodedTransaction<'a>, MalformedTransaction> {
    let (watched_count, rest) = bytes.split_first_chunk().ok_or(MalformedTransaction)?;
    let watched_count = u32::from_le_bytes(*watched_count);
    let (mut requests, with_databases) = (rest, watched_count & WITH_DATABASES != 0);
    for _ in 0..watched_count & !WITH_DATABASES {
        (_, requests) = split_watched(requests, with_databases).ok_or(MalformedTransaction)?;
    }
    let watched = &rest[..rest.len() - requests.len()];
    let (mut unread, mut count) = (requests, 0);
    while !unread.is_empty() {
        let end = parse_first(unread, spans).map_err(|_| MalformedTransaction)?;
        count += usize::from(selected(Args::new(&unread[..end], spans), Selection::DEFAULT).is_none());
        unread = &unread[end..];
    }
    Ok(EncodedTransaction { watched, with_databases, requests, count })
}

impl<'a> EncodedTransaction<'a> {
    /// The watched keys and their versions.
    pub fn watched(&self) -> impl Iterator<Item = Watched<'a>> + use<'a> {
        let (mut rest, with_databases) = (self.watched, self.with_databases);
        std::iter::from_fn(move || {
            let (watched, after) = split_watched(rest, with_databases)?;
            rest = after;
            Some(watched)
        })
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    /// Calls `find` on each request in order, with the selection in effect for it, and returns the first `Some`.
    pub fn find_map<T>(
        &self,
        mut selection: Selection,
        spans: &mut Vec<Span>,
        mut find: impl FnMut(Args<'_>, Selection) -> Option<T>,
    ) -> Option<T> {
        let mut rest = self.requests;
        loop {
            let request = next_request(&mut rest, spans)?;
            let args = Args::new(request, spans);
            if let Some(selected) = selected(args, selection) {
                selection = selected;
            } else if let Some(found) = find(args, selection) {
                return Some(found);
            }
        }
    }

    /// The requests, to be read with [`next_request`].
    pub const fn requests(&self) -> &'a [u8] {
        self.requests
    }
}

/// Removes the first request from `rest`, and fills `spans` with the positions of its arguments.
pub fn next_request<'a>(rest: &mut &'a [u8], spans: &mut Vec<Span>) -> Option<&'a [u8]> {
    let end = if rest.is_empty() { None } else { parse_first(rest, spans).ok() }?;
    let (request, after) = rest.split_at(end);
    *rest = after;
    Some(request)
}

/// Returns the new selection if the request is a valid `SELECT`.
pub fn selected(args: Args<'_>, before: Selection) -> Option<Selection> {
    if args.len() == 2 && args.is(0, "select") { before.select(parse_i64(args.get(1))?) } else { None }
}

fn split_watched(bytes: &[u8], with_database: bool) -> Option<(Watched<'_>, &[u8])> {
    let (database, bytes) = if with_database { bytes.split_first()? } else { (&0, bytes) };
    let (version, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some(((Database::from_byte(*database)?, key, u64::from_le_bytes(*version)), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &[u8] = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
    const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

    fn example() -> Vec<u8> {
        let mut bytes = Vec::new();
        put(
            &mut bytes,
            [(Database::FIRST, &b"a"[..], 7), (Database::HIDDEN, b"", u64::MAX)].into_iter(),
            &[GET, PING].concat(),
        );
        bytes
    }

    #[test]
    fn a_transaction_reads_back_what_was_written() {
        let (bytes, mut spans) = (example(), Vec::new());
        let transaction = split(&bytes, &mut spans).unwrap();
        assert_eq!(
            transaction.watched().collect::<Vec<_>>(),
            [(Database::FIRST, &b"a"[..], 7), (Database::HIDDEN, b"", u64::MAX)]
        );
        assert_eq!(transaction.count(), 2);
        let mut rest = transaction.requests();
        assert_eq!(next_request(&mut rest, &mut spans), Some(GET));
        assert_eq!(spans.len(), 2);
        assert_eq!(next_request(&mut rest, &mut spans), Some(PING));
        assert_eq!(next_request(&mut rest, &mut spans), None);
        assert_eq!(split(&[0; 4], &mut spans).unwrap().count(), 0);
    }

    #[test]
    fn what_is_cut_or_goes_on_is_no_transaction() {
        let (bytes, mut spans) = (example(), Vec::new());
        let whole_without_ping = bytes.len() - PING.len();
        let whole_without_requests = whole_without_ping - GET.len();
        for cut in 0..bytes.len() {
            let is_whole = cut == whole_without_ping || cut == whole_without_requests;
            assert_eq!(split(&bytes[..cut], &mut spans).is_ok(), is_whole, "cut at {cut}");
        }
        assert_eq!(split(&[&bytes[..], b"x"].concat(), &mut spans).err(), Some(MalformedTransaction));
        assert_eq!(split(&[0xff; 12], &mut spans).err(), Some(MalformedTransaction));
    }
}
