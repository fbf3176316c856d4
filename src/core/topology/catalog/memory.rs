//! The cluster's memory limit and eviction policy, as the catalog keeps them.
//!
//! Both `[memory]` in the file and `CONFIG SET` can change them, and the later change of each setting wins. Editing another key of the file
//! does not undo a `CONFIG SET`. Only the file can set `evict`, `quota` and `disk`, and nothing can remove `disk`.

use serde::{Deserialize, Serialize};

use crate::planted::{self, Bug};
use crate::topology::config::MemoryConfig;
use crate::topology::gates::MEMORY_KEYS_FROM;
use crate::topology::{Catalog, CatalogOutcome, Database, Revision, SLOT_COUNT, ShardId, ShardsConfig};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryRecord {
    /// The settings in effect.
    pub config: MemoryConfig,
    /// The settings in the accepted file.
    pub filed: MemoryConfig,
    /// The revision of the last change; zero: there was none.
    pub changed: Revision,
}

/// A change requested by `CONFIG SET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryChange {
    pub config: MemoryConfig,
    /// The revision of the last change that the sender knew. This compare-and-set keeps a delayed duplicate from undoing later changes.
    pub base: Revision,
}

impl MemoryRecord {
    pub const fn of_file(filed: MemoryConfig, changed: Revision) -> Self {
        Self { config: filed, filed, changed }
    }

    /// The settings in effect once the file has these. A key that the file leaves as it was keeps its value from `CONFIG SET`.
    pub fn after_edit(&self, filed: MemoryConfig) -> MemoryConfig {
        let with_policy = MemoryConfig { policy: self.config.policy, ..filed };
        let keeps_policy = filed.policy == self.filed.policy && with_policy.is_consistent();
        let edited = if keeps_policy && !planted::is(Bug::EditResetsPolicy) { with_policy } else { filed };
        let with_limit = MemoryConfig { limit_bytes: self.config.limit_bytes, ..edited };
        let keeps_limit = filed.limit_bytes == self.filed.limit_bytes && with_limit.is_consistent();
        if keeps_limit { with_limit } else { edited }
    }

    /// Whether the settings were never configured, in which case they are not serialized.
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

impl Catalog {
    /// The most that a shard may hold of a database, if that has a quota. A spread database's quota is divided by slots.
    pub fn allowance(&self, shard: ShardId, database: Database) -> Option<u64> {
        let quota_bytes = self.memory.config.quotas.of(database.number()).filter(|_| self.spread.shows(database))?;
        if database.is_whole() {
            return Some(quota_bytes);
        }
        let (owned, target) = (self.slot_count(shard), self.target_count(shard));
        // The keys of a few slots can be far from their share, so a shard that begins or ends with few gets that of an average one.
        let mean = if owned == target { 0 } else { (SLOT_COUNT / self.data_shards().len()) as u32 };
        let slots = owned.max(target).max(mean).max(1);
        Some((u128::from(quota_bytes) * u128::from(slots)).div_ceil(SLOT_COUNT as u128) as u64)
    }

    /// Why a file is refused for what it does to the memory settings.
    pub(super) fn memory_refusal(&self, wanted: &ShardsConfig) -> Option<String> {
        self.removed_disk(wanted.memory)
            .or_else(|| self.new_unitless_limit(wanted))
            .or_else(|| self.missing_evict(wanted))
    }

    /// Why a file is refused, if it removes `disk`. Shards that keep data on disk cannot go back.
    fn removed_disk(&self, filed: MemoryConfig) -> Option<String> {
        (self.memory.config.has_disk() && !filed.has_disk()).then(|| {
            "`disk` in [memory] can be changed but not removed: to keep all data in memory again, run `pontoon export` \
             and `pontoon import` into a new cluster"
                .to_owned()
        })
    }

    /// Why a file is refused, if it changes `limit` to a number that seems to lack its unit.
    fn new_unitless_limit(&self, wanted: &ShardsConfig) -> Option<String> {
        let is_new = self.level >= MEMORY_KEYS_FROM && wanted.memory.limit_bytes != self.memory.filed.limit_bytes;
        wanted.unitless_limit().filter(|_| is_new)
    }

    /// Why a file is refused, if a policy from `CONFIG SET` would evict from the databases of its users. The parser checks its own policy.
    fn missing_evict(&self, wanted: &ShardsConfig) -> Option<String> {
        let config = self.memory.after_edit(wanted.memory);
        let user = wanted.users.confined().filter(|_| config.evicts_anywhere())?;
        Some(format!(
            "user `{user}` has databases of its own, but the policy {} from CONFIG SET would remove keys from all of them: list \
             the databases of the caches in [memory], as in `evict = [0]`",
            config.policy.name()
        ))
    }

    /// A user whose own databases would lose keys under these settings, only because nothing says which databases are caches.
    pub fn user_exposed_by(&self, config: MemoryConfig) -> Option<String> {
        config.evicts_anywhere().then(|| self.users()?.confined().map(str::to_owned))?
    }

    /// Takes `[memory]` of a file that is being accepted.
    pub(super) fn accept_memory(&mut self, filed: MemoryConfig) {
        if filed != self.memory.filed {
            let config = if self.level >= MEMORY_KEYS_FROM { self.memory.after_edit(filed) } else { filed };
            self.memory = MemoryRecord { config, filed, changed: self.revision };
        }
    }

    pub(super) fn apply_memory(&mut self, change: MemoryChange) -> CatalogOutcome {
        let version = self.version;
        if change.config == self.memory.config {
            return CatalogOutcome::Same { version };
        }
        if change.base != self.memory.changed {
            return CatalogOutcome::Stale { version };
        }
        let MemoryConfig { limit_bytes, policy, .. } = change.config;
        if change.config != (MemoryConfig { limit_bytes, policy, ..self.memory.config })
            || !change.config.is_consistent()
            || self.user_exposed_by(change.config).is_some()
        {
            let reason =
                "only shards.toml can change `disk`, `evict` and `quota`; `limit` must stay between 1 and `disk`, \
                          and only `evict` may let a database with a quota or a user of its own lose keys"
                    .to_owned();
            return CatalogOutcome::Refused { version, reason };
        }
        self.revision = self.revision.next();
        (self.memory.config, self.memory.changed) = (change.config, self.revision);
        CatalogOutcome::Accepted { version }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{CatalogCommand, ClusterId, EvictionPolicy, Level, ShardsConfig};

    fn file(version: u64, memory: &str) -> Result<ShardsConfig, String> {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        ShardsConfig::parse(&format!("version = {version}\n{memory}\n{nodes}"), "f").map_err(|error| error.to_string())
    }

    #[test]
    fn the_later_change_counts_and_a_late_copy_does_not() {
        let mut catalog = Catalog::found(ClusterId(1), 0, &file(1, "").unwrap(), &Default::default());
        assert!(!String::from_utf8(catalog.encode()).unwrap().contains("memory"));
        let filed = file(3, "[memory]\nlimit = '2kb'\npolicy = 'volatile-ttl'").unwrap();
        assert_eq!(catalog.after(&filed), None, "not at level 0");
        catalog.level = Level(1);

        let set = |limit_bytes, base| {
            let config = MemoryConfig { limit_bytes, policy: EvictionPolicy::AllkeysLru, ..MemoryConfig::default() };
            CatalogCommand::SetMemory { change: MemoryChange { config, base } }
        };
        let first = set(100, catalog.memory.changed);
        catalog.apply(&first);
        catalog.apply(&set(200, catalog.memory.changed));
        catalog.apply(&first);
        let catalog = catalog.after(&file(2, "").unwrap()).unwrap();
        assert_eq!(catalog.memory.config.to_string(), "policy allkeys-lru, limit 200 bytes per node");
        let catalog = catalog.after(&filed).unwrap();
        assert_eq!(catalog.memory.config.to_string(), "policy volatile-ttl, limit 2048 bytes per node");
        assert_eq!(catalog.conflict(&file(3, "").unwrap()).unwrap(), "[memory] differs");
    }

    fn propose(catalog: &mut Catalog, version: u64, memory: &str) -> CatalogOutcome {
        let (text, level) = (file(version, memory).unwrap().text.to_string(), catalog.level);
        catalog.apply(&CatalogCommand::ProposeConfig {
            text,
            origin: "f".into(),
            level,
            first_members: Default::default(),
            drained_at: None,
        })
    }

    #[test]
    fn disk_needs_its_feature_level_and_can_be_changed_but_not_removed() {
        let refusal = |outcome| match outcome {
            CatalogOutcome::Refused { reason, .. } => reason,
            other => panic!("{other:?}"),
        };
        let mut catalog = Catalog::found(ClusterId(1), 0, &file(1, "[memory]").unwrap(), &Default::default());
        let with_disk = "[memory]\nlimit = '1kb'\ndisk = '2tb'";
        assert!(refusal(propose(&mut catalog, 2, with_disk)).contains("`pontoon upgrade --finish`"));
        catalog.level = Level(2);
        assert_eq!(propose(&mut catalog, 2, with_disk), CatalogOutcome::Accepted { version: 2 });
        assert_eq!(catalog.memory.config.disk_bytes, 2 << 40);
        propose(&mut catalog, 3, "[memory]\nlimit = '1kb'\ndisk = 1024");
        let shown = "policy noeviction, limit 1024 bytes per node, disk 1024 bytes per node";
        assert_eq!(catalog.memory.config.to_string(), shown);
        for without in ["", "[memory]\nlimit = '1kb'"] {
            assert!(refusal(propose(&mut catalog, 4, without)).contains("`pontoon export`"));
        }
    }

    #[test]
    fn a_cluster_can_start_with_disk_and_clients_cannot_undo_it() {
        let filed = file(1, "[memory]\nlimit = 100\ndisk = 1000").unwrap();
        let catalog = Catalog::found(ClusterId(1), 0, &filed, &Default::default());
        assert_eq!((catalog.level, catalog.memory.config.disk_bytes), (Level(2), 1000));
        for (limit_bytes, disk_bytes, is_accepted) in
            [(200, 1000, true), (0, 1000, false), (1001, 1000, false), (200, 0, false), (100, 2000, false)]
        {
            let config = MemoryConfig { limit_bytes, disk_bytes, ..filed.memory };
            let change = MemoryChange { config, base: catalog.memory.changed };
            let outcome = catalog.foresee(&CatalogCommand::SetMemory { change });
            assert_eq!(matches!(outcome, CatalogOutcome::Accepted { .. }), is_accepted, "{config}");
        }
    }

    #[test]
    fn evict_and_quota_need_their_feature_level_and_clients_cannot_undo_them() {
        let mut catalog = Catalog::found(ClusterId(1), 0, &file(1, "").unwrap(), &Default::default());
        let (shared, set) = ("[memory]\nevict = [0]\nquota = { 1 = '1kb' }", |catalog: &mut Catalog, config| {
            let change = MemoryChange { config, base: catalog.memory.changed };
            matches!(catalog.apply(&CatalogCommand::SetMemory { change }), CatalogOutcome::Accepted { .. })
        });
        catalog.level = Level::OLDEST;
        assert!(matches!(propose(&mut catalog, 2, shared), CatalogOutcome::Refused { .. }));
        catalog.level = Level::NEWEST;
        assert_eq!(propose(&mut catalog, 2, shared), CatalogOutcome::Accepted { version: 2 });
        let cache = MemoryConfig { policy: EvictionPolicy::AllkeysLru, ..catalog.memory.config };
        assert!(!set(&mut catalog, MemoryConfig { evict: None, quotas: Default::default(), ..cache }));
        assert!(set(&mut catalog, cache));
        assert_eq!(cache.to_string(), "policy allkeys-lru, evict [0], quota 1024 bytes for database 1");
        assert_eq!([0, 1].map(|number| cache.policy_of(number).evicts()), [true, false]);
        assert!(!cache.evicts_all_keys());

        propose(&mut catalog, 3, "[memory]\nquota = { 1 = '1kb' }");
        assert_eq!(catalog.memory.config.policy, EvictionPolicy::Noeviction, "the queue would lose keys otherwise");
        let evicting = MemoryConfig { policy: EvictionPolicy::AllkeysLru, ..catalog.memory.config };
        assert!(!set(&mut catalog, evicting));
    }

    #[test]
    fn config_set_cannot_make_a_policy_evict_from_a_users_own_database() {
        let users = "[[user]]\nname = 'default'\nrules = 'off'\n[[user]]\nname = 'jobs'\nrules = 'off db=1'";
        let start = || Catalog {
            level: Level::NEWEST,
            ..Catalog::found(ClusterId(1), 0, &file(1, "").unwrap(), &Default::default())
        };
        let is_accepted = |outcome| matches!(outcome, CatalogOutcome::Accepted { .. });
        let set_policy = |catalog: &mut Catalog| {
            let config = MemoryConfig { policy: EvictionPolicy::AllkeysLru, ..catalog.memory.config };
            let change = MemoryChange { config, base: catalog.memory.changed };
            is_accepted(catalog.apply(&CatalogCommand::SetMemory { change }))
        };
        let mut catalog = start();
        assert!(is_accepted(propose(&mut catalog, 2, users)) && !set_policy(&mut catalog));

        let mut catalog = start();
        assert!(set_policy(&mut catalog) && !is_accepted(propose(&mut catalog, 2, users)));
        assert!(is_accepted(propose(&mut catalog, 2, &format!("[memory]\nevict = [0]\n{users}"))));
        assert!(catalog.memory.config.policy.evicts() && !is_accepted(propose(&mut catalog, 3, users)));
    }

    #[test]
    fn a_spread_quota_is_divided_by_slots_and_a_moving_shard_gets_at_least_the_mean() {
        let shards = |weight: u32| {
            let quotas = "[memory]\nquota = { 0 = '16mb', 1 = '1mb' }";
            format!("{quotas}\n[[shard]]\nname = 'b'\nnodes = ['n1']\nweight = {weight}")
        };
        let allowances = |catalog: &Catalog, number| {
            let database = catalog.spread.selection(number).database;
            Vec::from_iter(catalog.data_shards().iter().map(|shard| catalog.allowance(shard.id, database)))
        };
        let mut catalog = Catalog::found(ClusterId(1), 0, &file(1, &shards(3)).unwrap(), &Default::default());
        assert_eq!(allowances(&catalog, 0), [Some(12 << 20), Some(4 << 20)]);
        assert_eq!([1, 2].map(|number| allowances(&catalog, number)), [[Some(1 << 20); 2], [None; 2]]);
        assert_eq!(propose(&mut catalog, 2, &shards(7)), CatalogOutcome::Accepted { version: 2 });
        let gaining = u64::from(catalog.target_count(catalog.data_shards()[0].id));
        assert!(gaining > 14_000);
        assert_eq!(allowances(&catalog, 0), [Some(gaining << 10), Some(8 << 20)]);
    }

    #[test]
    fn what_is_wrong_in_the_file_is_named_with_its_place() {
        assert_eq!(file(1, "[memory]\nlimit = 1_000").unwrap().memory.limit_bytes, 1000);
        for (text, expected) in [
            ("[memory]\npolicy = 'lru'", "f:3:10: a policy is one of noeviction, allkeys-lru, "),
            ("[memory]\nlimit = '4 apples'", "f:3:9: `limit` is a number of bytes"),
            ("[memory]\nlimit = 1.5", "f:3:9: `limit` is a number of bytes"),
            ("[memory]\nlimit = -1", "f:3:9: `limit` is an integer from 0"),
            ("[memory]\nlimit = '1tb'", "f:3:9: `limit` is a number of bytes"),
            ("[memory]\ndisk = '1gb'", "f:3:8: `disk` needs a `limit`"),
            ("[memory]\ndisk = '1gb'\nlimit = 0", "f:3:8: `disk` needs a `limit`"),
            ("[memory]\ndisk = '1gb'\nlimit = 'x'", "f:4:9: `limit` is a number of bytes"),
            ("[memory]\ndisk = '1gb'\nlimit = '2gb'", "f:3:8: `disk` limits all of a node's data"),
            ("[memory]\ndisk = '0'\nlimit = '2gb'", "f:3:8: `disk` limits all of a node's data"),
            ("[memory]\ndisk = 'ssd'\nlimit = 1", "f:3:8: `disk` is a number of bytes"),
            ("[memory]\nmaxmemory-policy = 'allkeys-lru'", "f:3:1: "),
            ("memory = '4gb'", "f:2:10: "),
            ("[memory]\nevict = 0", "f:3:9: `evict` is an array of numbers"),
            ("[memory]\nevict = []", "f:3:9: `evict` names no database"),
            ("[memory]\nevict = [0, 16]", "f:3:13: `evict` is an integer from 0 to 15"),
            ("[memory]\nevict = [1, 1]", "f:3:13: `evict` names database 1 twice"),
            ("[memory]\nquota = '1gb'", "f:3:9: `quota` is a table of sizes by database"),
            ("[memory]\nquota = { jobs = '1gb' }", "f:3:11: `quota` takes database numbers from 0 to 15, not `jobs`"),
            ("[memory]\nquota = { 1 = 500 }", "f:3:15: a quota is a size above 0 with a unit"),
            ("[memory]\nquota = { 1 = '0mb' }", "f:3:15: a quota is a size above 0 with a unit"),
            ("[memory]\nquota.1 = '1gb'\npolicy = 'allkeys-lru'", "f:3:7: database 1 may lose keys"),
            (
                "[memory]\npolicy = 'volatile-lru'\n[[user]]\nname = 'default'\nrules = 'on db=1'",
                "f:6:9: this user has databases of its own",
            ),
        ] {
            let error = file(1, text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn an_edit_changes_only_its_own_keys_and_a_new_small_limit_needs_a_unit() {
        let cache = |limit: &str, policy: &str| format!("[memory]\nlimit = {limit}\npolicy = 'allkeys-{policy}'");
        let first = file(1, &cache("4", "lru")).unwrap();
        let mut catalog = Catalog::found(ClusterId(1), 0, &first, &Default::default());
        catalog.level = MEMORY_KEYS_FROM;
        let config = MemoryConfig { policy: EvictionPolicy::Noeviction, ..first.memory };
        catalog.apply(&CatalogCommand::SetMemory { change: MemoryChange { config, base: catalog.memory.changed } });
        assert_eq!(propose(&mut catalog, 2, &cache("4", "lru")), CatalogOutcome::Accepted { version: 2 });
        for slip in ["8", "'8192'"] {
            let outcome = propose(&mut catalog, 3, &cache(slip, "lru"));
            assert!(matches!(outcome, CatalogOutcome::Refused { reason, .. } if reason.contains("add a unit")));
        }
        propose(&mut catalog, 3, &cache("'8b'", "lru"));
        assert_eq!(catalog.memory.config.to_string(), "policy noeviction, limit 8 bytes per node");
        propose(&mut catalog, 4, &cache("'8b'", "lfu"));
        assert_eq!(catalog.memory.config.policy, EvictionPolicy::AllkeysLfu);
    }
}
