//! The cluster's value of `notify-keyspace-events`, which `CONFIG SET` changes for all proxies.

use serde::{Deserialize, Serialize};

use crate::topology::gates::SHARED_EVENTS_FROM;
use crate::topology::{Catalog, CatalogOutcome, Revision};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsRecord {
    pub classes: String,
    /// The revision of the last change; zero: there was none.
    pub changed: Revision,
}

/// A change requested by `CONFIG SET`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsChange {
    pub classes: String,
    /// The revision of the last change that the sender knew. This compare-and-set keeps a delayed duplicate from undoing later changes.
    pub base: Revision,
}

impl EventsRecord {
    /// Whether no client has set it, so that each proxy uses its own initial value.
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    pub fn is(&self, classes: &str) -> bool {
        !self.is_unset() && self.classes == classes
    }
}

impl Catalog {
    pub(super) fn apply_events(&mut self, change: &EventsChange) -> CatalogOutcome {
        let version = self.version;
        if self.level < SHARED_EVENTS_FROM || self.events.is(&change.classes) {
            return CatalogOutcome::Same { version };
        }
        if change.base != self.events.changed {
            return CatalogOutcome::Stale { version };
        }
        self.revision = self.revision.next();
        self.events = EventsRecord { classes: change.classes.clone(), changed: self.revision };
        CatalogOutcome::Accepted { version }
    }
}
