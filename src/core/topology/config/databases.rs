//! The `[databases]` table of `shards.toml`: which databases are spread over all shards.

use super::parse::{Keys, Reader, Section};
use crate::topology::{DATABASE_NUMBERS, Spread};

const DATABASES_KEYS: Keys = Keys::of_first_release(&["spread"]);

impl Reader<'_> {
    pub(super) fn spread(&mut self, root: &Section<'_>) -> Option<Spread> {
        let value = self.table(root, "databases", "[databases]", DATABASES_KEYS)?.get("spread")?;
        let Some(items) = value.get_ref().as_array() else {
            self.wrong_type(value, "spread", "an array of numbers, such as `[0, 1]`");
            return None;
        };
        let mut spread = Spread(0);
        for item in items {
            let number = self.integer(item, "spread", 0..=u64::from(DATABASE_NUMBERS - 1))?;
            if spread.0 >> number & 1 == 1 {
                self.broken(item.span().start, format!("`spread` names database {number} twice"));
            }
            spread.0 |= 1 << number;
        }
        Some(spread)
    }
}
