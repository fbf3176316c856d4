//! The `BF.` commands, with the replies of Redis 8.8. The filter itself is in `value/bloom/`.

use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::bloom::{BloomError, Growth, ItemHash, Layer, Shape};
use crate::keyspace::value::{Bloom, Collection};
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::numbers::{parse_double, parse_i64};
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[
    ("bf.add", Write(add_one)),
    ("bf.card", Read(cardinality)),
    ("bf.exists", Read(exists)),
    ("bf.info", Read(info)),
    ("bf.insert", Write(|call| add_all(call, Options::of_insert(call.args)?))),
    ("bf.madd", Write(|call| add_all(call, Options::DEFAULT))),
    ("bf.mexists", Read(exist)),
    ("bf.reserve", Write(reserve)),
];

/// The least that a script pays for testing a bit.
const BIT_STEPS: usize = 5;
/// Each bit of a new item costs this many tests, since it is also saved, set, and taken back if the script fails.
const NEW_BIT_TESTS: usize = 4;
/// One command tests at most so many bits, which takes some seconds.
const TESTED_BITS_MAX: usize = 1 << 27;
/// A higher error rate is lowered to this.
const ERROR_MAX: f64 = 0.25;
const CAPACITY_MAX: i64 = 1 << 30;
const EXPANSION_MAX: i64 = 1 << 15;

const NOT_FOUND: &str = "ERR not found";
const EXISTS: &str = "ERR item exists";
const CANNOT_EXPAND: &str = "ERR Nonscaling filters cannot expand";
const TOO_MANY_BITS: &str = "ERR the command tests too many bits of the filter; send fewer items at once";

impl From<BloomError> for ErrorReply {
    fn from(error: BloomError) -> Self {
        error.to_string().into()
    }
}

/// The arguments of a write, apart from its key and items.
#[derive(Clone, Copy, Debug)]
struct Options {
    error: f64,
    capacity: u64,
    growth: Growth,
    may_create: bool,
    items_at: usize,
}

fn error_of(text: &[u8]) -> Result<f64, ErrorReply> {
    match parse_double(text).ok_or("ERR bad error rate")? {
        error if error > 0.0 && error < 1.0 => Ok(error.min(ERROR_MAX)),
        _ => Err("ERR error rate must be in the range (0.000000, 1.000000)".into()),
    }
}

fn capacity_of(text: &[u8]) -> Result<u64, ErrorReply> {
    match parse_i64(text).ok_or("ERR bad capacity")? {
        capacity @ 1..=CAPACITY_MAX => Ok(capacity.unsigned_abs()),
        _ => Err("ERR capacity must be in the range [1, 1073741824]".into()),
    }
}

impl Options {
    const DEFAULT: Self = Self {
        error: 0.01,
        capacity: 100,
        growth: Growth { is_scaling: true, expansion: 2 },
        may_create: true,
        items_at: 2,
    };

    /// An expansion of zero means that the filter does not scale.
    fn set_expansion(&mut self, text: &[u8]) -> CommandResult {
        match parse_i64(text).ok_or("ERR bad expansion")? {
            expansion @ 0..=EXPANSION_MAX => self.growth.expansion = expansion.unsigned_abs(),
            _ => return Err("ERR expansion must be in the range [0, 32768]".into()),
        }
        self.growth.is_scaling &= self.growth.expansion > 0;
        Ok(())
    }

    fn of_reserve(args: Args<'_>) -> Result<Self, ErrorReply> {
        let mut options = Self { error: error_of(args.get(2))?, capacity: capacity_of(args.get(3))?, ..Self::DEFAULT };
        let mut expands = false;
        let mut words = args.from(4);
        while let Some(word) = words.next() {
            match Word::of(word).as_slice() {
                b"NONSCALING" => options.growth.is_scaling = false,
                b"EXPANSION" => {
                    options.set_expansion(words.next().ok_or("ERR no expansion")?)?;
                    expands = options.growth.expansion > 0;
                }
                _ => return Err(errors::SYNTAX.into()),
            }
        }
        if expands && !options.growth.is_scaling { Err(CANNOT_EXPAND.into()) } else { Ok(options) }
    }

    fn of_insert(args: Args<'_>) -> Result<Self, ErrorReply> {
        let mut options = Self::DEFAULT;
        let mut words = args.from(2);
        let too_few = || ErrorReply::from(errors::wrong_arity("bf.insert"));
        loop {
            let mut next = || words.next().ok_or_else(too_few);
            match Word::of(next()?).as_slice() {
                b"ERROR" => options.error = error_of(next()?)?,
                b"CAPACITY" => options.capacity = capacity_of(next()?)?,
                b"EXPANSION" => options.set_expansion(next()?)?,
                b"NOCREATE" => options.may_create = false,
                b"NONSCALING" => options.growth.is_scaling = false,
                b"ITEMS" => break,
                _ => return Err(errors::SYNTAX.into()),
            }
        }
        options.items_at = args.len() - words.len();
        if words.len() > 0 { Ok(options) } else { Err(too_few()) }
    }

    fn create(&self) -> Result<Bloom, ErrorReply> {
        if !self.may_create {
            return Err(NOT_FOUND.into());
        }
        let mut filter = Bloom::default();
        filter.push_layer(&Layer::first(self.capacity, self.error, self.growth)?, b"")?;
        Ok(filter)
    }
}

/// The options of a write, or the defaults for a read.
fn options_of(spec: &CommandSpec, args: Args<'_>) -> Option<Options> {
    match spec.name {
        "bf.reserve" => Some(Options { items_at: args.len(), ..Options::of_reserve(args).ok()? }),
        "bf.insert" => Options::of_insert(args).ok(),
        _ => Some(Options::DEFAULT),
    }
}

/// The memory of a filter after a write, if that may create it or add a layer.
pub fn reach(spec: &CommandSpec, args: Args<'_>, present: Option<&Bloom>) -> Option<u64> {
    let options = options_of(spec, args)?;
    let items = (args.len() - options.items_at) as u64;
    match present {
        Some(filter) => filter.heap_bytes_after(items),
        None => options.create().ok().map(|new| new.heap_bytes_after(items).unwrap_or(new.heap_bytes())),
    }
}

/// What a script pays for testing a bit, which searches for its page.
const fn bit_steps(pages: u64) -> usize {
    let search = meter::of_search(pages as usize);
    if search > BIT_STEPS { search } else { BIT_STEPS }
}

/// The estimated steps of adding one item, once a filter has so many more.
fn item_steps(filter: &Bloom, more_items: u64) -> u64 {
    let Shape { hashes, last_hashes, pages } = filter.shape_after(more_items);
    // A lookup rarely tests more than a few bits of a layer, so the lowest price covers all of them.
    hashes * BIT_STEPS as u64 + 2 * last_hashes * bit_steps(pages) as u64
}

/// The same for the filter that a command leaves, or 0 if there is none.
pub fn item_steps_after(spec: &CommandSpec, args: Args<'_>, present: Option<&Bloom>) -> u64 {
    let Some(options) = options_of(spec, args) else { return 0 };
    let items = (args.len() - options.items_at) as u64;
    let stored = present.map_or(0, |filter| item_steps(filter, if spec.is_write() { items } else { 0 }));
    // An earlier command of a transaction may remove the stored filter. The default options make only a cheap one.
    let has_options = options.items_at > 3;
    if spec.is_write() && (present.is_none() || has_options) {
        return stored.max(options.create().map_or(0, |new| item_steps(&new, items)));
    }
    stored
}

/// Counts the bits that one command tests.
#[derive(Default)]
struct Tests {
    bits: usize,
}

impl Tests {
    fn contains(&mut self, filter: Option<&Bloom>, item: &[u8]) -> Result<bool, ErrorReply> {
        let hash = self.begin(item)?;
        let Some(filter) = filter else { return Ok(false) };
        let mut bits = 0;
        let is_there = filter.contains(hash, &mut bits);
        self.count(bits, bit_steps(filter.pages()));
        Ok(is_there)
    }

    fn add(&mut self, filter: &mut Bloom, item: &[u8]) -> Result<bool, ErrorReply> {
        let hash = self.begin(item)?;
        let mut bits = 0;
        let added = filter.add(hash, &mut bits);
        let tests = if added == Ok(true) { NEW_BIT_TESTS } else { 1 };
        self.count(bits, tests * bit_steps(filter.pages()));
        Ok(added?)
    }

    /// Hashes the next item, unless the command has done too much.
    fn begin(&self, item: &[u8]) -> Result<ItemHash, ErrorReply> {
        if self.bits > TESTED_BITS_MAX {
            return Err(TOO_MANY_BITS.into());
        }
        meter::charge(2 * meter::of_bytes(item.len()))?;
        Ok(ItemHash::of(item))
    }

    fn count(&mut self, bits: usize, steps_each: usize) {
        self.bits += bits;
        meter::spend(bits * steps_each);
    }
}

fn reserve(call: &mut WriteCall<'_>) -> CommandResult {
    let options = Options::of_reserve(call.args)?;
    if call.collection::<Bloom>(call.args.get(1))?.is_some() {
        return Err(EXISTS.into());
    }
    call.keyspace.put(call.args.get(1), options.create()?.into_value(), None);
    call.reply.ok();
    Ok(())
}

/// Adds the items, and passes on whether each was new. Stops at the first that fails, and returns its error.
fn add(call: &mut WriteCall<'_>, options: Options, mut note: impl FnMut(bool)) -> Result<CommandResult, ErrorReply> {
    let args = call.args;
    let mut change = |filter: &mut Bloom| {
        let mut tests = Tests::default();
        let mut changed = Changed::No;
        let added = args.from(options.items_at).try_for_each(|item| {
            let is_new = tests.add(filter, item)?;
            changed = if is_new { Changed::Yes } else { changed };
            note(is_new);
            Ok(())
        });
        (changed, added)
    };
    if let Some(added) = call.keyspace.edit_present(args.get(1), &mut change)? {
        return Ok(added);
    }
    let mut filter = options.create()?;
    let (_, added) = change(&mut filter);
    call.keyspace.put(args.get(1), filter.into_value(), None);
    Ok(added)
}

fn add_one(call: &mut WriteCall<'_>) -> CommandResult {
    let mut is_new = false;
    add(call, Options::DEFAULT, |added| is_new = added)??;
    call.reply.boolean(is_new);
    Ok(())
}

/// As in Redis, the reply ends with an error if an item cannot be added, and the items before it stay.
fn add_all(call: &mut WriteCall<'_>, options: Options) -> CommandResult {
    let mut are_new = Vec::new();
    let added = add(call, options, |is_new| are_new.push(is_new))?;
    call.reply.array(are_new.len() + usize::from(added.is_err()));
    are_new.into_iter().for_each(|is_new| call.reply.boolean(is_new));
    if let Err(error) = added {
        error.write(&mut call.reply);
    }
    Ok(())
}

/// As in Redis, a key of another type has no items.
fn lookups<'a>(call: &ReadCall<'a>) -> impl Iterator<Item = Result<bool, ErrorReply>> + use<'a> {
    let filter = call.collection::<Bloom>(call.args.get(1)).unwrap_or_default();
    let mut tests = Tests::default();
    let items = call.args.from(2);
    items.map(move |item| tests.contains(filter, item))
}

fn exists(call: &mut ReadCall<'_>) -> CommandResult {
    let is_there = lookups(call).next().expect("the command has one item")?;
    call.reply.boolean(is_there);
    Ok(())
}

fn exist(call: &mut ReadCall<'_>) -> CommandResult {
    let are_there = lookups(call).collect::<Result<Vec<_>, _>>()?;
    call.reply.array(are_there.len());
    are_there.into_iter().for_each(|is_there| call.reply.boolean(is_there));
    Ok(())
}

fn cardinality(call: &mut ReadCall<'_>) -> CommandResult {
    let filter = call.collection::<Bloom>(call.args.get(1))?;
    meter::charge(filter.map_or(0, |filter| filter.layers().len()))?;
    call.reply.integer(filter.map_or(0, Bloom::items).cast_signed());
    Ok(())
}

fn info(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    if args.len() > 3 {
        return Err(errors::wrong_arity("bf.info").into());
    }
    let filter = call.collection::<Bloom>(args.get(1))?.ok_or(NOT_FOUND)?;
    meter::charge(2 * filter.layers().len())?;
    let growth = filter.layers().next_back().map(|layer| layer.growth).filter(|growth| growth.is_scaling);
    let fields = [
        ("capacity", "Capacity", Some(filter.layers().map(|layer| layer.capacity).sum())),
        ("size", "Size", Some(filter.size())),
        ("filters", "Number of filters", Some(filter.layers().len() as u64)),
        ("items", "Number of items inserted", Some(filter.items())),
        ("expansion", "Expansion rate", growth.map(|growth| growth.expansion)),
    ];
    let is_whole = args.len() == 2;
    let fields = Vec::from_iter(fields.into_iter().filter(|(option, ..)| is_whole || args.is(2, option)));
    if fields.is_empty() {
        return Err("ERR Invalid information value; use CAPACITY, SIZE, FILTERS, ITEMS or EXPANSION".into());
    }
    let has_names = is_whole || call.reply.resp3();
    if has_names {
        call.reply.map(fields.len());
    } else {
        call.reply.array(1);
    }
    for (_, name, value) in fields {
        if has_names {
            call.reply.simple(name);
        }
        match value {
            Some(value) => call.reply.integer(value.cast_signed()),
            None => call.reply.null(),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use sha1::{Digest, Sha1};

    use crate::keyspace::call::meter;
    use crate::keyspace::rdb::{decode, dump, unseal};
    use crate::keyspace::store::full_key::FullKey;
    use crate::keyspace::tests::{apply, converse, newest};
    use crate::topology::{Database, Level};

    #[test]
    fn filters_are_created_filled_and_described() {
        converse(&mut newest(), "
            BF.EXISTS f a                           -> :0
            BF.INFO f                               -> -ERR not found
            BF.INSERT f NOCREATE ITEMS a            -> -ERR not found
            BF.MADD f a b a                         -> *3 :1 :1 :0
            BF.MEXISTS f a c                        -> *2 :1 :0
            BF.INFO f -> *10 +Capacity :100 +Size :240 +Number of filters :1 +Number of items inserted :2 +Expansion rate :2
            TYPE f                                  -> +MBbloom--
            BF.RESERVE f 0.1 10                     -> -ERR item exists
            BF.RESERVE g 1 10                       -> -ERR error rate must be in the range
            BF.RESERVE g 0.1 0                      -> -ERR capacity must be in the range
            BF.RESERVE g 0.1 10 EXPANSION 2 NONSCALING -> -ERR Nonscaling filters cannot expand
            BF.RESERVE g 0.01 1000000000            -> -ERR the filter would exceed 64 MiB
            BF.RESERVE g 1e-320 10                  -> -ERR the filter would need too many hashes
            BF.INSERT g ITEMS                       -> -ERR wrong number of arguments
            BF.INSERT g CAPACITY 2 NONSCALING ITEMS a b c d -> *3 :1 :1 -ERR non scaling filter is full
            BF.ADD g c                              -> -ERR non scaling filter is full
            BF.INFO g expansion                     -> *1 $-1
            BF.CARD g                               -> :2
            SET s text                              -> +OK
            BF.EXISTS s a                           -> :0
            BF.ADD s a                              -> -WRONGTYPE
        ");
    }

    #[test]
    fn a_script_pays_more_for_a_new_item_and_for_a_large_filter() {
        let mut keyspace = newest();
        converse(&mut keyspace, "BF.RESERVE small 0.01 100 -> +OK\n BF.RESERVE large 0.01 40000000 -> +OK");
        let lines = ["BF.ADD small a", "BF.ADD small a", "BF.ADD large a", "BF.EXISTS large a"];
        let steps = lines.map(|line| meter::metered(10_000, || apply(&mut keyspace, 1, line)).1);
        // An item has 8 bits. Before it is added, one test shows that it is new.
        assert_eq!(steps, [9 * 4 * 5, 8 * 5, 9 * 4 * 19, 8 * 19]);
    }

    #[test]
    fn a_payload_has_the_layout_of_redis_and_is_validated() {
        let mut keyspace = newest();
        apply(&mut keyspace, 1, "BF.RESERVE b 0.001 10");
        (0..25).for_each(|number| drop(apply(&mut keyspace, 1, &format!("BF.ADD b item:{number}"))));
        let value = &keyspace.record(FullKey::new(Database::FIRST, b"b")).unwrap().value;
        let payload = dump(value, Default::default());
        let object = unseal(&payload).unwrap();
        let sum: String = Sha1::digest(object).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((object.len(), sum.as_str()), (153, "a7a778095fceacfcf5650346a8433e74bc6bdc0f"));
        assert!(decode(object, 0, Level::NEWEST).unwrap().has_same_contents(value));
        // The numbers of items and layers, the options, and the first layer's capacity, hashes and bits.
        for (at, byte) in [(11, 24), (13, 3), (15, 4), (17, 0), (19, 9), (30, 12), (42, 0x80)] {
            let mut changed = object.to_vec();
            changed[at] = byte;
            assert!(decode(&changed, 0, Level::NEWEST).is_err(), "byte {at}");
        }
    }
}
