//! Stores the keys of a snapshot while it is loaded, so that a state larger than memory can be received.
//!
//! The [`Loader`](crate::keyspace::Loader) passes its records here instead of keeping them, and its tables end up cold. The batches go
//! into an empty store. They count as parts of its first checkpoint, which then has only the root left to write.

use super::checkpoint::{Commit, TableChanges};
use crate::keyspace::store::address::TableId;
use crate::keyspace::store::fields::Fault;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::table::{DiskExtras, Table, TableSummary};
use crate::topology::{Database, Slot};

const FIRST_CHECKPOINT: u64 = 1;
/// A large table joins the batch in parts of this size.
const PART_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub struct Ingest {
    batch: Vec<TableChanges>,
    batch_bytes: u64,
    table: Option<IncomingTable>,
}

#[derive(Debug)]
struct IncomingTable {
    id: TableId,
    /// The records that are not in a batch yet.
    part: Table,
    /// The sum of the earlier parts.
    summary: Option<TableSummary>,
    /// What is always resident: queues, the script registry and the heads of big keys.
    preloaded: Vec<Record>,
}

impl Ingest {
    /// Takes the next record of the slot whose other contents are `data`.
    pub fn add(
        &mut self,
        (slot, data): (Slot, &mut SlotData),
        database: Database,
        record: Record,
    ) -> Result<(), Fault> {
        if let Some(table) = &self.table {
            let last = table.part.records().last().expect("a part is never empty");
            if table.id.database.cmp(&database).then_with(|| last.order(record.position, record.key())).is_ge() {
                return Err("keys out of order");
            }
            if table.id.database != database {
                self.end_table(data);
            } else if last.position != record.position && table.part.sums().held.bytes() >= PART_BYTES {
                self.end_part();
            }
        }
        let id = TableId { slot, database, generation: FIRST_CHECKPOINT };
        let new = || IncomingTable { id, part: Table::default(), summary: None, preloaded: Vec::new() };
        self.table.get_or_insert_with(new).part.load(record);
        Ok(())
    }

    /// Puts the table that was being loaded into its slot. Call it at the end of each slot.
    pub fn end_table(&mut self, data: &mut SlotData) {
        self.end_part();
        let Some(IncomingTable { id, summary: Some(summary), preloaded, .. }) = self.table.take() else { return };
        let table = data.table_mut(id.database);
        *table = Table::cold(summary);
        for records in preloaded.chunk_by(|one, other| one.position == other.position) {
            table.install(records[0].position, records.to_vec());
        }
    }

    fn end_part(&mut self) {
        let Some(IncomingTable { id, part, summary, preloaded }) = &mut self.table else { return };
        let mut part = std::mem::take(part);
        part.begin_checkpoint(*id);
        let added = part.summary().expect("it has just got its ID");
        *summary = Some(summary.map_or(added, |sum| sum.plus(&added)));
        let kept = part.records().iter().filter(|record| {
            added.has_preloaded && DiskExtras::of(id.database, part.records_at(record.position)).is_preloaded
        });
        preloaded.extend(
            kept.map(|it| if it.is_large() && !it.stays_resident(id.database) { it.head() } else { it.clone() }),
        );
        self.batch_bytes += added.held.bytes();
        let changes = TableChanges::of(*id, &part);
        match self.batch.last_mut().filter(|last| last.id == *id) {
            Some(last) => last.append(changes),
            None => self.batch.push(changes),
        }
    }

    /// Takes what has accumulated, if that is more than `bytes`.
    pub fn take_batch(&mut self, bytes: u64) -> Option<Commit> {
        (self.batch_bytes > bytes).then(|| {
            self.batch_bytes = 0;
            Commit::of_new_tables(FIRST_CHECKPOINT, std::mem::take(&mut self.batch))
        })
    }
}
