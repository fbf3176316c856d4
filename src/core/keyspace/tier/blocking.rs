//! Runs entries and reads with blocking fetches, for those that find their keys only as they run.
//!
//! Call these methods on a fork, on a thread that may block. The fork reads through the view that it was made with (D12). After an error,
//! its state and the output are incomplete, and must be discarded.

use super::{DiskView, Need, Needs};
use crate::keyspace::store::cold::{Depth, ReadError, Reader};
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::{Applied, Entry, EntryError, Export, ExportReader, Keyspace, Next, Piece, Read, ReadAt, Victim};
use crate::protocol::internal::coverage::SlotRuns;
use crate::protocol::resp::request::Args;
use crate::random::Random;
use crate::topology::{Database, LogTime, Selection};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockingError {
    #[error(transparent)]
    Entry(#[from] EntryError),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl DiskView<&Keyspace> {
    /// Whether [`Keyspace::read_export`] would come across a cold key.
    pub fn export_has_cold_keys(&self, export: &Export) -> bool {
        let data = export
            .slots
            .iter()
            .filter_map(|it| self.keyspace.slot(it.slot).or_else(|| self.keyspace.moves.data_in_transit(it.slot)));
        self.keyspace.view().is_some() && data.flat_map(|data| data.tables()).any(|(_, table)| !table.has_all_values())
    }

    /// A copy for [`Self::choose_victims_blocking`].
    pub fn fork_for_victims(&self) -> Keyspace {
        let mut fork = Keyspace { store: self.keyspace.store.fork(), ..Keyspace::new(self.keyspace.seed()) };
        fork.track_reads_for(self.keyspace);
        fork
    }
}

impl DiskView<&mut Keyspace> {
    /// The next pieces of an export, including cold keys, each with the reader after it. They total about `bytes`. Blocks.
    pub fn read_export_blocking(
        &mut self,
        number: u64,
        mut reader: ExportReader,
        (piece_bytes, bytes): (usize, usize),
    ) -> Result<Vec<(Piece, ExportReader)>, ReadError> {
        self.keyspace.with_reader(|it| {
            let (mut pieces, mut left, mut fetched, disk) = (Vec::new(), bytes, None, it.reader().clone());
            loop {
                // A value that spans pieces is fetched once, and read to its end.
                let unfinished = reader.unfinished_key().map(|key| it.address_of(key));
                if left == 0 && (unfinished.is_none() || unfinished != fetched) {
                    return pieces;
                }
                if let Some(at) = unfinished {
                    it.change_table(at.slot, at.database, |table| disk.fetch_into(table, at.position, Depth::Value));
                }
                fetched = unfinished;
                let Some(piece) = it.read_export(number, &mut reader, piece_bytes) else { return pieces };
                let is_last = piece.next != Next::More || disk.check().is_err();
                left = left.saturating_sub(piece.body.len().max(piece_bytes / 4));
                pieces.push((piece, reader.clone()));
                if is_last {
                    return pieces;
                }
            }
        })
    }

    /// Like [`Keyspace::choose_victims`], including cold keys. Blocks.
    pub fn choose_victims_blocking(
        &mut self,
        (bytes, keys_max): (u64, u64),
        clock: LogTime,
        random: &mut Random,
    ) -> Result<Vec<Victim>, ReadError> {
        self.keyspace.with_reader(|it| it.choose_victims(bytes, keys_max, clock, random))
    }
}

impl Keyspace {
    /// Like [`Self::apply`], but fetches whatever the entry needs, and never returns [`Applied::Missed`]. Blocks.
    pub fn apply_blocking(&mut self, entry: &Entry<'_>, out: &mut Vec<u8>) -> Result<Applied, BlockingError> {
        self.garbage.set_immediate(true);
        let applied =
            self.with_reader(|it| it.fetch_all(|it| it.disk_mut().needs(entry)).then(|| it.apply(entry, out)));
        self.garbage.set_immediate(false);
        Ok(applied?.expect("a fetch fails only with an error")?)
    }

    /// Like [`Self::read`], but fetches whatever the read needs, and never returns [`Read::Missed`]. Blocks.
    pub fn read_blocking(&mut self, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Result<Read, ReadError> {
        self.with_reader(|it| {
            let is_ready = it.fetch_all(|it| it.disk_mut().needs_of_read(args, at.selection));
            match if is_ready { it.read(args, at, out) } else { Read::Missed } {
                Read::Missed if is_ready => it.read_call_fetching(args, at, out),
                read => read,
            }
        })
    }

    /// Like [`Self::read_covering`], including cold keys. Blocks.
    pub fn read_covering_blocking(
        &mut self,
        covered: &SlotRuns,
        args: Args<'_>,
        at: ReadAt,
        out: &mut Vec<u8>,
    ) -> Result<Read, ReadError> {
        self.with_reader(|it| it.read_covering(covered, args, at, out))
    }

    /// Allows `run` to block, and fails if any of its reads did.
    pub(in crate::keyspace) fn with_reader<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> Result<R, ReadError> {
        let reader = Reader::new(self.view());
        self.store.set_reader(reader.clone());
        let result = run(self);
        self.store.set_reader(Reader::default());
        reader.check().map(|()| result)
    }

    /// Makes a command ready to run, and returns whether it is. Blocks only if this keyspace may.
    #[inline(never)]
    pub(in crate::keyspace) fn fetch_for(&mut self, args: Args<'_>, selection: Selection, least: Depth) -> bool {
        self.fetch_all(|it| it.gather(|needs, it| needs.add_command(it, args, selection, least)))
    }

    /// Fetches until nothing is needed, and returns whether that succeeded. Blocks only if this keyspace may.
    pub(in crate::keyspace) fn fetch_all(&mut self, needs_of: impl Fn(&mut Self) -> Needs) -> bool {
        let reader = self.reader().clone();
        if !reader.may_block() && !self.has_cold_keys() {
            return true;
        }
        loop {
            let needs = needs_of(self);
            if !reader.may_block() {
                return needs.is_ready();
            }
            for &Need { address, depth } in &needs.missing {
                self.change_table(address.slot, address.database, |it| reader.fetch_into(it, address.position, depth));
            }
            needs.databases.iter().for_each(|&(database, depth)| self.fetch_database(&reader, database, depth));
            if needs.missing.is_empty() || reader.check().is_err() {
                return reader.check().is_ok();
            }
        }
    }

    fn fetch_database(&mut self, reader: &Reader, database: Database, depth: Depth) {
        self.change_table(database.slot(b""), database, |table| {
            let mut next = Some(HashPosition(0));
            while let Some(from) = next.filter(|_| !table.has_all_values()) {
                let chunk: Vec<Record> = reader.chunk(table, from, depth);
                next = chunk.last().and_then(|last| last.position.next());
                for records in chunk.chunk_by(|one, other| one.position == other.position) {
                    table.install(records[0].position, records.to_vec());
                }
            }
        });
    }
}
