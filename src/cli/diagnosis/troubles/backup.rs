//! Problems of continuous backups: one has stopped, lags, fails, or cannot be restored.

use super::Trouble;
use crate::cli::diagnosis::ClusterFacts;
use crate::protocol::prose::date;
use crate::protocol::reports::backups::{BackupState, BackupSummary};
use crate::protocol::reports::vitals::TroubleKind;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    facts.status.backups.iter().filter_map(|backup| of(backup, facts.now_ms)).collect()
}

fn of(backup: &BackupSummary, now_ms: u64) -> Option<Trouble> {
    let url = &backup.destination;
    let (what, advice) = match backup.health.state {
        BackupState::OneOff | BackupState::Starting | BackupState::Running => return None,
        BackupState::Stopped => (
            if backup.silent_ms.is_some() { "has stopped" } else { "has not reported since the nodes started" },
            format!(
                "start `pontoon backup {url} --follow` again, or read its log if it runs. If it is meant to stay off: \
                 `pontoon backup {url} --retire`"
            ),
        ),
        BackupState::Lagging => {
            ("lags", "check that every shard has a leader, and how fast the destination is".to_owned())
        }
        BackupState::Failing => ("is failing", "fix that cause; the backup then resumes by itself".to_owned()),
        BackupState::Unrestorable => (
            "cannot restore the present",
            "it repairs itself with a full copy. Find the cause, such as a clean-up job or a lifecycle rule".to_owned(),
        ),
    };
    let reason = backup.health.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    let until = match (backup.until_ms, backup.silent_ms) {
        (Some(until_ms), Some(_)) => format!("its latest restore point is {}", date(until_ms)),
        (Some(until_ms), None) => format!("its last recorded restore point is {}", date(until_ms)),
        (None, _) => "it has no restore point".to_owned(),
    };
    let since = match backup.health.state {
        BackupState::Stopped => backup.silent_ms.map(|silent_ms| now_ms.saturating_sub(silent_ms)).or(backup.until_ms),
        BackupState::Lagging | BackupState::Failing => backup.until_ms,
        _ => None,
    };
    let says = format!("the backup in {url} {what}{reason}; {until}");
    Some(Trouble::new(TroubleKind::BackupFails, url, says, advice).since(since))
}
