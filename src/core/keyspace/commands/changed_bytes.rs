//! The bytes of a string or a filter that a command modifies in place, so that the undo log need not copy the rest.

use super::bits;
use crate::keyspace::Store;
use crate::keyspace::call::integer;
use crate::keyspace::call::undo::Journal;
use crate::keyspace::store::full_key::FullKey;
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::topology::Database;

/// If a command will modify a few bytes of a long string or a filter, saves only those.
pub fn keep_changed_bytes(
    journal: &mut Journal,
    store: &Store,
    database: Database,
    spec: &CommandSpec,
    args: Args<'_>,
) {
    let ranges = match spec.id {
        CommandId::Append => Vec::new(),
        CommandId::SetBit => Vec::from_iter(bits::reach_of_setbit(args, store.limits()).map(|end| end - 1..end)),
        CommandId::BitField => bits::bytes_of_bitfield(args, store.limits()),
        CommandId::SetRange => {
            let start = integer(args, 2).ok().and_then(|start| u64::try_from(start).ok());
            Vec::from_iter(start.map(|start| start..start + args.get(3).len() as u64))
        }
        _ if spec.group == CommandGroup::Bloom && matches!(spec.name, "bf.add" | "bf.madd") => {
            return journal.keep_bits(store, FullKey::new(database, args.get(1)), args.from(2));
        }
        _ => return,
    };
    journal.keep_ranges(store, FullKey::new(database, args.get(1)), &ranges);
}
