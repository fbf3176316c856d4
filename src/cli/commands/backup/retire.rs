//! `pontoon backup --retire`: makes the cluster forget a backup that was stopped on purpose. Its objects are not touched.

use std::time::Duration;

use anyhow::{bail, ensure};

use super::args::BackupArgs;
use crate::cli::status::backup;
use crate::cli::status::gather::{catalog_of, gather};
use crate::protocol::internal::control::ControlRequest;
use crate::protocol::prose::named;
use crate::protocol::reports::backups::BackupSummary;
use crate::topology::catalog::backups::BackupChange;

/// A running backup reports more often than this.
const SILENT_MS: u64 = 3000;
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// Enough for a backup that has only just stopped to fall silent.
const POLLS_MAX: u32 = 16;

pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let (operator, config, mut gathered) = args.files.gather("backup").await?;
    let (known, destination) = (&catalog_of(&gathered)?.backups, super::destination(&args.url));
    if !known.iter().any(|backup| backup.destination == destination) {
        match named(known.iter().map(|backup| &backup.destination)) {
            Some(known) => bail!("the cluster knows no backup in that destination, only in {known}"),
            None => bail!("the cluster knows no backup, so there is none to retire"),
        }
    }
    let is_running =
        |backup: &BackupSummary| backup.destination == destination && backup.silent_ms.is_some_and(|ms| ms < SILENT_MS);
    let mut polls = 0;
    while backup::all(&gathered).iter().any(is_running) {
        ensure!(polls < POLLS_MAX, "the backup in {destination} is still running: stop it first");
        tokio::time::sleep(POLL_PAUSE).await;
        (gathered, polls) = (gather(&operator, &config).await, polls + 1);
    }
    let change = BackupChange::Retire { destination: destination.clone() };
    gathered.commit(&operator, &ControlRequest::ChangeBackups { change }, "not retired").await?;
    let text = format!("the backup in {destination} is retired; its objects are kept, and can still be restored");
    args.output.show(&serde_json::json!({ "retired": destination }), &text)
}
