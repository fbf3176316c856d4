//! The `[memory]` table of `shards.toml`: the memory limit, the limit on data that may stay on disk, eviction, and the databases' quotas.

use serde::{Deserialize, Serialize};
use toml::Spanned;
use toml::de::DeValue;

use super::ShardsConfig;
use super::parse::{Keys, Reader, Section, shown};
use crate::topology::gates::TENANTS_FROM;
use crate::topology::history::DISK_FROM;
use crate::topology::{DATABASE_NUMBERS, DatabaseSet};

const MEMORY_KEYS: Keys = Keys {
    first: &["limit", "policy"],
    later: &[("disk", DISK_FROM), ("evict", TENANTS_FROM), ("quota", TENANTS_FROM)],
};

/// A smaller `limit` without a unit was probably meant as megabytes or gigabytes.
const UNITLESS_LIMIT_MIN: u64 = 100_000;

/// `[memory]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryConfig {
    /// The limit per node, unless the node has a lower one. Zero means no limit.
    pub limit_bytes: u64,
    /// The limit on a node's data, of which what exceeds `limit_bytes` stays on disk. Zero keeps all data in memory.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub disk_bytes: u64,
    /// What a node does at its limit.
    pub policy: EvictionPolicy,
    /// The databases that the policy applies to. `None` means all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evict: Option<DatabaseSet>,
    #[serde(default, skip_serializing_if = "Quotas::is_empty")]
    pub quotas: Quotas,
}

/// The most that one copy of each database may take, over all shards. Zero means no quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Quotas(pub [u64; DATABASE_NUMBERS as usize]);

impl Quotas {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn of(&self, number: u8) -> Option<u64> {
        self.0.get(usize::from(number)).copied().filter(|bytes| *bytes > 0)
    }

    /// Each database that has a quota, with that.
    pub fn iter(&self) -> impl Iterator<Item = (u8, u64)> {
        (0..DATABASE_NUMBERS).filter_map(|number| Some((number, self.of(number)?)))
    }
}

const fn is_zero(bytes: &u64) -> bool {
    *bytes == 0
}

impl MemoryConfig {
    pub const fn has_disk(&self) -> bool {
        self.disk_bytes > 0
    }

    /// Whether `disk`, if it is set, has a `limit` that does not exceed it.
    pub const fn fits_disk(&self) -> bool {
        !self.has_disk() || (self.limit_bytes > 0 && self.limit_bytes <= self.disk_bytes)
    }

    /// A database that has a quota although it may lose keys. Its users would expect eviction at the quota, and get errors.
    pub fn evicted_quota(&self) -> Option<u8> {
        self.quotas.iter().map(|(number, _)| number).find(|number| self.policy_of(*number).evicts())
    }

    pub fn is_consistent(&self) -> bool {
        self.fits_disk() && self.evicted_quota().is_none()
    }

    /// The databases that lose no key under any policy.
    pub fn spared(&self) -> DatabaseSet {
        self.evict.map_or(DatabaseSet::EMPTY, DatabaseSet::complement)
    }

    /// The policy that the clients of a database experience.
    pub fn policy_of(&self, number: u8) -> EvictionPolicy {
        if self.spared().has(number) { EvictionPolicy::Noeviction } else { self.policy }
    }

    /// Whether any key may be evicted, as in a pure cache.
    pub fn evicts_all_keys(&self) -> bool {
        self.policy.evicts() && !self.policy.is_volatile() && self.spared().is_empty()
    }

    /// Whether keys are evicted, and nothing says in which databases.
    pub const fn evicts_anywhere(&self) -> bool {
        self.policy.evicts() && self.evict.is_none()
    }
}

impl std::fmt::Display for MemoryConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "policy {}", self.policy.name())?;
        if let Some(databases) = self.evict {
            write!(f, ", evict [{databases}]")?;
        }
        if self.limit_bytes > 0 {
            write!(f, ", limit {} bytes per node", self.limit_bytes)?;
        }
        if self.has_disk() {
            write!(f, ", disk {} bytes per node", self.disk_bytes)?;
        }
        self.quotas.iter().try_for_each(|(number, bytes)| write!(f, ", quota {bytes} bytes for database {number}"))
    }
}

/// Which keys are evicted when memory is full: Redis's `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    /// No eviction: writes that add data are rejected.
    #[default]
    Noeviction,
    AllkeysLru,
    AllkeysLfu,
    AllkeysRandom,
    /// The least recently used of those with an expiry.
    VolatileLru,
    /// The least frequently used of those with an expiry.
    VolatileLfu,
    /// Random keys with an expiry.
    VolatileRandom,
    /// Those that expire first.
    VolatileTtl,
}

impl EvictionPolicy {
    pub const ALL: [Self; 8] = [
        Self::Noeviction,
        Self::AllkeysLru,
        Self::AllkeysLfu,
        Self::AllkeysRandom,
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
    ];

    /// The policy's name in Redis.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Noeviction => "noeviction",
            Self::AllkeysLru => "allkeys-lru",
            Self::AllkeysLfu => "allkeys-lfu",
            Self::AllkeysRandom => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    pub const fn evicts(self) -> bool {
        !matches!(self, Self::Noeviction)
    }

    /// Whether it evicts only keys with an expiry.
    pub const fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl)
    }

    pub const fn is_lfu(self) -> bool {
        matches!(self, Self::AllkeysLfu | Self::VolatileLfu)
    }

    pub const fn is_lru(self) -> bool {
        matches!(self, Self::AllkeysLru | Self::VolatileLru)
    }
}

impl std::str::FromStr for EvictionPolicy {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| {
            format!("a policy is one of {}, not `{}`", Self::ALL.map(Self::name).join(", "), shown(name))
        })
    }
}

/// A number of bytes with a unit: `k` is 1000, `kb` is 1024.
pub fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Like [`parse_bytes`], and with `t` and `tb`. Redis and older releases reject those, so `limit` lacks them.
pub(super) fn parse_disk_bytes(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let terabytes = |unit: &str, factor: u64| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor);
    parse_bytes(&text).or_else(|| terabytes("tb", 1 << 40)).or_else(|| terabytes("t", 1_000_000_000_000))
}

impl ShardsConfig {
    /// Why `limit` is taken for a slip, if it is. A node with such a limit would evict or refuse nearly everything.
    pub fn unitless_limit(&self) -> Option<String> {
        let bytes = self.memory.limit_bytes;
        (!self.limit_has_unit && (1..UNITLESS_LIMIT_MIN).contains(&bytes)).then(|| {
            format!(
                "`limit = {bytes}` in [memory] is a number of bytes: add a unit, as in \"{bytes}gb\" or \"{bytes}mb\", or \
                 write \"{bytes}b\" if you mean bytes"
            )
        })
    }
}

impl Reader<'_> {
    /// Also returns whether `limit` has a unit.
    pub(super) fn memory(&mut self, root: &Section<'_>) -> (MemoryConfig, bool) {
        let Some(section) = self.table(root, "memory", "[memory]", MEMORY_KEYS) else { return Default::default() };
        let limit_text = section.get("limit").and_then(|value| value.get_ref().as_str());
        let has_unit = limit_text.is_some_and(|text| text.ends_with(char::is_alphabetic));
        let limit_bytes = section.get("limit").map_or(Some(0), |value| self.memory_limit(value));
        let mut config = MemoryConfig {
            limit_bytes: limit_bytes.unwrap_or(0),
            disk_bytes: section.get("disk").and_then(|value| self.disk_limit(value, limit_bytes)).unwrap_or(0),
            policy: section.get("policy").and_then(|value| self.eviction_policy(value)).unwrap_or_default(),
            evict: section.get("evict").map(|value| self.evicted_databases(value)),
            quotas: Quotas::default(),
        };
        if let Some(value) = section.get("quota") {
            config.quotas = self.quotas(value, &config);
        }
        (config, has_unit)
    }

    /// An invalid list counts as empty, so that it causes no further errors.
    fn evicted_databases(&mut self, value: &Spanned<DeValue<'_>>) -> DatabaseSet {
        let databases = self.database_numbers(value, "evict");
        if databases.is_some_and(DatabaseSet::is_empty) {
            let rule =
                "`evict` names no database: list those of the caches, or write `policy = \"noeviction\"` instead";
            self.broken(value.span().start, rule);
        }
        databases.unwrap_or_default()
    }

    fn quotas(&mut self, value: &Spanned<DeValue<'_>>, config: &MemoryConfig) -> Quotas {
        let mut quotas = Quotas::default();
        let Some(table) = value.get_ref().as_table() else {
            self.wrong_type(value, "quota", "a table of sizes by database, such as `{ 1 = \"500mb\" }`");
            return quotas;
        };
        for (key, value) in table {
            let Some(number) = (0..DATABASE_NUMBERS).find(|number| number.to_string() == *key.get_ref()) else {
                let (word, last) = (shown(key.get_ref()), DATABASE_NUMBERS - 1);
                self.broken(key.span().start, format!("`quota` takes database numbers from 0 to {last}, not `{word}`"));
                continue;
            };
            if config.policy_of(number).evicts() {
                let rule = format!(
                    "database {number} may lose keys, but nothing is evicted to meet a quota: remove its quota, or list \
                     only the caches' databases in `evict`"
                );
                self.broken(key.span().start, rule);
            }
            quotas.0[usize::from(number)] = self.quota_bytes(value).unwrap_or(0);
        }
        quotas
    }

    fn quota_bytes(&mut self, value: &Spanned<DeValue<'_>>) -> Option<u64> {
        let text = value.get_ref().as_str();
        let bytes = match value.get_ref().is_integer() {
            true => Some(self.integer(value, "quota", 0..=i64::MAX as u64)?),
            false => text.and_then(parse_disk_bytes),
        };
        let least = if text.is_some_and(|text| text.ends_with(char::is_alphabetic)) { 1 } else { UNITLESS_LIMIT_MIN };
        let bytes = bytes.filter(|bytes| *bytes >= least);
        if bytes.is_none() {
            let rule =
                "a quota is a size above 0 with a unit, like \"500mb\" or \"2gb\"; to lift it, leave the database out";
            self.broken(value.span().start, rule);
        }
        bytes
    }

    /// `limit_bytes` is `None` if `limit` is invalid, which has been reported already.
    fn disk_limit(&mut self, value: &Spanned<DeValue<'_>>, limit_bytes: Option<u64>) -> Option<u64> {
        let bytes = match value.get_ref().is_integer() {
            true => Some(self.integer(value, "disk", 1..=i64::MAX as u64)?),
            false => value.get_ref().as_str().and_then(parse_disk_bytes),
        };
        let rule = match (bytes, limit_bytes) {
            (None, _) => "`disk` is a number of bytes, like 1000000, \"500gb\" or \"2tb\"",
            (_, Some(0)) => "`disk` needs a `limit` above 0, which says how much of the data stays in memory",
            (Some(disk), Some(limit)) if disk < limit => "`disk` limits all of a node's data: it is at least `limit`",
            _ => return bytes,
        };
        self.broken(value.span().start, rule);
        None
    }

    fn memory_limit(&mut self, value: &Spanned<DeValue<'_>>) -> Option<u64> {
        if value.get_ref().is_integer() {
            return self.integer(value, "limit", 0..=i64::MAX as u64);
        }
        let bytes = value.get_ref().as_str().and_then(parse_bytes);
        if bytes.is_none() {
            self.broken(value.span().start, "`limit` is a number of bytes, like 1000000, \"512mb\" or \"4gb\"");
        }
        bytes
    }

    fn eviction_policy(&mut self, value: &Spanned<DeValue<'_>>) -> Option<EvictionPolicy> {
        let word = self.word(value, "policy")?;
        word.text.parse().map_err(|rule: String| self.broken(word.start, rule)).ok()
    }
}
