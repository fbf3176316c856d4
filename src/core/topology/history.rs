//! The gates of the [feature levels](Level) that are only replayed. Each changes how a stored entry or file is understood.
//!
//! Entries are commands, so an old one must run by the rules of its time: a command that was unknown then must fail again, and a limit
//! must refuse the same writes. No cluster serves by these rules, so code that only serves must not use them (`tests/architecture.rs`).

use super::Level;
use super::gates::gates;

/// The last feature level whose memory limits count prices. The catalog of an old release waits there until no node is over its limit.
pub const LAST_PRICED: Level = Level(FOOTPRINTS_FROM.0 - 1);

gates! {
    1 => {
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
        /// The geo commands.
        GEO_FROM,
        /// The HyperLogLog commands.
        HYPERLOGLOG_FROM,
        /// Pub/sub, keyspace events and client-side caching.
        MESSAGES_FROM,
        /// `RESTORE` accepts the payloads of Redis 7.4 and later.
        NEWER_PAYLOADS_FROM,
        /// Scripts and functions.
        SCRIPTS_FROM,
        /// Each slot has its own clock.
        SLOT_CLOCKS_FROM,
        /// Streams.
        STREAMS_FROM,
    }
    2 => {
        /// The operations `Survey`, `Scan` and `Flush`, and with them commands over all keys under locks.
        ALL_KEYS_FROM,
        /// The keys in `shards.toml` that confirm a risk. Below this level, apply accepts a file without them.
        CONFIRMATIONS_FROM,
        /// Blocked clients are detached while no proxy holds their requests.
        DETACHING_FROM,
        /// `disk` under `[memory]`.
        DISK_FROM,
        /// Apply limits the work of glob matching.
        GLOB_BOUNDED_FROM,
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
        /// Shards execute `SWAPDB`. Below this level the proxy refuses the command.
        SWAP_FROM,
        /// The log entries `Tier` and `Expire`.
        TIERED_FROM,
        /// No result of a task or group command depends on a batch size.
        UNBATCHED_FROM,
        /// Below this level every removal gets a new version, and absent keys are watched by the version of the last one.
        WATCH_BOUNDS_FROM,
        /// A script pays for the work that a command does, instead of its worst case.
        WORK_PRICED_FROM,
    }
    3 => {
        /// Below this level, the undo log copies a long string that a command beside a script changes. Scripts pay for what it has not saved.
        PARTS_KEPT_FROM,
        /// Automatic placement.
        PLACEMENT_FROM,
        /// The commands and options of Redis 8 and Valkey 9.1.
        REDIS_8_FROM,
        /// Below this level, a neighbour's removal and the removal of an expired field count as changes of a watched key.
        WATCH_EXACT_FROM,
    }
    4 => {
        /// No bit field may end past the size limit of a string.
        BITFIELD_BOUNDED_FROM,
        /// The log entries `Ceiling` and `Resume`, with which the memory limit counts real growth.
        CEILINGS_FROM,
        /// The options of `HEXPIRE`, `HGETEX` and `HSETEX` may follow their fields.
        FIELD_OPTIONS_FROM,
        /// Scripts in one shard have more steps and memory.
        HEAVY_SCRIPTS_FROM,
        /// Scripts have `os.clock`, cjson's marked arrays, and blocking commands that do not wait.
        LUA_8_8_FROM,
        /// `ONCE` in transactions.
        ONCE_FROM,
        /// One request has limits on what it adds, on its work and on its reply, and is rolled back beyond them.
        REQUEST_BOUNDS_FROM,
        /// Leases also pause in slots that are locked during an outage.
        LOCKED_LEASES_PAUSE_FROM,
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
        /// `CLIENT MAINT_NOTIFICATIONS`.
        ARRIVALS_FROM,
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
        /// `XGROUP` limits `ENTRIESREAD` to the number of entries that were ever added.
        ENTRIES_READ_CAPPED_FROM,
        /// The catalog records why each slot moves, and the moves of an edit may count evictable keys as room.
        PLANNED_MOVES_FROM,
        /// A JSON document that changes while its slot moves is patched.
        DOCUMENT_PATCHES_FROM,
        /// A user's rules may have `alldbs`, and may deny the categories of Redis 8.8 that Pontoon lacks.
        PASTED_RULES_FROM,
        /// The `FT.` commands, the category `@search`, and the frames about indexes. A flush of database 0 drops the indexes.
        SEARCH_FROM,
    }
    7 => {
        /// An offer may say that its node is critical, and a grant of zero binds every transaction.
        CRITICAL_NODES_FROM,
        /// A lone removal by range needs no working memory. In a script or transaction, it may build what remains instead.
        FREE_TRIMS_FROM,
        /// Search has `FT.HYBRID`, highlighting, and more query shapes, options, reducers, functions and scorers.
        SEARCH_EXTENSIONS_FROM,
        /// A new search index records its feature level, and all searches of its `HNSW` fields are approximate.
        APPROXIMATE_INDEXES_FROM,
        /// A ceiling says whether memory is scarce, which keeps a shard's blocked clients within its share.
        SCARCITY_FROM,
    }
    8 => {
        /// Memory limits count footprints instead of prices. A snapshot announces its footprint, and its receiver may ask for a smaller one.
        FOOTPRINTS_FROM,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gates from level 1 on, without their suffix.
    const FROZEN: [&str; Level::OLDEST.0 as usize] = [
        "CONFIG_ACCESS CONFIG_MEMORY CROSS_SHARD DATABASES ELAPSED_TIME GEO HYPERLOGLOG MESSAGES NEWER_PAYLOADS \
         SCRIPTS SLOT_CLOCKS STREAMS",
        "ALL_KEYS CONFIRMATIONS DETACHING DISK GLOB_BOUNDED QUOTED_WHOLE REGISTRY_LIMITS SCRIPT_HELP SCRIPT_LIMIT \
         SHARING SWAP TIERED UNBATCHED WATCH_BOUNDS WORK_PRICED",
        "PARTS_KEPT PLACEMENT REDIS_8 WATCH_EXACT",
        "BITFIELD_BOUNDED CEILINGS FIELD_OPTIONS HEAVY_SCRIPTS LOCKED_LEASES_PAUSE LUA_8_8 MEASURED_SLOTS \
         MODULE_TYPES ONCE REQUEST_BOUNDS",
        "ARGUMENTS_BOUNDED ARRIVALS GRANTS JSON_8_8 MOVE_ROOM STRICT_RIGHTS WORK_COUNTED",
        "DOCUMENT_PATCHES ENTRIES_READ_CAPPED LUA_COLLECTOR OFFERS PASTED_RULES PLANNED_MOVES SEARCH",
        "APPROXIMATE_INDEXES CRITICAL_NODES FREE_TRIMS SCARCITY SEARCH_EXTENSIONS",
        "FOOTPRINTS",
    ];

    #[test]
    fn released_levels_are_frozen() {
        for (level, frozen) in (1..).map(Level).zip(FROZEN) {
            let gates = ALL.iter().filter(|(_, from)| *from == level);
            let mut names: Vec<&str> = gates.map(|(name, _)| name.trim_end_matches("_FROM")).collect();
            names.sort_unstable();
            assert_eq!(names.join(" "), frozen, "level {level} is released: put new gates into `gates.rs`");
        }
        assert!(ALL.iter().all(|(_, from)| *from <= Level::OLDEST));
    }
}
