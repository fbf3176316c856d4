//! Computes the slots of a request from its keys and database. The proxy and apply share this code so that they always agree.

use super::flags::KeyFlags;
use super::{CommandId, CommandSpec, KeyFlag, KeyPlace, KeyPositions, KeySpec, Route, swapped_databases};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::protocol::script::home_slot;
use crate::topology::{Database, Selection, Slot};

/// `MOVE` accesses its key in two databases, and `SWAPDB` the home slots of two.
const MOVED: &[KeySpec] = &[argument(1), argument(1)];
/// Any key maps to the home slot of a whole database, so the command's name serves as a placeholder for all keys.
const ALL_OF_IT: &[KeySpec] = &[argument(0)];

const fn argument(first: u8) -> KeySpec {
    KeySpec { place: KeyPlace::Run { first, last: 0, step: 1 }, flags: KeyFlags::of(&[]), note: None }
}

/// The slots of one request, possibly with duplicates. The first is the slot that stores the write's reply.
#[derive(Clone, Debug)]
pub struct KeySlots<'a> {
    positions: KeyPositions<'a>,
    /// The home slot of the next key, or `None` if its hash tag decides.
    home: Option<Slot>,
    /// The home slot of the keys after the first.
    later_home: Option<Slot>,
}

impl CommandSpec {
    /// The slots of a request. Empty for a command [over all slots](Self::is_about_all_slots).
    #[inline]
    pub fn slots<'a>(&self, args: Args<'a>, selection: Selection) -> KeySlots<'a> {
        let is_plain = self.is_placed_by_keys(selection.database);
        let (keys, [home, later_home]) =
            if is_plain { (self.keys, [None; 2]) } else { self.keys_and_homes(args, selection) };
        KeySlots { positions: KeyPositions::new(keys, args), home, later_home }
    }

    /// A shortcut for [`Self::slots`]: the slot of a command that always has exactly one key.
    #[inline(always)]
    pub fn single_slot(&self, args: Args<'_>, database: Database) -> Option<Slot> {
        let [KeySpec { place: KeyPlace::Run { first, last: 0, .. }, .. }] = *self.keys else { return None };
        let has_key = usize::from(first) < args.len() && self.is_placed_by_keys(database);
        has_key.then(|| Slot::of_key(args.get(first.into())))
    }

    /// Whether its slots are those of its keys' hash tags.
    #[inline(always)]
    const fn is_placed_by_keys(&self, database: Database) -> bool {
        !database.is_whole()
            && !matches!(self.id, CommandId::Copy | CommandId::Move | CommandId::SwapDb)
            && !matches!(self.route, Route::Script | Route::Connection | Route::Search)
    }

    /// Whether it is about all keys of a database that lies in one slot, so that one shard answers it.
    pub const fn is_about_home(&self, database: Database) -> bool {
        use CommandId as C;
        database.is_whole() && matches!(self.id, C::DbSize | C::FlushDb | C::Keys | C::RandomKey | C::Scan)
    }

    /// Whether it is about the keys of all slots.
    pub const fn is_about_all_slots(&self, database: Database) -> bool {
        matches!(self.route, Route::EveryShard(_)) && !self.is_about_home(database)
    }

    /// Whether it covers all slots, at once or with a cursor. In a cross-shard transaction, such a command locks every shard.
    pub const fn is_beyond_locks(&self, database: Database) -> bool {
        matches!(self.route, Route::EveryShard(_) | Route::Cursor) && !self.is_about_home(database)
    }

    fn keys_and_homes(&self, args: Args<'_>, selection: Selection) -> (&'static [KeySpec], [Option<Slot>; 2]) {
        if self.route == Route::Script
            && let Some(home) = home_slot(self, args)
        {
            return (ALL_OF_IT, [Some(home); 2]);
        }
        if self.route == Route::Search {
            return (ALL_OF_IT, [Database::HIDDEN.home(); 2]);
        }
        let keys = match self.id {
            CommandId::Move => MOVED,
            // Sharded channels are listed as keys only for the benefit of clients.
            _ if self.route == Route::Connection => &[][..],
            CommandId::SwapDb => match swapped_databases(args, selection) {
                Ok(Some(databases)) => return (MOVED, databases.map(Database::home)),
                _ => &[][..],
            },
            _ if self.is_about_home(selection.database) => ALL_OF_IT,
            _ => self.keys,
        };
        (keys, [selection.database.home(), self.later_database(args, selection).home()])
    }

    /// The database of the keys after the first.
    fn later_database(&self, args: Args<'_>, selection: Selection) -> Database {
        let number = match self.id {
            CommandId::Move => Some(2),
            CommandId::Copy => (4..args.len()).rev().find(|at| args.is(at - 1, "db")),
            _ => None,
        };
        // The command itself reports an invalid database.
        number.and_then(|at| selection.select(parse_i64(args.get(at))?)).unwrap_or(selection).database
    }

    /// The keys of a request with their databases, and whether the request may read each value or only test its existence.
    pub fn full_keys<'a>(&self, args: Args<'a>, selection: Selection) -> Vec<(Database, &'a [u8], bool)> {
        let later = self.later_database(args, selection);
        if self.id == CommandId::Move {
            return vec![(selection.database, args.get(1), true), (later, args.get(1), false)];
        }
        let (mut positions, mut keys) = (self.key_positions(args), Vec::new());
        while let Some((position, flags)) = positions.next_with_flags() {
            let database = if keys.is_empty() { selection.database } else { later };
            keys.push((database, args.get(position), !flags.has(KeyFlag::Ow)));
        }
        keys
    }
}

impl Iterator for KeySlots<'_> {
    type Item = Slot;

    #[inline(always)]
    fn next(&mut self) -> Option<Slot> {
        let position = self.positions.next()?;
        std::mem::replace(&mut self.home, self.later_home)
            .or_else(|| Some(Slot::of_key(self.positions.args.get(position))))
    }
}
