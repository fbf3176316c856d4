//! Exports frozen states as an RDB file: each state in pieces of bounded size, with one header and trailer around all of them.
//!
//! Invariant: the same state and plan give the same bytes, so a file can be measured before it is sent.

use std::io;

use super::super::scripts::library_sources;
use super::super::snapshot::Frozen;
use super::super::value::{ExpireAt, Hash, Value, ValueType};
use super::crc64::crc64_from;
use super::file::opcode;
use super::loadable::{Libraries, field_date, suits_modules};
use super::output::{Output, PieceOutput};
use super::write::{write_form, write_hash, write_length, write_object, write_string};
use super::{VERSION_OF_REDIS_4_0, VERSION_OF_REDIS_7_0, form, functions};
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_time::SlotTime;
use crate::planted::{self, Bug};
use crate::protocol::internal::export::{ExportContents, ExportCounts, ExportDialect, ExportPlan, LoadedModules};
use crate::topology::{Database, Slot, Spread};

/// The header and trailer of a file.
#[derive(Debug, Default)]
pub struct RdbFrame {
    checksum: u64,
}

impl RdbFrame {
    /// The header of a file created at `unix_seconds`.
    pub fn head(dialect: ExportDialect, needs_redis_7: bool, unix_seconds: u64) -> Vec<u8> {
        let version = if needs_redis_7 { VERSION_OF_REDIS_7_0 } else { VERSION_OF_REDIS_4_0 };
        let mut out = match dialect {
            ExportDialect::Plain => format!("REDIS{version:04}").into_bytes(),
            ExportDialect::Redis74 => b"REDIS0012".to_vec(),
            ExportDialect::Valkey9 => b"VALKEY080".to_vec(),
        };
        Self::add_field(&mut out, "ctime", &unix_seconds.to_string());
        out
    }

    /// Appends an auxiliary field to a header.
    pub fn add_field(head: &mut Vec<u8>, name: &str, value: &str) {
        head.push(opcode::AUX);
        write_string(head, name.as_bytes());
        write_string(head, value.as_bytes());
    }

    /// Adds the next bytes of the file to the checksum, starting with the header.
    pub fn note(&mut self, bytes: &[u8]) {
        self.checksum = crc64_from(self.checksum, bytes);
    }

    /// The trailer: the end opcode and the checksum.
    pub fn tail(mut self) -> Vec<u8> {
        self.note(&[opcode::END]);
        [&[opcode::END][..], &self.checksum.to_le_bytes()].concat()
    }
}

impl Frozen {
    /// The summary that an export needs before it starts.
    pub fn contents(&self) -> ExportContents {
        let usage = self.usage;
        ExportContents {
            slots: Slot::all().filter(|slot| self.slot(*slot).is_some()).collect(),
            keys: usage.keys,
            needs_redis_7: usage.by_type.of(ValueType::Stream).keys > 0 || self.library_sources().next().is_some(),
            module_types: LoadedModules {
                json: usage.by_type.of(ValueType::Json).keys > 0,
                bloom: usage.by_type.of(ValueType::Bloom).keys > 0,
            },
        }
    }

    /// Visits the keys that clients can see, and that `wants` selects by database number and name. The visit is complete only if
    /// [`Frozen::check_reads`] succeeds.
    pub fn dump_slot<E>(
        &self,
        (slot, spread): (Slot, Spread),
        wants: impl Fn(u32, &[u8]) -> bool,
        mut visit: impl FnMut(u32, &[u8], DumpedValue) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(data) = self.slot(slot) else { return Ok(()) };
        for (database, table) in data.tables().filter(|(database, _)| spread.shows(*database)) {
            let time = data.time(database, self.log_time(), self.header.clock.distance_ms);
            let (number, records) =
                (database.number().into(), self.reader.records_from(table, HashPosition(0), Depth::Value));
            for record in records.filter(|record| wants(number, record.key())) {
                visit(number, record.key(), DumpedValue::of(&record, time))?;
            }
        }
        Ok(())
    }

    /// Passes the state to `consume` in pieces of at most `piece_bytes`. Stops if that fails, and fails too if a key cannot be read.
    pub fn write_rdb(
        &self,
        plan: ExportPlan,
        piece_bytes: usize,
        consume: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<ExportCounts> {
        if plan.is_probe {
            return self.probe(plan);
        }
        let out = PieceOutput::new(piece_bytes, consume);
        let mut writer = RdbWriter { plan, selected: None, out, counts: ExportCounts::default() };
        if plan.databases.is_none() {
            writer.write_libraries(self);
        }
        if plan.databases.is_none_or(|map| map.target(0).is_some()) {
            writer.counts.indexes_left_out = self.defined_index_count() as u64;
        }
        if !plan.functions_only {
            writer.write_keys(self);
        }
        writer.out.finish()?;
        self.check_reads().map_err(io::Error::other)?;
        Ok(writer.counts)
    }

    /// Counts the libraries that the plan leaves out, and the first hash that would lose an expiry. Most tables need not be read for that.
    fn probe(&self, plan: ExportPlan) -> io::Result<ExportCounts> {
        let mut tables = Slot::all()
            .filter_map(|slot| self.slot(slot))
            .flat_map(|data| data.tables().map(move |(database, table)| (data, database, table)));
        let may_lose_expiries = !plan.functions_only && plan.dialect == ExportDialect::Plain;
        let loses_expiries = may_lose_expiries
            && tables.any(|(data, database, table)| {
                let time = data.time(database, self.log_time(), self.header.clock.distance_ms);
                let has_expiries = |record: &Record| match &record.value {
                    Value::Hash(hash) => !record.is_expired(time.now_ms) && first_expiry(hash, time).is_some(),
                    _ => false,
                };
                plan.number_of(database).is_some()
                    && table.sums().held.of(ValueType::Hash).keys > 0
                    && table.next_expiry().is_some()
                    && self.reader.records_from(table, HashPosition(0), Depth::Value).any(|it| has_expiries(&it))
            });
        self.check_reads().map_err(io::Error::other)?;
        Ok(ExportCounts {
            without_field_expiries: loses_expiries.into(),
            libraries_left_out: Libraries::of(self.library_sources().filter(|_| plan.databases.is_none()), plan.dialect)
                .left_out
                .len() as u64,
            ..ExportCounts::default()
        })
    }

    pub fn defined_index_count(&self) -> usize {
        Database::HIDDEN
            .home()
            .and_then(|home| self.slot(home))
            .map_or(0, |data| data.defined_index_count(self.header.seed))
    }

    fn library_sources(&self) -> impl Iterator<Item = &[u8]> {
        let table = Database::HIDDEN.home().and_then(|home| self.slot(home)?.table(Database::HIDDEN));
        table.into_iter().flat_map(|table| library_sources(table, self.header.seed))
    }
}

/// The value of a key, as far as `RESTORE` can recreate it.
pub enum DumpedValue {
    Live { payload: Vec<u8>, expire_at_ms: Option<u64>, has_flags: bool, price: u64, footprint: u64 },
    Expired,
    Queue,
}

impl DumpedValue {
    fn of(record: &Record, time: SlotTime) -> Self {
        match &record.value {
            _ if record.is_expired(time.now_ms) && !planted::is(Bug::ExpiredKeyPutBack) => Self::Expired,
            Value::Hash(hash) if hash.live_len(time.now_ms) == 0 => Self::Expired,
            Value::Queue(_) => Self::Queue,
            value => Self::Live {
                payload: super::dump(value, time),
                expire_at_ms: record.expire_at().map(|at| time.date_of(at)),
                has_flags: matches!(value, Value::String(text) if text.has_flags()),
                price: record.bytes(),
                footprint: record.footprint(),
            },
        }
    }
}

/// The progress of exporting one state.
struct RdbWriter<'a> {
    plan: ExportPlan,
    selected: Option<u32>,
    out: PieceOutput<'a>,
    counts: ExportCounts,
}

impl RdbWriter<'_> {
    fn write_libraries(&mut self, state: &Frozen) {
        let libraries = Libraries::of(state.library_sources(), self.plan.dialect);
        libraries.log_left_out();
        libraries.loadable.iter().for_each(|source| functions::write_library(&mut self.out, source));
        self.counts.libraries = libraries.loadable.len() as u64;
        self.counts.libraries_left_out = libraries.left_out.len() as u64;
    }

    fn write_keys(&mut self, state: &Frozen) {
        for data in Slot::all().filter_map(|slot| state.slot(slot)) {
            for (database, table) in data.tables() {
                let Some(number) = self.plan.number_of(database) else { continue };
                let time = data.time(database, state.log_time(), state.header.clock.distance_ms);
                for record in state.reader.records_from(table, HashPosition(0), Depth::Value) {
                    if self.out.has_failed() {
                        return;
                    }
                    if !record.is_expired(time.now_ms) {
                        self.write_record(number, &record, time);
                    }
                }
            }
        }
    }

    fn write_record(&mut self, database: u32, record: &Record, time: SlotTime) {
        if matches!(record.value, Value::Queue(_)) {
            self.counts.queues_left_out += 1;
            return;
        }
        if !suits_modules(record, self.plan.modules) {
            self.counts.module_keys_left_out += 1;
            return;
        }
        let out = &mut self.out;
        if self.selected.replace(database) != Some(database) {
            out.put(&[opcode::SELECT]);
            write_length(out, database.into());
        }
        if let Some(at) = record.expire_at() {
            out.put(&[opcode::EXPIRY_MS]);
            out.put(&time.date_of(at).min(i64::MAX.unsigned_abs()).to_le_bytes());
        }
        let key = Some(record.key());
        match (&record.value, self.plan.dialect) {
            (Value::Hash(hash), ExportDialect::Plain) if first_expiry(hash, time).is_some() => {
                self.counts.without_field_expiries += 1;
                write_hash(out, key, hash, time, None);
            }
            (Value::Hash(hash), ExportDialect::Redis74) => write_hash_of_redis(out, key, hash, time),
            (Value::Hash(hash), dialect @ ExportDialect::Valkey9) if first_expiry(hash, time).is_some() => {
                write_hash(out, key, hash, time, Some(&|at| field_date(at, time, dialect)));
            }
            (value, _) => write_object(out, key, value, time),
        }
        self.counts.keys += 1;
        self.counts.without_flags += u64::from(matches!(&record.value, Value::String(text) if text.has_flags()));
    }
}

/// The earliest expiry among the live fields.
fn first_expiry(hash: &Hash, time: SlotTime) -> Option<ExpireAt> {
    hash.next_expiry()?;
    let live = hash.iter().filter(|field| !field.is_expired(time.now_ms));
    live.filter_map(|field| field.expire_at).min()
}

/// Writes the earliest expiry, then the fields. Each is preceded by its expiry's offset from the earliest plus one, or zero for none.
fn write_hash_of_redis(out: &mut impl Output, key: Option<&[u8]>, hash: &Hash, time: SlotTime) {
    let date_of = |at| field_date(at, time, ExportDialect::Redis74);
    let Some(first) = first_expiry(hash, time).map(date_of) else { return write_hash(out, key, hash, time, None) };
    write_form(out, form::HASH_OF_REDIS_7_4, key);
    out.put(&first.to_le_bytes());
    write_length(out, hash.live_len(time.now_ms) as u64);
    for field in hash.iter().filter(|field| !field.is_expired(time.now_ms)) {
        write_length(out, field.expire_at.map_or(0, |at| date_of(at) - first + 1));
        write_string(out, field.name);
        write_string(out, field.value);
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::{apply, whole};
    use super::*;

    fn exported(state: &Frozen, dialect: ExportDialect, piece_bytes: usize) -> (Vec<u8>, ExportCounts) {
        let plan = ExportPlan {
            dialect,
            modules: Default::default(),
            spread: Spread::DEFAULT,
            functions_only: false,
            is_probe: false,
            databases: None,
        };
        let mut pieces = Vec::new();
        let counts = state.write_rdb(plan, piece_bytes, &mut |piece| {
            pieces.push(piece.to_vec());
            Ok(())
        });
        assert!(pieces.iter().all(|piece| piece.len() <= piece_bytes));
        (pieces.concat(), counts.unwrap())
    }

    #[test]
    fn the_bytes_are_the_same_however_they_are_cut() {
        let mut keyspace = whole();
        for number in 0..200 {
            apply(&mut keyspace, 1000, &format!("SET {{t}}{number} {}", "v".repeat(number + 1)));
            apply(&mut keyspace, 1000, &format!("SET k{number} v PX {}", number + 1));
        }
        apply(&mut keyspace, 1100, &format!("RPUSH large {}", ["element"; 500].join(" ")));
        let state = keyspace.freeze();
        let (bytes, counts) = exported(&state, ExportDialect::Plain, 1 << 20);
        assert_eq!(counts.keys, 200 + 100 + 1, "what has expired is left out");
        for piece_bytes in [1, 7, 300] {
            assert_eq!(exported(&state, ExportDialect::Plain, piece_bytes), (bytes.clone(), counts));
        }
    }

    #[test]
    fn an_expired_key_has_no_payload_that_could_delete_a_live_one() {
        let mut keyspace = whole();
        for line in ["SET {t}old v PX 1", "HSET {t}hash f v", "HPEXPIRE {t}hash 1 FIELDS 1 f", "SET {t}new v PX 5000"] {
            apply(&mut keyspace, 1000, line);
        }
        let slots = keyspace.restored_slots().into_iter().map(|slot| (slot, crate::topology::Epoch(1))).collect();
        let (state, mut live) =
            (crate::keyspace::Keyspace::of_slots(0, slots, crate::topology::LogTime(2000)).freeze(), Vec::new());
        let visit = |_, name: &[u8], value| {
            live.extend(matches!(value, DumpedValue::Live { .. }).then(|| name.to_vec()));
            Ok::<_, ()>(())
        };
        state.dump_slot((Slot::of_key(b"t"), Spread::DEFAULT), |_, _| true, visit).unwrap();
        assert_eq!(live, [b"{t}new"]);
    }

    #[test]
    fn each_dialect_has_its_form_for_fields_that_expire() {
        let mut keyspace = whole();
        apply(&mut keyspace, 1000, "HSET h f v");
        apply(&mut keyspace, 1000, "HPEXPIREAT h 2000 FIELDS 1 f");
        let (state, date) = (keyspace.freeze(), 2000_u64.to_le_bytes());
        for (dialect, object, lacking) in [
            (ExportDialect::Plain, b"\x04\x01h\x01\x01f\x01v".to_vec(), 1),
            (ExportDialect::Redis74, [&b"\x18\x01h"[..], &date, b"\x01\x01\x01f\x01v"].concat(), 0),
            (ExportDialect::Valkey9, [&b"\x16\x01h\x01\x01f\x01v"[..], &date].concat(), 0),
        ] {
            let (bytes, counts) = exported(&state, dialect, 100);
            assert_eq!((&bytes[2..], counts.without_field_expiries), (&object[..], lacking), "{dialect:?}");
        }
    }
}
