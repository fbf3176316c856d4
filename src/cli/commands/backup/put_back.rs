//! `pontoon restore --to`: replays a backup locally, and [puts its keys back](crate::tools::import::put_back) into a serving cluster.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::args::{LiveFlags, RestoreArgs};
use super::{restore, workspace};
use crate::cli::commands::import::{EXIT_LEFT_OUT, watch};
use crate::cli::process::logging::Log;
use crate::keyspace::Keyspace;
use crate::net::lock;
use crate::protocol::prose::count_of;
use crate::protocol::prose::date;
use crate::tools::backup::{BackupStore, Manifest, SkippedEntry};
use crate::tools::import::account::LeftOutGroup;
use crate::tools::import::args::{ImportArgs, ProxyAddress};
use crate::tools::import::job::ImportJob;
use crate::tools::import::put_back::{self, PutBackCounts, PutBackMode, Shortfall};
use crate::topology::Epoch;

/// What `--json` prints.
#[derive(Serialize)]
struct PutBackOutcome {
    at_ms: u64,
    dry_run: bool,
    #[serde(flatten)]
    counts: PutBackCounts,
    left_out: Vec<LeftOutGroup>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<SkippedEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lacks_room: Vec<Shortfall>,
}

pub async fn run(args: &RestoreArgs, proxy: &ProxyAddress, log: &Log) -> Result<ExitCode> {
    let LiveFlags { pattern, db, replace, dry_run, force, bytes_per_second, login, .. } = args.live.clone();
    let archive = args.key.open(BackupStore::open(&args.url, args.store.cloud_credentials)?)?;
    let manifest = Manifest::read(&archive).with_context(|| args.url.clone())?;
    let merging = ImportArgs::merging(proxy.clone(), login, args.work.clone());
    let job = Arc::new(ImportJob::new(ImportArgs { pattern, db, replace, bytes_per_second, ..merging }, false)?);
    let mut workspace = workspace(&args.work)?;
    log.say(&format!("replaying {}", args.url));
    let (restored, skipped) = restore::replay_as_asked(args, &archive, &manifest, &mut workspace, log)?;
    log.say(&format!("reading the keys of {}", date(restored.at_ms)));
    let slots = restored.slots.into_iter().map(|slot| (slot, Epoch(1))).collect();
    let state = Keyspace::of_slots(manifest.seed, slots, job.clock.wall()).freeze();
    let mode = match (dry_run, force) {
        (true, _) => PutBackMode::DryRun,
        (false, false) => PutBackMode::Checked,
        (false, true) => PutBackMode::Forced,
    };
    let (counts, lacks_room) = watch(&job, move |job| put_back::run(job, &state, manifest.spread, mode)).await?;
    let outcome = PutBackOutcome {
        at_ms: restored.at_ms,
        dry_run,
        counts,
        left_out: lock(&job.account).groups_of_restore(),
        skipped,
        lacks_room,
    };
    args.output.show(&outcome, &outcome.text())?;
    ensure!(outcome.lacks_room.is_empty(), "the restore would be refused, because the keys do not fit");
    Ok(if outcome.left_out.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_LEFT_OUT) })
}

impl PutBackOutcome {
    fn text(&self) -> String {
        let PutBackCounts { keys, replaced, kept, expired } = self.counts;
        let mut text: String = self.left_out.iter().map(|group| group.line() + "\n").collect();
        text.extend(self.lacks_room.iter().map(|shortfall| shortfall.text() + "\n"));
        text += if self.dry_run { "would restore " } else { "restored " };
        text += &count_of(keys as usize, "key");
        for (count, one, more) in [
            (replaced, "of them replaces an existing key", "of them replace existing keys"),
            (kept, "exists and is kept (--replace overwrites it)", "exist and are kept (--replace overwrites them)"),
            (expired, "has expired", "have expired"),
        ] {
            if count > 0 {
                text += &format!("; {count} {}", if count == 1 { one } else { more });
            }
        }
        text
    }
}
