//! The feature gates: each names the first [feature level](Level) at which something is sent, logged, stored or applied differently.
//!
//! Add a gate to the newest level, and compare against it by name. Commands have their levels in the command table. Once a level is the
//! oldest that is served, its gates are deleted, or move to [`history`](super::history) if replay needs them.

use super::Level;

/// Defines a constant for each gate, and the list of all for the tests.
macro_rules! gates {
    ($($level:literal => { $($(#[$doc:meta])+ $gate:ident,)+ })+) => {
        $($($(#[$doc])+ pub const $gate: Level = Level($level);)+)+

        #[cfg(test)]
        const ALL: &[(&str, Level)] = &[$($((stringify!($gate), $gate),)+)+];
    };
}
pub(super) use gates;

gates! {
    9 => {
        /// Other machines need the secret or a password, and the catalog records that links on loopback need the secret too.
        CLOSED_BY_DEFAULT_FROM,
        /// A backup's manifest has its retention period, the memory settings of `CONFIG SET`, and the log ends before a gap.
        BACKUP_SETTINGS_FROM,
        /// An edit of `[memory]` changes only the keys that it touches, and a new small `limit` needs a unit.
        MEMORY_KEYS_FROM,
        /// A database that an import holds refuses the writes of other clients, and requests say whether they are an importer's.
        GUARDED_HOLDS_FROM,
        /// A data directory records the identity of one of its files, by which a copy of it is recognized.
        DIRECTORY_ORIGINS_FROM,
        /// `RESTORE` accepts the payloads of RDB versions after Redis's 15 and Valkey's 80.
        LATER_PAYLOADS_FROM,
        /// Every proxy is in the roster, with the time since which it is ready, and whether it serves cluster clients.
        ONE_MASTER_FROM,
        /// Proxies pause each other's clients, announce changes of functions, and share their beanstalkd tubes.
        PROXY_REQUESTS_FROM,
        /// The catalog has the value of `notify-keyspace-events`.
        SHARED_EVENTS_FROM,
        /// A transaction's messages are logged, a script asks for the subscribers of any channel, and hubs confirm logged messages.
        LOGGED_MESSAGES_FROM,
        /// Every removal is dated by its key's last write, and slots list the recent removals of keys without a hash tag too.
        DATED_REMOVALS_FROM,
        /// The participants of a transaction report keys that are about to expire.
        EXPIRY_WARNINGS_FROM,
        /// No consumer group has read more entries than its stream was given.
        READ_COUNTS_FROM,
        /// Replicas report their reads under every eviction policy, and `OBJECT IDLETIME` fails in a logged script.
        IDLE_TIMES_FROM,
        /// A proxy without `--order` keeps the order of every pipeline. Below this level, a rolling upgrade keeps its rate.
        ORDERED_BY_DEFAULT_FROM,
        /// A read can ask whether its keys are unchanged since a log index, or bring copies of values. A read over all keys can ask for a lull.
        CHECKED_READS_FROM,
        /// Proxies send pipelines and commands over several shards in rounds.
        ROUNDS_FROM,
        /// The tables of databases other than the first count against the limit on data.
        COUNTED_TABLES_FROM,
        /// The nodes of one host divide the memory of a machine without a cgroup limit.
        DIVIDED_MACHINES_FROM,
        /// `evict`, `quota` and `db=` rules divide a cluster among applications, and nodes report the time that a request took.
        TENANTS_FROM,
        /// An export can have only some databases, under other numbers. An older node would ignore that, and export everything.
        MAPPED_EXPORTS_FROM,
        /// The catalog pauses writes before `spread` changes.
        WRITE_PAUSES_FROM,
        /// A beanstalkd job never gets the ID of a task in another tube.
        UNIQUE_JOB_IDS_FROM,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_level_has_live_gates() {
        assert_eq!(Level::OLDEST.0 + 1, Level::NEWEST.0, "raise `Level::OLDEST` to the level of the last release");
        for (name, from) in ALL {
            assert_eq!(*from, Level::NEWEST, "delete {name}, or move it to `history.rs` if replay needs it");
        }
    }
}
