//! The rows of a result, and the shape of the replies that hold them.

use std::borrow::Cow;
use std::time::Duration;

use super::{Allowance, Cell, SearchResult, Weigh};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::wire::Wire;

/// What RESP3 adds to each result, at most.
pub(super) const FRAMING_BYTES: usize = 96;

#[derive(Debug, Default)]
pub struct ResultRow<'a> {
    /// The key of its document or group, which breaks ties.
    pub key: Cow<'a, [u8]>,
    /// Its position in the output of the previous stage.
    pub position: usize,
    pub cells: Vec<Cell<'a>>,
    /// The parts of its document that are not columns, with their names.
    pub rest: Vec<(&'a [u8], Cell<'a>)>,
}

impl ResultRow<'_> {
    fn all_cells(&self) -> impl Iterator<Item = &Cell<'_>> {
        self.cells.iter().chain(self.rest.iter().map(|(_, cell)| cell))
    }

    pub fn encoded_bytes(&self) -> usize {
        let name_bytes: usize = self.rest.iter().map(|(name, _)| name.len()).sum();
        self.key.len() + name_bytes + self.all_cells().map(Cell::encoded_bytes).sum::<usize>()
    }

    /// About how long it is in a reply.
    pub fn reply_bytes(&self, names: &[Vec<u8>]) -> usize {
        FRAMING_BYTES + self.encoded_bytes() + names.iter().map(Vec::len).sum::<usize>()
    }

    /// Writes its values as a map.
    pub fn write(&self, names: &[Vec<u8>], reply: &mut ReplyWriter<'_>) {
        let columns = names.iter().map(Vec::as_slice).zip(&self.cells).filter(|(_, cell)| **cell != Cell::Missing);
        reply.map(columns.clone().count() + self.rest.len());
        for (name, cell) in columns.chain(self.rest.iter().map(|(name, cell)| (*name, cell))) {
            reply.bulk(name);
            cell.write(reply);
        }
    }
}

impl Weigh for ResultRow<'_> {
    fn heap_bytes(&self) -> usize {
        size_of_val(&self.cells[..])
            + size_of_val(&self.rest[..])
            + self.all_cells().map(Cell::heap_bytes).sum::<usize>()
    }
}

impl<'a> Wire<'a> for ResultRow<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        (&self.key[..]).put(out);
        self.cells.put(out);
        self.rest.put(out);
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        Some(Self { key: <&[u8]>::take(rest)?.into(), position: 0, cells: Wire::take(rest)?, rest: Wire::take(rest)? })
    }
}

/// The rows of a finished aggregation that have not been sent yet.
#[derive(Debug)]
pub struct ResultRows {
    names: Vec<Vec<u8>>,
    /// What the next reply reports.
    total: u64,
    left: usize,
    encoded: Vec<u8>,
    offset: usize,
}

impl ResultRows {
    pub(super) fn new<'a>(
        names: &[Vec<u8>],
        total: u64,
        rows: impl Iterator<Item = ResultRow<'a>>,
        allowance: &mut Allowance,
    ) -> SearchResult<Self> {
        let mut result = Self { names: names.to_vec(), total, left: 0, encoded: Vec::new(), offset: 0 };
        for row in rows {
            allowance.add(row.reply_bytes(names))?;
            ResultRow { key: Cow::default(), ..row }.put(&mut result.encoded);
            result.left += 1;
        }
        result.encoded.shrink_to_fit();
        Ok(result)
    }

    pub const fn left(&self) -> usize {
        self.left
    }

    /// Writes the reply to `FT.HYBRID`.
    pub fn write_fused(self, elapsed: Duration, reply: &mut ReplyWriter<'_>) {
        reply.map(4);
        reply.simple("total_results");
        reply.integer(self.total as i64);
        reply.simple("results");
        reply.array(self.left);
        ResultRow::all_in(&self.encoded).for_each(|row| row.write(&self.names, reply));
        reply.simple("warnings");
        reply.array(0);
        reply.simple("execution_time");
        reply.double(elapsed.as_micros().max(1) as f64 / 1000.0);
    }

    /// Writes a reply with up to `most` rows.
    pub fn write_next(&mut self, most: usize, reply: &mut ReplyWriter<'_>) {
        let count = most.min(self.left);
        let mut rest = &self.encoded[self.offset..];
        write_results(self.total, count, 1, reply, |reply| {
            for _ in 0..count {
                let row = ResultRow::take(&mut rest).expect("this process has encoded the rows");
                write_result(1, reply, |reply| {
                    label("extra_attributes", reply);
                    row.write(&self.names, reply);
                });
            }
        });
        self.offset = self.encoded.len() - rest.len();
        self.left -= count;
        self.total = self.left as u64;
    }
}

impl Weigh for ResultRows {
    fn heap_bytes(&self) -> usize {
        self.encoded.len() + self.names.iter().map(|name| size_of_val(name) + name.len()).sum::<usize>()
    }
}

/// Writes what surrounds `count` results of `width` values each.
pub(super) fn write_results(
    total: u64,
    count: usize,
    width: usize,
    reply: &mut ReplyWriter<'_>,
    write: impl FnOnce(&mut ReplyWriter<'_>),
) {
    if !reply.resp3() {
        reply.array(1 + count * width);
        reply.integer(total as i64);
        return write(reply);
    }
    reply.map(5);
    reply.simple("attributes");
    reply.array(0);
    reply.simple("format");
    reply.simple("STRING");
    reply.simple("results");
    reply.array(count);
    write(reply);
    reply.simple("total_results");
    reply.integer(total as i64);
    reply.simple("warning");
    reply.array(0);
}

/// Writes what surrounds the values of one result.
pub(super) fn write_result(width: usize, reply: &mut ReplyWriter<'_>, write: impl FnOnce(&mut ReplyWriter<'_>)) {
    if !reply.resp3() {
        return write(reply);
    }
    reply.map(width + 1);
    write(reply);
    reply.simple("values");
    reply.array(0);
}

/// Names the next value of a result, which only RESP3 does.
pub(super) fn label(name: &str, reply: &mut ReplyWriter<'_>) {
    if reply.resp3() {
        reply.simple(name);
    }
}
