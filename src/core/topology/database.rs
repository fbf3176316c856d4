//! Logical databases (`SELECT`), and how each maps its keys to slots.
//!
//! A database is either *spread* over all slots by hash tag, or *whole*: kept in one slot, so that multi-key commands work on any of its
//! keys with any number of shards. `shards.toml` lists the spread numbers. A shard treats the spread and whole variants of a number as
//! separate databases, so stored data never depends on the file.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Slot;

/// How many databases a client may select.
pub const DATABASE_NUMBERS: u8 = 16;

/// The slots of the whole databases, and of the hidden one: those of the keys `db0` to `db16`.
const HOMES: [u16; DATABASE_NUMBERS as usize + 1] =
    [871, 13297, 8779, 4829, 1918, 14312, 9810, 5828, 2901, 15299, 5912, 10126, 13876, 1698, 4865, 9111, 12845];

/// A database as shards know it: 0 to 15 are spread, 16 to 31 whole, and 32 is hidden from clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub struct Database(u8);

impl Database {
    /// Spread database 0, the default.
    pub const FIRST: Self = Self(0);
    /// Holds the cluster's internal data. It is whole, and invisible to commands over all keys.
    pub const HIDDEN: Self = Self(2 * DATABASE_NUMBERS);
    pub const COUNT: usize = Self::HIDDEN.0 as usize + 1;

    /// Decodes the wire and disk value.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        if byte <= Self::HIDDEN.0 { Some(Self(byte)) } else { None }
    }

    /// The wire and disk value.
    pub const fn byte(self) -> u8 {
        self.0
    }

    pub fn all() -> impl Iterator<Item = Self> {
        (0..=Self::HIDDEN.0).map(Self)
    }

    /// The number that clients pass to `SELECT`.
    pub const fn number(self) -> u8 {
        self.0 % DATABASE_NUMBERS
    }

    #[inline]
    pub const fn is_first(&self) -> bool {
        self.0 == 0
    }

    /// Whether all of it lies in one slot.
    #[inline]
    pub const fn is_whole(self) -> bool {
        self.0 >= DATABASE_NUMBERS
    }

    /// The one slot of a whole database.
    #[inline]
    pub const fn home(self) -> Option<Slot> {
        if self.is_whole() { Slot::new(HOMES[(self.0 - DATABASE_NUMBERS) as usize]) } else { None }
    }

    /// The slot of one of its keys.
    #[inline]
    pub fn slot(self, key: &[u8]) -> Slot {
        self.home().unwrap_or_else(|| Slot::of_key(key))
    }
}

impl TryFrom<u8> for Database {
    type Error = &'static str;

    fn try_from(byte: u8) -> Result<Self, Self::Error> {
        Self::from_byte(byte).ok_or("no such database")
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::HIDDEN { f.write_str("the hidden database") } else { write!(f, "database {}", self.number()) }
    }
}

/// A bitmap of the database numbers that are spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Spread(pub u16);

impl Spread {
    /// Only database 0 is spread, unless the file says otherwise.
    pub const DEFAULT: Self = Self(1);
    pub const ALL: Self = Self(u16::MAX);

    /// Whether it is [`DEFAULT`](Self::DEFAULT), which is never serialized.
    pub const fn is_default(&self) -> bool {
        self.0 == Self::DEFAULT.0
    }

    /// The selection for a client's database number, which must be below [`DATABASE_NUMBERS`].
    #[inline]
    pub const fn selection(self, number: u8) -> Selection {
        let number = number % DATABASE_NUMBERS;
        let is_spread = self.0 >> number & 1 == 1;
        let database = Database(if is_spread { number } else { DATABASE_NUMBERS + number });
        Selection { database, spread: self, is_import: false }
    }

    /// The databases that clients can select.
    pub fn databases(self) -> impl Iterator<Item = Database> {
        (0..DATABASE_NUMBERS).map(move |number| self.selection(number).database)
    }

    /// The numbers that are spread in only one of the two.
    pub const fn difference(self, other: Self) -> DatabaseSet {
        DatabaseSet(self.0 ^ other.0)
    }

    /// Whether clients can select this one.
    pub fn shows(self, database: Database) -> bool {
        self.selection(database.number()).database == database
    }
}

impl Default for Spread {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A set of the database numbers that clients select. Larger numbers, and the hidden database, are never in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DatabaseSet(pub u16);

impl DatabaseSet {
    pub const EMPTY: Self = Self(0);
    pub const ALL: Self = Self(u16::MAX);

    #[inline]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[inline]
    pub const fn has(self, number: u8) -> bool {
        number < DATABASE_NUMBERS && self.0 >> number & 1 == 1
    }

    #[inline]
    pub const fn contains(self, database: Database) -> bool {
        database.0 != Database::HIDDEN.0 && self.has(database.number())
    }

    #[inline]
    #[must_use]
    pub const fn with(self, number: u8) -> Self {
        if number < DATABASE_NUMBERS { Self(self.0 | 1 << number) } else { self }
    }

    #[must_use]
    pub const fn complement(self) -> Self {
        Self(!self.0)
    }

    #[inline]
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub const fn includes(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    pub fn numbers(self) -> impl Iterator<Item = u8> {
        (0..DATABASE_NUMBERS).filter(move |number| self.has(*number))
    }
}

impl FromIterator<u8> for DatabaseSet {
    fn from_iter<I: IntoIterator<Item = u8>>(numbers: I) -> Self {
        numbers.into_iter().fold(Self::EMPTY, Self::with)
    }
}

/// The numbers, separated by commas.
impl fmt::Display for DatabaseSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.numbers().map(|number| number.to_string())).join(","))
    }
}

/// A request's database, and which database numbers are spread. Both are logged with the request, so that apply needs no catalog for
/// `MOVE`, or for a `SELECT` within a transaction or a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub database: Database,
    /// Which numbers are spread.
    pub spread: Spread,
    /// Whether the request is an importer's, which may write to a database that an import holds.
    pub is_import: bool,
}

impl Selection {
    /// The selection of a request that specifies none.
    pub const DEFAULT: Self = Spread::DEFAULT.selection(0);
    pub const BYTES: usize = 3;
    const IMPORT_BIT: u8 = 0x80;

    /// Whether it is [`DEFAULT`](Self::DEFAULT), which is never serialized.
    #[inline]
    pub const fn is_default(self) -> bool {
        self.database.is_first() && !self.is_import && self.spread.is_default()
    }

    /// The selection after a `SELECT` of this number, or `None` if it is out of range.
    pub const fn select(self, number: i64) -> Option<Self> {
        let is_valid = 0 <= number && number < DATABASE_NUMBERS as i64;
        if is_valid { Some(Self { database: self.spread.selection(number as u8).database, ..self }) } else { None }
    }

    /// `u8 database`, whose high bit marks an importer, and `u16 spread`, little endian.
    pub const fn encode(self) -> [u8; Self::BYTES] {
        let [low, high] = self.spread.0.to_le_bytes();
        [self.database.0 | if self.is_import { Self::IMPORT_BIT } else { 0 }, low, high]
    }

    /// Decodes the output of [`encode`](Self::encode). Rejects the default selection, which is never encoded.
    pub fn decode(bytes: [u8; Self::BYTES]) -> Option<Self> {
        Self::decode_any(bytes).filter(|selection| !selection.is_default())
    }

    /// Like [`decode`](Self::decode), where the default selection is encoded too.
    pub fn decode_any([first, low, high]: [u8; Self::BYTES]) -> Option<Self> {
        Some(Self {
            database: Database::from_byte(first & !Self::IMPORT_BIT)?,
            spread: Spread(u16::from_le_bytes([low, high])),
            is_import: first & Self::IMPORT_BIT != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_whole_database_has_a_slot_of_its_own() {
        let homes: Vec<Slot> = Database::all().filter_map(Database::home).collect();
        assert!(homes.iter().copied().eq((0..=16).map(|number| Slot::of_key(format!("db{number}").as_bytes()))));
        assert_eq!(BTreeSet::from_iter(&homes).len(), homes.len());
    }

    #[test]
    fn a_number_means_another_database_once_it_is_spread() {
        let [whole, spread] = [Spread::DEFAULT, Spread(0b11)].map(|spread| spread.selection(1).database);
        assert_eq!((whole.slot(b"{a}"), spread.slot(b"{a}")), (Slot::of_key(b"db1"), Slot::of_key(b"a")));
        assert_eq!((whole.number(), spread.number()), (1, 1));
        assert_eq!([whole, spread, Database::HIDDEN].map(|it| Spread::DEFAULT.shows(it)), [true, false, false]);
        assert_eq!([-1, 16].map(|number| Selection::DEFAULT.select(number)), [None; 2]);
    }
}
