//! Jobs that are pushed to a list at which clients block. An acknowledged job is lost only to a waiter whose proxy has died, and only if it
//! was pushed within the stated window after that proxy's last sign of life.

use std::collections::{BTreeMap, BTreeSet};

/// What the producers and the blocked clients of one list saw.
#[derive(Debug, Default)]
pub struct Jobs {
    /// The acknowledged jobs, and when each was sent.
    pub pushed: BTreeMap<u64, u64>,
    pub taken: Vec<u64>,
}

impl Jobs {
    /// `severed`: for each wait that ended without an answer, the last moment at which a job that it took may have been sent.
    pub fn check(&self, severed: impl Iterator<Item = u64>) -> Result<(), String> {
        let mut taken = BTreeSet::new();
        if let Some(job) = self.taken.iter().find(|job| !taken.insert(**job)) {
            return Err(format!("job {job} was taken twice"));
        }
        let missing = self.pushed.iter().filter(|(job, _)| !taken.contains(job));
        let (mut missing, mut severed): (Vec<_>, Vec<_>) =
            (missing.map(|(job, at)| (*at, *job)).collect(), severed.collect());
        missing.sort_unstable();
        severed.sort_unstable();
        // Each wait excuses one job, and the latest job needs the latest wait.
        match missing.iter().rev().find(|(sent, _)| severed.pop().is_none_or(|until| until < *sent)) {
            Some((sent, job)) => {
                Err(format!("job {job}, sent at {sent} us, went to a dead waiter or is not delivered"))
            }
            None => Ok(()),
        }
    }
}
