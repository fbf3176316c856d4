//! Compares the `shards.toml` in a backup with that of the cluster being restored. A restore creates the cluster that the new file
//! describes, so the operator must learn what the old one had and the new one lacks.

use anyhow::bail;

use crate::protocol::prose::named;
use crate::topology::config::{MemoryConfig, Risk, unconfirmed_opening};
use crate::topology::{ShardsConfig, ShardsFile};

const OPEN: &str = "the new cluster is open: clients need no password";

fn parsed(old: Option<&str>) -> Option<ShardsConfig> {
    match ShardsFile::parse_known(old?, "") {
        Ok(ShardsFile::Cluster(old)) => Some(old),
        _ => None,
    }
}

/// Refuses a file that needs fewer credentials than the backed-up one, unless it confirms that, as an edit must.
pub fn check_guards(old: Option<&str>, new: &ShardsConfig, url: &str) -> anyhow::Result<()> {
    let Some(old) = parsed(old).filter(|_| !new.confirms(Risk::Open, new.version - 1)) else {
        return Ok(());
    };
    let redo = format!("copy the users and [access] from `pontoon backup {url} --print-config`");
    let line = Risk::Open.line(new.version);
    match unconfirmed_opening((&old.users, old.access), (&new.users, new.access), &redo, &line) {
        Some(reason) => bail!("shards.toml protects the data less than that of the backed-up cluster: {reason}"),
        None => Ok(()),
    }
}

/// Refuses settings under which databases would lose keys that the old cluster protected, or that belong to a user.
pub fn check_eviction(old: Option<&str>, new: &ShardsConfig, memory: MemoryConfig) -> anyhow::Result<()> {
    let listed = parsed(old).and_then(|old| old.memory.evict);
    if memory.evicts_anywhere() && (listed.is_some() || new.users.confined().is_some()) {
        let example = listed.map_or_else(|| "0".to_owned(), |databases| databases.to_string());
        bail!(
            "the policy {} would remove keys from all databases: list those of the caches in [memory], as in `evict = [{example}]`",
            memory.policy.name()
        );
    }
    Ok(())
}

/// One warning for each setting that is not restored. `old` is the text of the backed-up file.
pub fn not_restored(old: Option<&str>, new: &ShardsConfig) -> Vec<String> {
    let Some(old) = parsed(old) else {
        let open = if new.users.is_open() { format!(", and {OPEN}") } else { String::new() };
        return vec![format!(
            "the backup has no shards.toml that this release can read, so the old cluster's users are unknown{open}"
        )];
    };
    let missing = named(old.users.iter().map(|user| &user.name).filter(|name| new.users.get(name).is_none()));
    let changed = old.users.iter().filter(|user| new.users.get(&user.name).is_some_and(|new| new != *user));
    let tables = [
        ("[access]", old.access != new.access),
        ("[memory]", old.memory != new.memory),
        ("[scripts]", old.script_steps != new.script_steps),
    ];
    let warnings = [
        (!old.users.is_open() && new.users.is_open()).then(|| format!("the old cluster required a login, but {OPEN}")),
        missing.map(|names| format!("users that are not restored, because the new file lacks them: {names}")),
        named(changed.map(|user| &user.name)).map(|names| format!("users with other passwords or rules now: {names}")),
        named(tables.iter().filter(|(_, differs)| *differs).map(|(table, _)| table))
            .map(|tables| format!("settings that differ from the old cluster's: {tables}")),
    ];
    warnings.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_the_new_file_lacks_is_named() {
        let file = |rest: &str| {
            format!("version = 1\n[[node]]\nname = 'n'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n']\n{rest}")
        };
        let user = |name: &str, rules: &str| format!("[[user]]\nname = '{name}'\nrules = '{rules}'\n");
        let closed = user("default", "off") + &user("app", "on nopass +@all");
        let warnings = |old: Option<&str>, new: &str| {
            not_restored(old.map(file).as_deref(), &ShardsConfig::parse(&file(new), "f").unwrap()).join("; ")
        };
        assert_eq!(warnings(Some(""), ""), "");
        assert_eq!(warnings(Some(&closed), &closed), "");
        assert_eq!(warnings(Some(""), &closed), "");
        let opened = warnings(Some(&closed), "");
        assert!(opened.contains(OPEN) && opened.ends_with("lacks them: default, app"), "{opened}");
        assert_eq!(
            warnings(Some(&closed), &closed.replace("@all", "get")),
            "users with other passwords or rules now: app"
        );
        assert!(warnings(Some("[access]\nlinks = 'secret'"), "").ends_with(": [access]"));
        assert!(warnings(None, "").ends_with(OPEN) && warnings(None, &closed).ends_with("users are unknown"));
    }
}
