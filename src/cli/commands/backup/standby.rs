//! `pontoon restore --standby`: follows a backup, and creates the cluster from its newest cut on SIGUSR1.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context;
use tokio::time::sleep;

use super::args::RestoreArgs;
use super::follow::attend;
use super::restore::{EmptyNodes, SentCluster, check_databases};
use crate::backup::follow::standby::{Shortfall, Standby};
use crate::backup::follow::{FollowedCut, Follower, FollowerKind, FollowerMetrics};
use crate::backup::{Archive, BackupError, BackupStore, RestoredCluster};
use crate::cli::commands::import::EXIT_LEFT_OUT;
use crate::cli::process::logging::Log;
use crate::cli::process::systemd;
use crate::net::{Clock, Moment};
use crate::protocol::prose::date;
use crate::workspace::Workspace;

/// The pause between two rehearsals of the takeover.
const REHEARSAL_PAUSE: Duration = Duration::from_secs(3);
/// A takeover starts no further attempt to read the end of the backup after this time.
const LAST_READS: Duration = Duration::from_secs(10);

pub async fn run(args: &RestoreArgs, log: &Log) -> anyhow::Result<ExitCode> {
    let mut workspace = Workspace::new(&args.work.options());
    let metrics = Arc::new(FollowerMetrics::new(Clock::system(), FollowerKind::Standby));
    // First of all, because SIGUSR1 would otherwise end the process.
    let takes_over = attend(&workspace, &metrics, args.admin_listen, 1)?;
    let archive = Archive::new(BackupStore::open(&args.url, args.store.cloud_credentials)?, args.key.read()?);
    let mut skips = args.skip.skips();
    let _watchdog = skips.watch();
    let follower = Follower::new(&archive, &mut workspace, &mut skips, args.followed.settings(), &metrics);
    let mut standby = Standby::new(follower.with_context(|| args.url.clone())?, &metrics);
    let nodes = EmptyNodes::check(args).await?;
    while standby.newest().is_none() {
        sleep(standby.catch_up().with_context(|| args.url.clone())?).await;
    }
    check_databases(cut_of(&standby).cut.slots(), cut_of(&standby).manifest.spread, nodes.config.spread)?;

    let mut readiness = Readiness { clock: Clock::system(), due: Moment::default(), was_unread: false, reported: None };
    let mut sent = loop {
        readiness.update(args, &standby, &metrics, log).await;
        if !takes_over.swap(false, Relaxed) {
            sleep(standby.catch_up()?).await;
            continue;
        }
        read_the_rest(&mut standby).await?;
        match take_over(args, cut_of(&standby)).await {
            Ok(sent) => break sent,
            // The backup may be gone, so this process may have the only copy.
            Err(error) => {
                tracing::error!("the standby has not taken over; send SIGUSR1 again once this is fixed: {error:#}")
            }
        }
    };

    let shortfall = standby.shortfall();
    if let Some(shortfall) = &shortfall {
        let warning =
            format!("writes after {} may be missing, because {shortfall}", date(cut_of(&standby).mark.resolved_ms));
        log.say(&format!("warning: {warning}"));
        sent.warnings.push(warning);
    }
    drop(standby);
    drop(workspace);
    skips.lines().iter().for_each(|line| log.say(line));
    sent.skipped = skips.entries();
    sent.finish(args, log).await?;
    Ok(if matches!(shortfall, Some(Shortfall::Unread(_))) { ExitCode::from(EXIT_LEFT_OUT) } else { ExitCode::SUCCESS })
}

fn cut_of<'a>(standby: &'a Standby<'_>) -> &'a FollowedCut {
    standby.newest().expect("a standby never loses its cut")
}

/// Catches up for a takeover, and waits out a short outage of the store.
async fn read_the_rest(standby: &mut Standby<'_>) -> Result<(), BackupError> {
    let clock = Clock::system();
    let deadline = clock.now() + LAST_READS;
    loop {
        let pause = standby.catch_up()?;
        if !matches!(standby.shortfall(), Some(Shortfall::Unread(_))) || clock.now() >= deadline {
            return Ok(());
        }
        sleep(pause).await;
    }
}

/// Rehearses the takeover at intervals, because the data grows and the nodes change, and reports each change of the result.
struct Readiness {
    clock: Clock,
    due: Moment,
    /// Whether the last rehearsal could not read the end of the backup. A takeover waits out a shorter outage.
    was_unread: bool,
    /// The number of warnings, or the obstacle.
    reported: Option<Result<usize, String>>,
}

impl Readiness {
    async fn update(&mut self, args: &RestoreArgs, standby: &Standby<'_>, metrics: &FollowerMetrics, log: &Log) {
        if self.clock.now() < self.due {
            return;
        }
        let cut = cut_of(standby);
        let nodes = EmptyNodes::check(args).await;
        let mut rehearsed = nodes.and_then(|nodes| nodes.rehearse(&cut.manifest, cut.cut.slots().to_vec()));
        let is_unread = matches!(standby.shortfall(), Some(Shortfall::Unread(_)));
        if rehearsed.is_ok() && is_unread && (self.was_unread || self.reported.is_none()) {
            rehearsed = Err(anyhow::anyhow!("it cannot read the end of the backup, so a takeover may lack writes"));
        }
        self.was_unread = is_unread;
        self.due = self.clock.now() + REHEARSAL_PAUSE;
        metrics.standby_ready.set(rehearsed.is_ok().into());

        let result = Some(rehearsed.as_ref().map(Vec::len).map_err(|error| format!("{error:#}")));
        if self.reported == result {
            return;
        }
        self.reported = result;
        match rehearsed {
            Ok(warnings) => {
                warnings.iter().for_each(|warning| tracing::warn!("after a takeover, {warning}"));
                let at = date(cut.mark.resolved_ms);
                let pid = std::process::id();
                log.say(&format!(
                    "the standby is ready, with the data of {at}: `kill -USR1 {pid}` creates the cluster"
                ));
                systemd::ready();
            }
            Err(error) => tracing::error!("the standby is not ready to take over, and keeps following: {error:#}"),
        }
    }
}

/// Checks the nodes again, because they and the file may have changed since the start.
async fn take_over(args: &RestoreArgs, cut: &FollowedCut) -> anyhow::Result<SentCluster> {
    let restored = RestoredCluster { at_ms: cut.mark.resolved_ms, slots: cut.cut.slots().to_vec() };
    let sent = EmptyNodes::check(args).await?.send(args, &cut.manifest, restored).await?;
    sent.create().await?;
    Ok(sent)
}
