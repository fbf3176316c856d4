//! Commands on all keys of a shard: FLUSHALL, DBSIZE, KEYS, RANDOMKEY. They cover the slots that it owns at their log position.

use std::borrow::Cow;

use crate::keyspace::Store;
use crate::keyspace::call::keys::KeyWriter;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall, meter};
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::SlotData;
use crate::protocol::command::CommandId;
use crate::protocol::resp::request::Args;
use crate::protocol::script::registry_slot;
use crate::protocol::search::REGISTRY_KEY;
use crate::protocol::{errors, glob};
use crate::topology::history::SEARCH_FROM;
use crate::topology::{Database, Slot};

pub const COMMANDS: Commands = &[
    ("flushall", Write(|call| flush(call, CommandId::FlushAll))),
    ("flushdb", Write(|call| flush(call, CommandId::FlushDb))),
    ("randomkey", Read(randomkey)),
    ("keys", Read(keys)),
    ("dbsize", Read(dbsize)),
];

/// How many keys RANDOMKEY samples before it falls back to the first unexpired one.
const DRAWS_MAX: usize = 100;

/// FLUSHALL and FLUSHDB. The data is freed on another thread, whether the client passes SYNC or ASYNC.
fn flush(call: &mut WriteCall<'_>, command: CommandId) -> CommandResult {
    check_flush(call.args)?;
    let selected = call.keyspace.selection().database;
    let scope = if command == CommandId::FlushDb { selected } else { Database::FIRST };
    let slots: Vec<_> = occupied(&call.keyspace, scope).filter(|slot| call.keyspace.admits(*slot)).collect();
    call.keyspace.flush(slots, command, selected);
    call.reply.ok();
    Ok(())
}

/// Which databases a flush empties.
fn flushed_by(command: CommandId, selected: Database) -> impl Fn(Database) -> bool {
    move |database| if command == CommandId::FlushDb { database == selected } else { database != Database::HIDDEN }
}

impl KeyWriter<'_> {
    /// Applies `FLUSHALL` or `FLUSHDB` to these slots. The search indexes go with database 0.
    pub fn flush(&mut self, slots: Vec<Slot>, command: CommandId, selected: Database) {
        let goes = flushed_by(command, selected);
        if self.level() >= SEARCH_FROM && goes(Database::FIRST) && slots.contains(&registry_slot()) {
            self.within(Database::HIDDEN).remove(REGISTRY_KEY);
        }
        self.clear(slots, goes);
    }
}

/// The slots that may hold keys of a database.
fn occupied(keyspace: &Store, database: Database) -> impl Iterator<Item = Slot> {
    let spread = (!database.is_whole()).then(|| keyspace.occupied().iter());
    database.home().into_iter().chain(spread.into_iter().flatten())
}

/// Validates the arguments of a flush.
pub fn check_flush(args: Args<'_>) -> CommandResult {
    let known = args.from(1).all(|word| word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async"));
    if args.len() > 2 || !known { Err(errors::SYNTAX.into()) } else { Ok(()) }
}

fn dbsize(call: &mut ReadCall<'_>) -> CommandResult {
    call.reply.integer(call.keyspace.keys_of(call.selection.database).all as i64);
    Ok(())
}

fn keys(call: &mut ReadCall<'_>) -> CommandResult {
    keys_of(call, occupied(call.keyspace, call.selection.database))
}

/// KEYS for some slots.
pub fn keys_of(call: &mut ReadCall<'_>, slots: impl Iterator<Item = Slot>) -> CommandResult {
    /// The working memory of a name in a list that grows.
    const LISTED_BYTES: usize = 40;
    let matcher = glob::Matcher::at_level(Some(call.args.get(1)), call.keyspace.level());
    let matches = |record: &Cow<'_, Record>| matcher.matches(record.key());
    let occupied = slots.filter(|slot| call.keyspace.occupied().contains(*slot));
    let slots = occupied.filter_map(|slot| call.keyspace.slot(slot));
    let names = slots.flat_map(|data| live(call, data, HashPosition(0))).filter(matches).map(|record| match record {
        Cow::Borrowed(record) => Cow::Borrowed(record.key()),
        Cow::Owned(record) => Cow::Owned(record.key().to_vec()),
    });
    let found =
        names.map(|name| meter::hold(LISTED_BYTES + name.len()).map(|()| name)).collect::<Result<Vec<_>, _>>()?;
    matcher.finish()?;
    call.reply.array(found.len());
    found.iter().for_each(|name| call.reply.bulk(name));
    Ok(())
}

fn randomkey(call: &mut ReadCall<'_>) -> CommandResult {
    let total = call.keyspace.keys_of(call.selection.database).all;
    random_key_of(call, total, |_| true);
    Ok(())
}

/// RANDOMKEY over the selected slots, which hold `total` keys.
pub fn random_key_of(call: &mut ReadCall<'_>, total: u64, is_wanted: impl Fn(Slot) -> bool) {
    let drawn = if call.keyspace.is_tiered() {
        record_after_random_position(call, total, is_wanted)
    } else {
        random_record(call, total, is_wanted)
    };
    call.reply.bulk_or_null(drawn.as_ref().map(|record| record.key()));
}

/// The first unexpired record from a random position on. Unlike a random rank, a position can be found on disk.
fn record_after_random_position<'a>(
    call: &ReadCall<'a>,
    total: u64,
    is_wanted: impl Fn(Slot) -> bool,
) -> Option<Cow<'a, Record>> {
    let (keyspace, database, mut random) = (call.keyspace, call.selection.database, call.random());
    let slots = || occupied(keyspace, database).filter(|slot| is_wanted(*slot)).filter_map(|slot| keyspace.slot(slot));
    let (rank, mut passed) = (random.next().checked_rem(total)?, 0);
    let mut from_drawn = slots().skip_while(|data| {
        passed += data.sums(database).keys;
        passed <= rank
    });
    let first = from_drawn.next().and_then(|data| {
        live(call, data, HashPosition(random.next() as u32)).chain(live(call, data, HashPosition(0))).next()
    });
    first.or_else(|| from_drawn.chain(slots()).find_map(|data| live(call, data, HashPosition(0)).next()))
}

/// A uniformly random unexpired record.
fn random_record<'a>(call: &ReadCall<'a>, total: u64, is_wanted: impl Fn(Slot) -> bool) -> Option<Cow<'a, Record>> {
    let keyspace = call.keyspace;
    let mut random = call.random();
    let occupied = || occupied(keyspace, call.selection.database).filter(|slot| is_wanted(*slot));
    let drawn = (0..DRAWS_MAX.min(total as usize)).find_map(|_| {
        let mut rank = random.next() % total;
        for slot in occupied() {
            let data = keyspace.slot(slot)?;
            let Some(table) = data.table(call.selection.database) else { continue };
            let (records, now_ms) = (table.records(), data.expired_until_ms(call.selection.database, call.clock));
            match rank.checked_sub(records.len() as u64) {
                Some(rest) => rank = rest,
                None => return records.nth(rank as usize).filter(|record| !record.is_expired(now_ms)),
            }
        }
        None
    });
    drawn.map(Cow::Borrowed).or_else(|| {
        let mut slots = occupied().filter_map(|slot| keyspace.slot(slot));
        slots.find_map(|data| live(call, data, HashPosition(0)).next())
    })
}

/// The unexpired records of the selected database in a slot, from a position on.
fn live<'a>(
    call: &ReadCall<'a>,
    data: &'a SlotData,
    from: HashPosition,
) -> impl Iterator<Item = Cow<'a, Record>> + use<'a> {
    let (keyspace, database): (&'a Store, _) = (call.keyspace, call.selection.database);
    let now_ms = data.expired_until_ms(database, call.clock);
    let records = data.table(database).map(|table| keyspace.reader().records_from(table, from, Depth::Head));
    records.into_iter().flatten().filter(move |record| !record.is_expired(now_ms))
}
