//! The `[databases]` table of `shards.toml`: which databases are spread over all shards.

use toml::Spanned;
use toml::de::DeValue;

use super::parse::{Keys, Reader, Section};
use crate::topology::{DATABASE_NUMBERS, DatabaseSet, Spread};

const DATABASES_KEYS: Keys = Keys::of_first_release(&["spread"]);

impl Reader<'_> {
    pub(super) fn spread(&mut self, root: &Section<'_>) -> Option<Spread> {
        let value = self.table(root, "databases", "[databases]", DATABASES_KEYS)?.get("spread")?;
        self.database_numbers(value, "spread").map(|numbers| Spread(numbers.0))
    }

    pub(super) fn database_numbers(&mut self, value: &Spanned<DeValue<'_>>, key: &str) -> Option<DatabaseSet> {
        let Some(items) = value.get_ref().as_array() else {
            self.wrong_type(value, key, "an array of numbers, such as `[0, 1]`");
            return None;
        };
        let mut numbers = DatabaseSet::EMPTY;
        for item in items {
            let number = self.integer(item, key, 0..=u64::from(DATABASE_NUMBERS - 1))? as u8;
            if numbers.has(number) {
                self.broken(item.span().start, format!("`{key}` names database {number} twice"));
            }
            numbers = numbers.with(number);
        }
        Some(numbers)
    }
}
