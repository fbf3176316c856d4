//! Commands by which a Redis server saves its data and passes it on.
//!
//! A write is on the disks of a majority before it is answered, so whoever asks for that has it already. Nobody follows a proxy, and it
//! follows nobody. Who wants just a file gets one by [`SYNC`](crate::frontend::connection::sync).

use std::sync::atomic::Ordering::Relaxed;

use super::Call;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;

const NOT_FOLLOWED: &str =
    "ERR Redis replication is not supported: shards replicate by themselves, as shards.toml says";
/// What a replica says of itself before it asks for the data.
const REPLICA_OPTIONS: [&str; 5] = ["listening-port", "ip-address", "capa", "rdb-only", "rdb-filter-only"];

impl Call<'_, '_> {
    pub(super) fn save(&mut self) {
        self.note_saved();
        self.reply.ok();
    }

    pub(super) fn background_save(&mut self) {
        if self.args.len() > 2 || self.args.len() == 2 && !self.args.is(1, "schedule") {
            return self.reply.error(errors::SYNTAX);
        }
        self.note_saved();
        self.reply.simple("Background saving started");
    }

    /// Tools wait until `LASTSAVE` has changed.
    fn note_saved(&self) {
        self.context.server_state.saved_at.fetch_max(self.context.wall.get() / 1000, Relaxed);
    }

    /// As [`Self::wait`]: replicas acknowledge after their sync.
    pub(super) fn wait_for_disks(&mut self) {
        let Some(local) = self.integer(1, errors::NOT_AN_INTEGER) else { return };
        if !(0..=1).contains(&local) {
            return self.reply.error("ERR value is out of range, value must between 0 and 1");
        }
        if parse_i64(self.args.get(2)).is_none_or(|replicas| replicas < 0) {
            return self.reply.error("ERR value is out of range, must be positive");
        }
        if self.timeout_ms(3).is_some() {
            self.reply.array(2);
            self.reply.integer(1);
            self.reply.integer(self.context.process_info.replicas_acknowledging() as i64);
        }
    }

    /// A replica is refused with the `SYNC` that follows, where its log shows it.
    pub(super) fn configure_replica(&mut self) {
        let args = self.args;
        if args.len().is_multiple_of(2) {
            return self.reply.error(errors::SYNTAX);
        }
        match (1..args.len()).step_by(2).find(|at| !REPLICA_OPTIONS.iter().any(|option| args.is(*at, option))) {
            None => self.note_sync_wish(),
            Some(at) if args.is(at, "ack") || args.is(at, "getack") => self.refuse_replication(),
            Some(at) => self.error_quoting("ERR Unrecognized REPLCONF option: ", args.get(at), ""),
        }
    }

    fn note_sync_wish(&mut self) {
        let (args, mut wish) = (self.args, self.session.sync_wish());
        for at in (1..args.len()).step_by(2) {
            wish.takes_mark |= args.is(at, "capa") && args.is(at + 1, "eof");
            wish.listens |= args.is(at, "listening-port");
            if args.is(at, "rdb-only") {
                wish.file_only = args.is(at + 1, "1");
            } else if args.is(at, "rdb-filter-only") && args.is(at + 1, "functions") {
                wish.functions_only = true;
            } else if args.is(at, "rdb-filter-only") {
                return self.error_quoting("ERR Unsupported rdb-filter-only option: ", args.get(at + 1), "");
            }
        }
        *self.session.sync_wish_mut() = wish;
        self.reply.ok();
    }

    pub(super) fn replica_of(&mut self) {
        if self.args.is(1, "no") && self.args.is(2, "one") { self.reply.ok() } else { self.refuse_replication() }
    }

    pub(super) fn refuse_replication(&mut self) {
        self.reply.error(NOT_FOLLOWED);
    }

    /// Redis stands still until the other server has the key. A shard cannot, so a write in between would be lost with the key.
    pub(super) fn migrate(&mut self) {
        self.reply.error("ERR MIGRATE is not supported: copy keys by DUMP and RESTORE");
    }
}
