//! Records that links need the secret on loopback too. A link has full access, so without this a password would stop no local user.
//!
//! The rule cannot begin with the edit that sets the first password, because a process may still lack the secret then. The catalog's
//! leader proposes it once every connected process has the secret.
//!
//! Invariant: once the rule has begun, it holds until no user has a password, whichever processes come and go.

use crate::planted::{self, Bug};
use crate::topology::config::LinkPolicy;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, CatalogOutcome, ShardsConfig};

impl Catalog {
    /// Whether a user has a password, and links on loopback do not need the secret yet. This parses the accepted file.
    pub fn awaits_secret(&self) -> bool {
        self.level >= CLOSED_BY_DEFAULT_FROM
            && !self.guards_loopback
            && self.access.links == LinkPolicy::Any
            && self.users().is_some_and(|users| users.has_password())
    }

    pub(super) fn apply_guard_loopback(&mut self) -> CatalogOutcome {
        if !self.awaits_secret() {
            return CatalogOutcome::Same { version: self.version };
        }
        self.guards_loopback = true;
        self.changed()
    }

    /// Adopts a file's `[access]`. Dropping `links = "secret"` leaves no gap, because all processes have the secret then.
    pub(super) fn accept_access(&mut self, wanted: &ShardsConfig) {
        let was_guarded = self.guards_loopback || self.access.links == LinkPolicy::Secret;
        self.guards_loopback = was_guarded
            && self.level >= CLOSED_BY_DEFAULT_FROM
            && wanted.users.has_password()
            && !planted::is(Bug::EditReopensLinks);
        self.access = wanted.access;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{CatalogCommand, ClusterId, Level};

    fn file(version: u64, head: &str, has_password: bool) -> ShardsConfig {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let rules = if has_password { format!("on #{}", "a".repeat(64)) } else { "off".to_owned() };
        let text = format!("version = {version}\n{head}\n{nodes}[[user]]\nname = 'default'\nrules = '{rules}'\n");
        ShardsConfig::parse(&text, "f").unwrap()
    }

    fn found(file: &ShardsConfig, level: Level) -> Catalog {
        Catalog { level, ..Catalog::found(ClusterId(1), 0, file, &Default::default()) }
    }

    #[test]
    fn loopback_is_guarded_from_the_leaders_command_until_the_last_password_is_gone() {
        let mut catalog = found(&file(1, "", false), CLOSED_BY_DEFAULT_FROM);
        assert_eq!(catalog.apply(&CatalogCommand::GuardLoopback), CatalogOutcome::Same { version: 1 });
        catalog = catalog.after(&file(2, "", true)).unwrap();
        assert!(catalog.awaits_secret() && !catalog.guards_loopback);
        assert_eq!(catalog.apply(&CatalogCommand::GuardLoopback), CatalogOutcome::Accepted { version: 2 });
        catalog = Catalog::decode(&catalog.after(&file(3, "", true)).unwrap().encode()).unwrap();
        assert!(catalog.guards_loopback && !catalog.awaits_secret());
        assert!(!catalog.after(&file(4, "", false)).unwrap().guards_loopback);
    }

    #[test]
    fn dropping_the_files_demand_leaves_no_gap_and_an_older_cluster_stores_nothing_new() {
        for (level, is_guarded) in [(CLOSED_BY_DEFAULT_FROM, true), (Level(8), false)] {
            let catalog = found(&file(1, "access.links = 'secret'", true), level);
            let mut catalog = catalog.after(&file(2, "confirm_open = 2", true)).unwrap();
            assert_eq!(catalog.apply(&CatalogCommand::GuardLoopback), CatalogOutcome::Same { version: 2 });
            assert_eq!(catalog.guards_loopback, is_guarded);
        }
    }
}
