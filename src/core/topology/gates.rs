//! The feature gates: each names the first [feature level](Level) at which something is sent, logged, stored or applied differently.
//!
//! Add a gate to the newest level, and compare against it by name. The gates of a released level never change. Commands have their
//! levels in the command table.

use super::Level;

/// Defines a constant for each gate, and the list of all for the tests.
macro_rules! gates {
    ($($level:literal => { $($(#[$doc:meta])+ $gate:ident,)+ })+) => {
        $($($(#[$doc])+ pub const $gate: Level = Level($level);)+)+

        #[cfg(test)]
        const ALL: &[(&str, Level)] = &[$($((stringify!($gate), $gate),)+)+];
    };
}

gates! {
    1 => {
        /// Nodes serve snapshots and logs to a backup.
        BACKUPS_FROM,
        /// `[access]` and `[[user]]` in `shards.toml`.
        CONFIG_ACCESS_FROM,
        /// `[memory]` in `shards.toml`.
        CONFIG_MEMORY_FROM,
        /// Cross-shard transactions.
        CROSS_SHARD_FROM,
        /// Databases other than 0.
        DATABASES_FROM,
        /// Log time counts elapsed time.
        ELAPSED_TIME_FROM,
        /// A slot move sends `forgotten_until` only in the last piece. The target applies it immediately, and refuses writes while its own
        /// log time is behind it; only the last piece raises that log time. Below this level it is sent with the sessions, because a
        /// leader of the first release that resumed after them would never send it.
        FORGOTTEN_LAST_FROM,
        /// The geo commands.
        GEO_FROM,
        /// The HyperLogLog commands.
        HYPERLOGLOG_FROM,
        /// Proxies report their load to nodes.
        LOAD_REPORTS_FROM,
        /// Pub/sub, keyspace events and client-side caching.
        MESSAGES_FROM,
        /// `RESTORE` accepts the payloads of Redis 7.4 and later.
        NEWER_PAYLOADS_FROM,
        /// Proxies learn of each other, which Redis Cluster clients need.
        ROSTER_FROM,
        /// Scripts and functions.
        SCRIPTS_FROM,
        /// Each slot has its own clock.
        SLOT_CLOCKS_FROM,
        /// Streams.
        STREAMS_FROM,
        /// `SYNC`, which exports the data.
        SYNC_FROM,
    }
    2 => {
        /// The operations `Survey`, `Scan` and `Flush`, and with them commands over all keys under locks.
        ALL_KEYS_FROM,
        /// Proxies can retry any read without reordering it, and know the causes of timeouts.
        BACKPRESSURE_FROM,
        /// The catalog records backups.
        BACKUP_RECORDS_FROM,
        /// Script calls in transactions, and read-only calls behind writes, may omit their source.
        BY_HASH_FROM,
        /// Backups are compressed. Below this level the operator may still roll back to a release that reads only backup format 1.
        COMPRESSED_BACKUPS_FROM,
        /// The keys in `shards.toml` that confirm a risk. Below this level they are written as comments, which older releases ignore.
        CONFIRMATIONS_FROM,
        /// Replicas report that slow commands delay them.
        DELAYS_FROM,
        /// Blocked clients are detached while no proxy holds their requests.
        DETACHING_FROM,
        /// `disk` under `[memory]`.
        DISK_FROM,
        /// A hub tells a worker that a feed is drained.
        DRAINED_FEEDS_FROM,
        /// Apply limits the work of glob matching.
        GLOB_BOUNDED_FROM,
        /// A coordinator commits waiting requests as a group.
        GROUPS_FROM,
        /// A write can be guarded by an earlier one, so that it is skipped if that had no effect.
        GUARDS_FROM,
        /// A script call may ask for the keys that it has read.
        KEYS_READ_FROM,
        /// A proxy reports the feature level that it offers.
        OFFER_REPORTED_FROM,
        /// Coordinators send directives, and participants send reports.
        PREDICTION_FROM,
        /// `PFDEBUG`'s error quotes all of an unknown subcommand, as in Redis. Below this level the quote is cut.
        QUOTED_WHOLE_FROM,
        /// The script registry limits the total size of its sources.
        REGISTRY_LIMITS_FROM,
        /// Scripts may call `XGROUP HELP` and `XINFO HELP`.
        SCRIPT_HELP_FROM,
        /// `[scripts]` in `shards.toml`.
        SCRIPT_LIMIT_FROM,
        /// Proxies share the scripts that they receive by `EVAL`.
        SHARING_FROM,
        /// Nodes exchange timestamps to compare their clocks.
        STAMPS_FROM,
        /// Shards execute `SWAPDB`. Below this level the proxy refuses the command.
        SWAP_FROM,
        /// The log entries `Tier` and `Expire`.
        TIERED_FROM,
        /// A vote carries the voter's estimate of log time.
        TIME_IN_VOTES_FROM,
        /// No result of a task or group command depends on a batch size.
        UNBATCHED_FROM,
        /// Below this level every removal gets a new version, and absent keys are watched by the version of the last one.
        WATCH_BOUNDS_FROM,
        /// A script pays for the work that a command does, instead of its worst case.
        WORK_PRICED_FROM,
    }
    3 => {
        /// A client's pipelined requests can run as one cross-shard batch.
        BATCHES_FROM,
        /// Heartbeats and their responses tell that a replica is damaged.
        DAMAGE_ANNOUNCED_FROM,
        /// A `Reject` entry names the limit that the write has exceeded.
        NAMED_LIMITS_FROM,
        /// Below this level, the undo log copies a long string that a command beside a script changes. Scripts pay for what it has not saved.
        PARTS_KEPT_FROM,
        /// Automatic placement.
        PLACEMENT_FROM,
        /// Lost shards are recovered in place.
        RECOVERY_FROM,
        /// The commands and options of Redis 8 and Valkey 9.1.
        REDIS_8_FROM,
        /// A new leader inherits a snapshot transfer that is in progress.
        TRANSFERS_INHERITED_FROM,
        /// Below this level, a neighbour's removal and the removal of an expired field count as changes of a watched key.
        WATCH_EXACT_FROM,
    }
    4 => {
        /// No bit field may end past the size limit of a string.
        BITFIELD_BOUNDED_FROM,
        /// The log entries `Ceiling` and `Resume`, with which the memory limit counts real growth.
        CEILINGS_FROM,
        /// Nodes forward `CLIENT` requests between proxies.
        CLIENT_QUERIES_FROM,
        /// The options of `HEXPIRE`, `HGETEX` and `HSETEX` may follow their fields.
        FIELD_OPTIONS_FROM,
        /// Scripts in one shard have more steps and memory.
        HEAVY_SCRIPTS_FROM,
        /// Scripts have `os.clock`, cjson's marked arrays, and blocking commands that do not wait.
        LUA_8_8_FROM,
        /// `ONCE` in transactions.
        ONCE_FROM,
        /// Proxies report whether they are ready, and rosters name their Sentinel ports.
        SENTINEL_PORTS_FROM,
        /// A backup reports that its file names no node of the cluster.
        OUTDATED_FILES_FROM,
        /// One request has limits on what it adds, on its work and on its reply, and is rolled back beyond them.
        REQUEST_BOUNDS_FROM,
        /// Leases also pause in slots that are locked during an outage.
        LOCKED_LEASES_PAUSE_FROM,
        /// A request whose prepare or size check has panicked gets an internal error, instead of one about memory.
        PANIC_ERRORS_FROM,
        /// Replicas record poison entries on disk, and can be sealed.
        POISON_RECORDS_FROM,
        /// A replica whose store did not open passes on its log, and marks its transfer of leadership.
        RELAYS_FROM,
        /// Leaders confirm reads with term checks instead of heartbeats.
        TERM_CHECKS_FROM,
        /// The log on disk has long entries in pieces.
        LOG_PIECES_FROM,
        /// Slots are measured, and balanced by size and load.
        MEASURED_SLOTS_FROM,
        /// JSON documents and Bloom filters.
        MODULE_TYPES_FROM,
    }
    5 => {
        /// JSON paths, writes and payloads have the results of Redis 8.8, and large documents have lower prices.
        JSON_8_8_FROM,
        /// A shard reserves room on the target's nodes before it moves a batch of slots.
        MOVE_ROOM_FROM,
        /// A proxy tells another that its part of `CLIENT LIST` is too long.
        LONG_LISTS_FROM,
        /// `CLIENT MAINT_NOTIFICATIONS`.
        ARRIVALS_FROM,
        /// Rosters list replica ports, and proxies can agree on a Sentinel master.
        AGREED_MASTER_FROM,
        /// Proxies learn which nodes the other proxies lack.
        REACH_FROM,
        /// A ceiling limits what one request may add.
        GRANTS_FROM,
        /// The arguments of a script's command may total no more than a request.
        ARGUMENTS_BOUNDED_FROM,
        /// In scripts, `JSON.DEBUG MEMORY` needs read access, and `ONCE` the right to another write command.
        STRICT_RIGHTS_FROM,
        /// The work of a transaction is counted from its second costly command on.
        WORK_COUNTED_FROM,
    }
    6 => {
        /// Collected garbage does not count against the memory limit of a script.
        LUA_COLLECTOR_FROM,
        /// Nodes offer memory to their leaders, whose ceilings limit a request's working memory and the cached replies. Proxies
        /// acknowledge single replies, and know the refusal of a request that is too long and the allowance for subscriptions.
        OFFERS_FROM,
        /// Rosters mark the proxies that drain, and list those that have departed.
        DEPARTURES_FROM,
        /// The call of a script carries the subscriber counts of the channels that it may publish to.
        SUBSCRIBER_COUNTS_FROM,
        /// `XGROUP` limits `ENTRIESREAD` to the number of entries that were ever added.
        ENTRIES_READ_CAPPED_FROM,
        /// The first election after a restart takes its term from the clock.
        FRESH_TERMS_FROM,
        /// The catalog records why each slot moves, and the moves of an edit may count evictable keys as room.
        PLANNED_MOVES_FROM,
        /// A node's log may grow to the size of its snapshots. Release 0.6.0 reads a whole log into memory at its start.
        LONG_LOGS_FROM,
        /// Planners ask for a status without the list of proxies, and proxies ask for the roster only if it has changed.
        BRIEF_POLLS_FROM,
        /// A JSON document that changes while its slot moves is patched.
        DOCUMENT_PATCHES_FROM,
        /// A user's rules may have `alldbs`, and may deny the categories of Redis 8.8 that Pontoon lacks.
        PASTED_RULES_FROM,
        /// The `FT.` commands, the category `@search`, and the frames about indexes. A flush of database 0 drops the indexes.
        SEARCH_FROM,
    }
    7 => {
        /// The items of a batch may use different databases.
        BATCH_DATABASES_FROM,
        /// A cache without a configured limit gets one from its machine's memory.
        MACHINE_LIMITS_FROM,
        /// An offer may say that its node is critical, and a grant of zero binds every transaction.
        CRITICAL_NODES_FROM,
        /// A ceiling may allow for more cached replies than the reply cache otherwise keeps.
        KEPT_REPLIES_FROM,
        /// A lone removal by range needs no working memory. In a script or transaction, it may build what remains instead.
        FREE_TRIMS_FROM,
        /// Search has `FT.HYBRID`, highlighting, and more query shapes, options, reducers, functions and scorers.
        SEARCH_EXTENSIONS_FROM,
        /// A new search index records its feature level, and all searches of its `HNSW` fields are approximate.
        APPROXIMATE_INDEXES_FROM,
        /// `FT.INFO` reports a backlog of stale keys, and a rejected key.
        INDEX_HEALTH_FROM,
        /// Patterns and tags add to the score of a search, whose tasks name the feature level.
        TERM_SCORES_FROM,
        /// The catalog records the backups that this cluster may not take over.
        REFUSED_BACKUPS_FROM,
        /// The messages of slot moves carry timestamps, from which the target learns their time in transit.
        MOVE_STAMPS_FROM,
        /// Participants say that they refuse a prepare for lack of memory, and coordinators announce the turns of such requests.
        PREPARE_TURNS_FROM,
        /// A ceiling says whether memory is scarce, which keeps a shard's blocked clients within its share.
        SCARCITY_FROM,
    }
    8 => {
        /// Memory limits count footprints instead of prices. A snapshot announces its footprint, and its receiver may ask for a smaller one.
        FOOTPRINTS_FROM,
        /// Forced moves and those of a cache reserve memory too.
        MOVE_MEMORY_FROM,
        /// The limit on data that derives from a container is capped by the machine's memory.
        MACHINE_CAPS_CONTAINER_FROM,
        /// A cache that stays short of memory lowers its own limit.
        LOWERED_LIMITS_FROM,
        /// An offer may say that its critical node holds a frozen copy.
        FROZEN_COPIES_FROM,
        /// A coordinator answers queries about an attempt that is slow, so a participant drops the prepares of a silent one.
        KEEP_ALIVES_FROM,
        /// Data gets up to two thirds of a large container, which a node that rolls back could not hold.
        LARGER_DATA_SHARE_FROM,
        /// The catalog of a new cluster records that its databases other than 0 present themselves as a standalone Redis.
        STANDALONE_DATABASES_FROM,
        /// A word of a query also scores as its exact spelling, which has its own entry in the statistics.
        EXACT_WORD_SCORES_FROM,
    }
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
        /// `WATCH` and the participants of a transaction report keys that are about to expire.
        EXPIRY_WARNINGS_FROM,
        /// No consumer group has read more entries than its stream was given.
        READ_COUNTS_FROM,
        /// Replicas report their reads under every eviction policy, and `OBJECT IDLETIME` fails in a logged script.
        IDLE_TIMES_FROM,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gates of the released levels, from level 1 on, without their suffix.
    const RELEASED: [&str; 8] = [
        "BACKUPS CONFIG_ACCESS CONFIG_MEMORY CROSS_SHARD DATABASES ELAPSED_TIME FORGOTTEN_LAST GEO HYPERLOGLOG \
         LOAD_REPORTS MESSAGES NEWER_PAYLOADS ROSTER SCRIPTS SLOT_CLOCKS STREAMS SYNC",
        "ALL_KEYS BACKPRESSURE BACKUP_RECORDS BY_HASH COMPRESSED_BACKUPS CONFIRMATIONS DELAYS DETACHING DISK \
         DRAINED_FEEDS GLOB_BOUNDED GROUPS GUARDS KEYS_READ OFFER_REPORTED PREDICTION QUOTED_WHOLE REGISTRY_LIMITS \
         SCRIPT_HELP SCRIPT_LIMIT SHARING STAMPS SWAP TIERED TIME_IN_VOTES UNBATCHED WATCH_BOUNDS WORK_PRICED",
        "BATCHES DAMAGE_ANNOUNCED NAMED_LIMITS PARTS_KEPT PLACEMENT RECOVERY REDIS_8 TRANSFERS_INHERITED WATCH_EXACT",
        "BITFIELD_BOUNDED CEILINGS CLIENT_QUERIES FIELD_OPTIONS HEAVY_SCRIPTS LOCKED_LEASES_PAUSE LOG_PIECES LUA_8_8 \
         MEASURED_SLOTS MODULE_TYPES ONCE OUTDATED_FILES PANIC_ERRORS POISON_RECORDS RELAYS REQUEST_BOUNDS \
         SENTINEL_PORTS TERM_CHECKS",
        "AGREED_MASTER ARGUMENTS_BOUNDED ARRIVALS GRANTS JSON_8_8 LONG_LISTS MOVE_ROOM REACH STRICT_RIGHTS \
         WORK_COUNTED",
        "BRIEF_POLLS DEPARTURES DOCUMENT_PATCHES ENTRIES_READ_CAPPED FRESH_TERMS LONG_LOGS LUA_COLLECTOR OFFERS \
         PASTED_RULES PLANNED_MOVES SEARCH SUBSCRIBER_COUNTS",
        "APPROXIMATE_INDEXES BATCH_DATABASES CRITICAL_NODES FREE_TRIMS INDEX_HEALTH KEPT_REPLIES MACHINE_LIMITS \
         MOVE_STAMPS PREPARE_TURNS REFUSED_BACKUPS SCARCITY SEARCH_EXTENSIONS TERM_SCORES",
        "EXACT_WORD_SCORES FOOTPRINTS FROZEN_COPIES KEEP_ALIVES LARGER_DATA_SHARE LOWERED_LIMITS MACHINE_CAPS_CONTAINER \
         MOVE_MEMORY STANDALONE_DATABASES",
    ];

    #[test]
    fn released_levels_are_frozen() {
        for (level, released) in (1..).map(Level).zip(RELEASED) {
            let gates = ALL.iter().filter(|(_, from)| *from == level);
            let mut names: Vec<&str> = gates.map(|(name, _)| name.trim_end_matches("_FROM")).collect();
            names.sort_unstable();
            assert_eq!(names.join(" "), released, "level {level} is released: put new gates at the newest level");
        }
    }

    #[test]
    fn only_the_newest_level_is_open() {
        assert!(usize::from(Level::NEWEST.0) <= RELEASED.len() + 1, "freeze the last release's gates in `RELEASED`");
        assert!(ALL.iter().all(|(_, from)| (Level(1)..=Level::NEWEST).contains(from)));
    }
}
