//! The same few keys in several databases.

use rand::prelude::*;

use super::{Command, Generator, KEYS, Mix};

/// Commands of all types, between which the database changes.
pub const DATABASES: Mix = Mix {
    families: &[
        (20, Generator::string_command),
        (10, Generator::set_command),
        (10, Generator::list_command),
        (10, Generator::hash_command),
        (30, Generator::key_command),
        (20, Generator::database_command),
    ],
    keys: &KEYS,
    for_sort: false,
};

/// Commands over all keys, between writes.
pub const ALL_KEYS: Mix = Mix {
    families: &[
        (50, Generator::string_command),
        (10, Generator::list_command),
        (10, Generator::key_command),
        (3, Generator::database_command),
        (27, Generator::all_keys_command),
    ],
    keys: &KEYS,
    for_sort: false,
};

impl Generator {
    fn database_command(&mut self) -> Command {
        let (key, other) = (self.key(), self.key());
        let number = self.pick(&["0", "1", "2", "4", "15"]);
        let any = if self.one_in(8) { self.pick(&["16", "-1", "x", "", "99999999999"]) } else { number };
        match self.random.random_range(0..5) {
            // Behind another, so that it comes as it is: its errors are the connection's, not a shard's.
            0 => {
                self.queued = Some(vec![b"SELECT".to_vec(), number.into()]);
                self.words("KEYS", [b"*".to_vec()])
            }
            1 => self.words("COPY", [key, other, b"DB".to_vec(), any.into()]),
            2 => self.words("COPY", [key.clone(), key, b"REPLACE".to_vec(), b"db".to_vec(), any.into()]),
            // A spread database cannot be swapped. The arguments are queued, so that they are not spoiled into its number.
            3 => {
                let numbers = ["1", "4", "15", "1", "4", "15", "16", "-1", "x", "99999999999"];
                let [one, other] = [(); 2].map(|()| self.pick(&numbers).into());
                self.queued = Some(self.words("SWAPDB", [one, other]));
                self.words("EXISTS", [key])
            }
            _ => self.words("MOVE", [key, any.into()]),
        }
    }
}
