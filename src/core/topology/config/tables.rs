//! A `shards.toml` as plain TOML tables, for comparisons that must cover every table and key, including future ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use toml::{Table, Value};

use super::ShardsConfig;

/// A file's tables by the names that messages give them, such as `[memory]`, or "node `n1`" for one of several.
pub(super) fn tables_of(file: &ShardsConfig) -> BTreeMap<String, Table> {
    let root: Table = file.text.trim_start_matches('\u{feff}').parse().unwrap_or_default();
    let mut tables = BTreeMap::new();
    for (kind, value) in root {
        match value {
            Value::Table(table) => drop(tables.insert(format!("[{kind}]"), table)),
            Value::Array(items) => tables.extend(items.iter().filter_map(|item| {
                Some((format!("{kind} `{}`", item.get("name")?.as_str()?), item.as_table()?.clone()))
            })),
            // Keys such as `version` describe the edit, and not the cluster.
            _ => {}
        }
    }
    tables
}

/// Whether a table only holds settings, so that an absent one is the same as an empty one.
pub(super) fn is_settings(place: &str) -> bool {
    place.starts_with('[')
}

/// A key that an edit sets, changes or removes. The values are TOML, and `None` stands for the default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangedSetting {
    /// With its brackets.
    pub table: String,
    pub key: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

impl ShardsConfig {
    /// The differences from `before` in all tables but those of nodes, shards and users.
    pub fn changed_settings(&self, before: &Self) -> Vec<ChangedSetting> {
        let files = [before, self].map(tables_of);
        let settings = files.iter().flatten().filter(|(place, _)| is_settings(place));
        let keys: BTreeSet<_> = settings.flat_map(|(place, table)| table.keys().map(move |key| (place, key))).collect();
        let changed = keys.into_iter().filter_map(|(table, key)| {
            let [before, after] = files.each_ref().map(|file| Some(file.get(table)?.get(key)?.to_string()));
            (before != after).then(|| ChangedSetting { table: table.clone(), key: key.clone(), before, after })
        });
        changed.collect()
    }
}

impl std::fmt::Display for ChangedSetting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [before, after] = [&self.before, &self.after].map(|value| value.as_deref().unwrap_or("the default"));
        write!(f, "{} {}: {before} -> {after}", self.table, self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_of_settings_is_compared() {
        let file = |tables: &str| {
            let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
            ShardsConfig::parse(&format!("version = 1\n{nodes}{tables}"), "f").unwrap()
        };
        let before = file("[scripts]\nsteps = 1000000\n[balance]\nauto = true\nweigh = 'writes'");
        let after = file("[databases]\nspread = [0,3]\n[balance]\nauto = false\nweigh = \"writes\"");
        assert_eq!(
            Vec::from_iter(after.changed_settings(&before).iter().map(ToString::to_string)),
            [
                "[balance] auto: true -> false",
                "[databases] spread: the default -> [0, 3]",
                "[scripts] steps: 1000000 -> the default"
            ]
        );
    }
}
