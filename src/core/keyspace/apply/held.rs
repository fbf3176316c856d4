//! Refuses other clients' writes to a database that an import holds (`commands/keys/hold.rs`).

use crate::keyspace::Apply;
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::topology::Database;
use crate::topology::gates::GUARDED_HOLDS_FROM;

impl Apply<'_> {
    /// Whether the command writes a key of a held database, and is not an importer's. A cross-shard transaction is refused as a whole when
    /// it is prepared, and never when it commits.
    #[cold]
    pub(in crate::keyspace) fn is_refused_by_hold(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let selection = self.scope.selection;
        let is_held = |(database, key, _): (Database, &[u8], bool)| {
            self.slot(database.slot(key)).is_some_and(|data| data.holds.has(database))
        };
        let writes_held = match spec.id {
            CommandId::FlushDb => self.is_flush_held(Some(selection.database)),
            CommandId::FlushAll => self.is_flush_held(None),
            _ => self.guards_holds() && spec.is_write() && spec.full_keys(args, selection).into_iter().any(is_held),
        };
        writes_held && !self.scope.hides_waiters
    }

    /// Whether a hold refuses a flush of this database, or of all.
    pub(in crate::keyspace) fn is_flush_held(&self, database: Option<Database>) -> bool {
        let is_held = |holds: SlotHolds| database.map_or(holds.databases != 0, |database| holds.has(database));
        self.has_holds()
            && self.guards_holds()
            && self.owned().iter().filter_map(|slot| self.slot(slot)).any(|data| is_held(data.holds))
    }

    fn guards_holds(&self) -> bool {
        self.level() >= GUARDED_HOLDS_FROM && !self.scope.selection.is_import && !planted::is(Bug::HoldAdmitsWrites)
    }
}
