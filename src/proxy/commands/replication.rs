//! Redis's persistence and replication commands.
//!
//! A write is on a majority's disks before it is acknowledged, and no dump file exists to be saved. A proxy has no replicas, and
//! cannot be one. A client that only wants an RDB file can get one with [`SYNC`](crate::proxy::frontend::sync).

use super::Call;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;

const NOT_FOLLOWED: &str =
    "ERR Redis replication is not supported: shards replicate by themselves, as shards.toml says";
/// The `REPLCONF` options that a replica sends before it requests the data.
const REPLICA_OPTIONS: [&str; 5] = ["listening-port", "ip-address", "capa", "rdb-only", "rdb-filter-only"];

impl Call<'_, '_> {
    /// `WAITAOF` works like [`Self::wait`], because replicas acknowledge only after their disk sync.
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

    /// Accepts `REPLCONF`. A replica is refused at the following `SYNC` instead, where the error appears in its log.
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
        self.session.labels_mut().sync_wish = wish;
        self.reply.ok();
    }

    pub(super) fn replica_of(&mut self) {
        if self.args.is(1, "no") && self.args.is(2, "one") { self.reply.ok() } else { self.refuse_replication() }
    }

    pub(super) fn refuse_replication(&mut self) {
        self.reply.error(NOT_FOLLOWED);
    }

    /// Redis blocks until the other server has the key. A shard cannot block, so a concurrent write would be lost with the key.
    pub(super) fn migrate(&mut self) {
        self.reply.error("ERR MIGRATE is not supported: copy keys by DUMP and RESTORE");
    }
}
