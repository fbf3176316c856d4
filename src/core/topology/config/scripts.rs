//! The `[scripts]` table of `shards.toml`: the step limit.

use super::parse::{Keys, Reader, Section};

/// The default across shards, and everywhere below feature level 4.
pub const SCRIPT_STEPS_DEFAULT: u64 = 15_000_000;
/// The highest limit that causes no election. A follower starts one after 600 ms without a heartbeat. When a script starts, the last
/// heartbeat may be 50 ms old, and other scripts may have run for 80 ms. After the script, the next heartbeat may wait 25 ms for a tick. That
/// leaves 445 ms, and a step takes 20 ns at worst.
pub const SCRIPT_STEPS_MAX: u64 = 22_000_000;
/// The default in one shard, where a long script runs on a fork. At 20 ns each, these steps and the loading of the code take under 3 s.
pub const SCRIPT_STEPS_ON_FORK: u64 = 120_000_000;
const SCRIPT_STEPS_MIN: u64 = 100_000;

const SCRIPTS_KEYS: Keys = Keys::of_first_release(&["steps"]);

impl Reader<'_> {
    /// The step limit, if the file sets one.
    pub(super) fn script_steps(&mut self, root: &Section<'_>) -> Option<u32> {
        let value = self.table(root, "scripts", "[scripts]", SCRIPTS_KEYS)?.get("steps")?;
        let steps = self.integer(value, "steps", 0..=i64::MAX.unsigned_abs())?;
        if !(SCRIPT_STEPS_MIN..=SCRIPT_STEPS_MAX).contains(&steps) {
            let range = format!("`steps` is an integer from {SCRIPT_STEPS_MIN} to {SCRIPT_STEPS_MAX}");
            let reason = if steps > SCRIPT_STEPS_MAX { ": a longer script could cause an election" } else { "" };
            self.broken(value.span().start, range + reason);
        }
        u32::try_from(steps).ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::topology::{Catalog, ClusterId, Level, ShardsConfig};

    fn file(version: u64, scripts: &str) -> Result<ShardsConfig, String> {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        ShardsConfig::parse(&format!("version = {version}\n{scripts}\n{nodes}"), "f").map_err(|error| error.to_string())
    }

    #[test]
    fn the_step_limit_is_bounded_and_needs_level_2() {
        let error = file(1, "[scripts]\nsteps = 22_000_001").unwrap_err();
        assert!(error.starts_with("f:3:9: `steps` is an integer from 100000 to 22000000: a longer script"), "{error}");
        assert!(file(1, "[scripts]\nsteps = 0").is_err());

        let mut catalog = Catalog::found(ClusterId(1), 0, &file(1, "").unwrap(), &Default::default());
        assert!(!String::from_utf8(catalog.encode()).unwrap().contains("script"));
        let raised = file(2, "[scripts]\nsteps = 22_000_000").unwrap();
        catalog.level = Level(1);
        assert_eq!(catalog.after(&raised), None);
        catalog.level = Level(2);
        let catalog = catalog.after(&raised).unwrap();
        assert_eq!(catalog.script_steps, Some(22_000_000));
        assert_eq!(catalog.conflict(&file(2, "").unwrap()).unwrap(), "[scripts] differs");
        assert_eq!(catalog.after(&file(3, "").unwrap()).unwrap().script_steps, None);
    }

    #[test]
    fn a_limit_that_equals_the_default_across_shards_still_counts() {
        let catalog = |scripts| Catalog::found(ClusterId(1), 0, &file(1, scripts).unwrap(), &Default::default());
        let explicit = catalog("[scripts]\nsteps = 15_000_000");
        assert_eq!((explicit.script_steps, explicit.script_limit()), (None, Some(15_000_000)));
        assert_eq!(catalog("# steps").script_limit(), None);
    }
}
