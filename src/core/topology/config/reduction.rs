//! Finds what an edit of `shards.toml` removes or weakens. The first part of a file is often a valid file that does just that.
//!
//! The texts are compared as TOML documents, so that a new table or key needs no rule here.

use toml::{Table, Value};

use super::{MemoryConfig, SCRIPT_STEPS_DEFAULT, ShardsConfig, ShardsFile};

impl ShardsFile {
    /// Describes the first thing that this file removes from `before`, or weakens.
    pub fn reduction_of(&self, before: &Self) -> Option<String> {
        let [Some(old), Some(new)] = [before, self].map(|file| file.text().trim_start_matches('\u{feff}').parse().ok())
        else {
            return Some("cannot be compared with the accepted file".to_owned());
        };
        reduced_table(&old, &new).or_else(|| self.weakening_of(before).map(|what| format!("weakens {what}")))
    }

    /// The settings whose words or units have an order.
    fn weakening_of(&self, before: &Self) -> Option<&'static str> {
        let (old, new) = (before.access(), self.access());
        if new.clients < old.clients || new.links < old.links {
            return Some("[access]");
        }
        if before.users().opened_by(self.users()).is_some() {
            return Some("the need for a password");
        }
        let steps = |file: &ShardsConfig| file.script_steps.map_or(SCRIPT_STEPS_DEFAULT, u64::from);
        match (before, self) {
            (Self::Cluster(old), Self::Cluster(new)) if keeps_less(old.memory, new.memory) => Some("[memory]"),
            (Self::Cluster(old), Self::Cluster(new)) if old.balance.auto && !new.balance.auto => Some("[balance]"),
            (Self::Cluster(old), Self::Cluster(new)) if steps(new) < steps(old) => Some("[scripts]"),
            _ => None,
        }
    }
}

/// Whether the new settings may refuse writes or evict keys where the old ones did not.
fn keeps_less(old: MemoryConfig, new: MemoryConfig) -> bool {
    let capacity = |memory: MemoryConfig| match (memory.disk_bytes, memory.limit_bytes) {
        (0, 0) => u64::MAX,
        (0, limit) => limit,
        (disk, _) => disk,
    };
    capacity(new) < capacity(old)
        || new.limit_bytes < old.limit_bytes
        || new.policy != old.policy && new.policy.evicts()
        || new.policy.evicts() && !new.spared().includes(old.spared())
        || new.quotas.iter().any(|(number, bytes)| old.quotas.of(number).is_none_or(|before| bytes < before))
}

/// Top-level keys such as `version` and `base` describe the edit itself, and do not count.
fn reduced_table(old: &Table, new: &Table) -> Option<String> {
    old.iter().find_map(|(kind, old)| match old {
        Value::Table(old) => reduced_key(&format!("[{kind}]"), old, new.get(kind).and_then(Value::as_table)),
        Value::Array(tables) => tables.iter().filter_map(Value::as_table).find_map(|old| {
            let name = old.get("name")?;
            let others = new.get(kind).and_then(Value::as_array).into_iter().flatten();
            let new = others.filter_map(Value::as_table).find(|new| new.get("name") == Some(name));
            reduced_key(&format!("{kind} `{}`", name.as_str()?), old, new)
        }),
        _ => None,
    })
}

fn reduced_key(place: &str, old: &Table, new: Option<&Table>) -> Option<String> {
    let Some(new) = new else { return Some(format!("removes {place}")) };
    // Such as a weight, whose default is 1.
    if let Some((key, _)) = new.iter().find(|(key, value)| value.as_integer() == Some(0) && !old.contains_key(*key)) {
        return Some(format!("lowers `{key}` of {place}"));
    }
    old.iter().find_map(|(key, old)| {
        let verb = match (old, new.get(key)) {
            (_, None) => "removes",
            (Value::Array(old), Some(Value::Array(new))) if old.iter().any(|item| !new.contains(item)) => "shortens",
            (Value::Integer(old), Some(Value::Integer(new))) if new < old => "lowers",
            (Value::Boolean(true), Some(Value::Boolean(false))) => "turns off",
            (Value::String(old), Some(Value::String(new))) if key == "rules" && drops_word(old, new) => "shortens",
            (Value::String(old), Some(Value::String(new))) if key == "rules" && adds_ban(old, new) => "narrows",
            _ => return None,
        };
        Some(format!("{verb} `{key}` of {place}"))
    })
}

fn drops_word(old: &str, new: &str) -> bool {
    old.split_whitespace().any(|word| new.split_whitespace().all(|other| other != word))
}

fn adds_ban(old: &str, new: &str) -> bool {
    let is_ban = |word: &&str| {
        word.starts_with(['-', '!']) || ["off", "reset", "no", "clear"].iter().any(|it| word.starts_with(it))
    };
    new.split_whitespace().filter(is_ban).any(|word| old.split_whitespace().all(|other| other != word))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "version = 1\n[memory]\nlimit = '64mb'\n[[node]]\nname = 'n1'\naddr = 'h:1'\nzone = 'z'\n\
        [[node]]\nname = 'n2'\naddr = 'h:2'\n[[shard]]\nname = 'a'\nnodes = ['n1', 'n2']\nweight = 10\n\
        [[shard]]\nname = 'b'\nnodes = ['n1']\nweight = 0\n[[user]]\nname = 'default'\nrules = 'on nopass +get'\n\
        connections = 50\n[access]\nclients = 'certificate'\n[scripts]\nsteps = 1000000";
    const SERVERS: &str = "version = 1\n[[shard]]\nname = 'a'\nkind = 'redis'\nservers = ['h:1']\npassword = 'p'\n\
        sentinels = ['h:2']\ntls = true";

    fn reduction(before: &str, after: &str) -> Option<String> {
        ShardsFile::parse(after, "f").unwrap().reduction_of(&ShardsFile::parse(before, "f").unwrap())
    }

    #[test]
    fn every_valid_prefix_of_a_file_is_a_reduction() {
        for text in [CLUSTER, SERVERS] {
            let prefixes = (0..text.len()).map(|end| &text[..end]);
            let valid: Vec<_> = prefixes.filter(|prefix| ShardsFile::parse(prefix, "f").is_ok()).collect();
            assert!(valid.len() > 5);
            for prefix in valid {
                assert!(reduction(text, prefix).is_some(), "{prefix}");
            }
        }
    }

    #[test]
    fn only_an_edit_that_removes_or_weakens_is_a_reduction() {
        for (old, new, expected) in [
            ("version = 1", "\u{feff}version = 2\r\nbase = 1", None),
            ("'64mb'", "'1gb'", None),
            ("weight = 0", "weight = 1", None),
            ("['n1']", "['n2', 'n1']", None),
            ("h:2", "other:2", None),
            ("+get", "+get +set", None),
            ("[access]", "[[shard]]\nname = 'c'\nnodes = ['n1']\n[access]", None),
            ("name = 'b'", "name = 'c'", Some("removes shard `b`")),
            ("zone = 'z'", "", Some("removes `zone` of node `n1`")),
            ("['n1', 'n2']", "['n1']", Some("shortens `nodes` of shard `a`")),
            ("weight = 10", "weight = 0", Some("lowers `weight` of shard `a`")),
            ("+get", "+set", Some("shortens `rules` of user `default`")),
            ("+get", "+get -@all", Some("narrows `rules` of user `default`")),
            ("zone = 'z'", "zone = 'z'\nweight = 0", Some("lowers `weight` of node `n1`")),
            ("[access]", "[balance]\nauto = false\n[access]", Some("weakens [balance]")),
            ("'certificate'", "'tls'", Some("weakens [access]")),
            ("'64mb'", "'1mb'", Some("weakens [memory]")),
            ("'64mb'", "'64mb'\npolicy = 'allkeys-lru'", Some("weakens [memory]")),
        ] {
            let edited = CLUSTER.replace(old, new).replace("weight = 0\n[[user]]", "weight = 1\n[[user]]");
            assert_eq!(reduction(CLUSTER, &edited).as_deref(), expected, "{old} -> {new}");
        }
    }
}
