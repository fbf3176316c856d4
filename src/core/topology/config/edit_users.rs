//! Format-preserving edits of the `[[user]]` tables in a `shards.toml` of either kind, as in [`edit`](super::edit).

use toml_edit::{ArrayOfTables, Item, Table, Value};

use super::edit::{Document, EditError, rewritten, set};
use super::{Risk, ShardsFile, UserConfig};

/// Replaces the file's users and sets its version. `base` is as for [`edited`](super::edit::edited).
pub fn with_users(file: &ShardsFile, users: &[UserConfig], version: u64, base: u64) -> Result<String, EditError> {
    rewritten(file.text(), version, base, |document| {
        for gone in file.users().iter().filter(|known| users.iter().all(|user| user.name != known.name)) {
            document.remove("user", &gone.name)?;
        }
        if users.iter().all(|user| !user.rules.admits(None)) {
            document.0.remove(Risk::Open.key());
        }
        users.iter().try_for_each(|user| document.put_user(user, file.users().get(&user.name)))
    })
}

impl Document {
    fn put_user(&mut self, user: &UserConfig, known: Option<&UserConfig>) -> Result<(), EditError> {
        if known == Some(user) {
            return Ok(());
        }
        if known.is_none() {
            let mut table = Table::new();
            set(&mut table, "name", user.name.as_str().into());
            self.0.entry("user").or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
            self.tables("user")?.push(table);
        }
        let table = self.table("user", &user.name)?;
        if known.is_none_or(|known| known.rules != user.rules) {
            set(table, "rules", user.rules.reveal_briefly().into());
        }
        let number = |limit: u64| Value::from(i64::try_from(limit).unwrap_or(i64::MAX));
        for (key, value) in [
            ("connections", user.connections.map(number)),
            ("requests_per_second", user.requests_per_second.map(number)),
            ("unchecked_scripts", user.unchecked_scripts.then(|| true.into())),
        ] {
            match value {
                Some(value) => set(table, key, value),
                None => drop(table.remove(key)),
            }
        }
        Ok(())
    }
}
