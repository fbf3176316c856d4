//! The kinds of work that commands do. Scripts pay by one classification, and the other decides what runs on a fork,
//! and how much working memory a request needs.
//!
//! Both can decide the result of a log entry. `tests/compat/interfaces/command-costs.txt` records what apply reads of each command,
//! and changing a released command's line needs a feature level.

use super::{CommandId, CommandSpec, Flag, Route};
use crate::protocol::resp::request::Args;

/// What a command does beyond reading its arguments and writing its reply. This sets its price in a script, so changing a released
/// command's needs a feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Negligible work.
    Little,
    /// It computes with long numbers.
    Arithmetic,
    /// It may iterate over the full contents of its keys.
    Passes,
    /// It sorts, combines or rebuilds the contents of its keys.
    Combines,
    /// It sorts, and looks up other keys for each item.
    Sorts,
    /// It samples as many items as its count argument requests, possibly more than exist.
    Draws,
    /// It iterates over `COUNT` items.
    Scans,
    /// It compares each byte of a string with each of another.
    Compares,
    /// It decodes its third argument.
    Decodes,
    /// It does geo computations for each member that it names.
    Locates,
    /// It does geo computations for each member near the search area.
    Searches,
    /// It looks for a register of a HyperLogLog for each element.
    Observes,
    /// It iterates over all HyperLogLog registers of each key and of the result.
    Unites,
    /// It iterates over all slots.
    Slots,
    /// It iterates over all keys.
    Keys,
    /// It looks for entries of streams, or delivers them.
    Streams,
    /// It may move tasks between states, and iterates over as many as a count argument requests.
    Tasks,
}

/// What a command's work depends on, apart from the size of its request.
///
/// It decides whether the command runs on a fork. Apply also reads the exact kind, to limit a request's work, reply and working
/// memory (`keyspace/apply/bounds/`, `keyspace/cost/memory.rs`). So changing a released command's kind needs a feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// Nothing. A string that it returns is copied into the output on the engine's thread in any case.
    Constant,
    /// It may pad a string. The copy of a shared string does not count: every fork shares all strings, so one fork would cause the next.
    Edits,
    /// It reads a range of a string, and looks at every bit.
    Bits,
    /// It gives a value another name, and may have to shift the expiries of its fields.
    Renames,
    /// It visits all items of its key.
    Passes,
    /// It looks for an element of a list.
    Seeks,
    /// It returns or keeps a range of a list.
    ListRange,
    SortedRange,
    /// It removes as many items as a count requests.
    Pops,
    /// It samples as many items as a count requests.
    Draws,
    /// It matches keys or items against a pattern.
    Matches,
    /// It combines sets or sorted sets.
    Combines,
    Searches,
    Streams,
    /// It applies paths to JSON documents.
    Documents,
    /// It tests the bits of a Bloom filter.
    Filters,
    /// It serializes values up to a size that the request names.
    Copies,
    /// It rebuilds values, and runs another request on them.
    Hosts,
    /// What a script pays in advance covers it.
    Prepaid,
    /// The price of feature level 1 covers it.
    Priced,
}

impl CommandSpec {
    pub const fn work(&self) -> Work {
        match self.work {
            Some(work) => work,
            None if self.flags.has(Flag::Fast) => Work::Little,
            None => Work::Combines,
        }
    }

    #[inline]
    pub const fn cost(&self) -> Cost {
        match self.cost {
            Some(cost) => cost,
            None if self.flags.has(Flag::Fast) || matches!(self.route, Route::Script) => Cost::Constant,
            None => Cost::Priced,
        }
    }

    /// Whether the work of a request follows from its arguments alone.
    #[inline]
    pub fn has_constant_cost(&self, args: Args<'_>) -> bool {
        self.cost() == Cost::Constant && !self.compares_digest(args)
    }

    /// Whether a request has `IFDEQ` or `IFDNE`, which hash the whole string.
    #[inline]
    pub fn compares_digest(&self, args: Args<'_>) -> bool {
        matches!(self.id, CommandId::Set | CommandId::DelEx)
            && (2..args.len() - 1).any(|at| args.is(at, "ifdeq") || args.is(at, "ifdne"))
    }
}
