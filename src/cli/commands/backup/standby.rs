//! `pontoon restore --standby`: follows a backup, and creates the cluster from its newest cut at a [signal](super::takeover).

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::time::sleep;

use super::args::RestoreArgs;
use super::follow::attend;
use super::restore::{EmptyNodes, SentCluster, check_databases};
use super::takeover::{LAST_READS, Takeover};
use crate::cli::commands::import::EXIT_LEFT_OUT;
use crate::cli::process::logging::Log;
use crate::cli::process::systemd;
use crate::net::{Clock, Moment};
use crate::protocol::prose::date;
use crate::tools::backup::follow::standby::{Shortfall, Standby};
use crate::tools::backup::follow::{FollowedCut, Follower, FollowerKind, FollowerMetrics};
use crate::tools::backup::{BackupStore, RestoredCluster};
use crate::tools::workspace::Workspace;

/// The pause between two rehearsals of the takeover.
const REHEARSAL_PAUSE: Duration = Duration::from_secs(3);

pub async fn run(args: &RestoreArgs, log: &Log) -> anyhow::Result<ExitCode> {
    let mut workspace = Workspace::new(&args.work.options());
    let metrics = Arc::new(FollowerMetrics::new(Clock::system(), FollowerKind::Standby));
    // First of all, because a signal would otherwise end the process.
    let requests = attend(&workspace, &metrics, args.admin_listen, 1)?;
    let store = BackupStore::open(&args.url, args.store.cloud_credentials)?.with_silence_limit(LAST_READS);
    let archive = args.key.open(store)?;
    let mut skips = args.skip.skips();
    let _watchdog = skips.watch();
    let follower = Follower::new(&archive, &mut workspace, &mut skips, args.followed.settings(), &metrics);
    let mut standby = Standby::new(follower.with_context(|| args.url.clone())?, &metrics);
    let nodes = EmptyNodes::wait_for(args, log).await?;
    while standby.newest().is_none() {
        sleep(standby.catch_up().with_context(|| args.url.clone())?).await;
    }
    check_databases(cut_of(&standby).cut.slots(), cut_of(&standby).manifest.spread, nodes.config.spread)?;

    let mut readiness = Readiness { clock: Clock::system(), due: Moment::default(), was_unread: false, reported: None };
    let mut pending = None;
    let (mut sent, doubt) = loop {
        readiness.update(args, &standby, &metrics, log).await;
        match requests.take(args) {
            Ok(request) => pending = request.or(pending),
            Err(error) => log_failure(&error),
        }
        let pause = standby.catch_up()?;
        if let Some(takeover) = pending.take() {
            match take_over(args, &takeover, &standby).await {
                Ok(Some(sent)) => break (sent, takeover.doubt(&standby)),
                Ok(None) => pending = Some(takeover),
                Err(error) => log_failure(&error),
            }
        }
        sleep(pause).await;
    };
    let shortfall = standby.shortfall();
    if let Some(doubt) = doubt {
        let warning =
            format!("writes after {} may be missing, because {doubt}", date(cut_of(&standby).mark.resolved_ms));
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

/// The standby keeps running, because the backup may be gone and this process may have the only copy.
fn log_failure(error: &anyhow::Error) {
    tracing::error!("the standby has not taken over; send the signal again once this is fixed: {error:#}");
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
        let mut rehearsed = nodes.and_then(|nodes| nodes.rehearse(args, &cut.manifest, cut.cut.slots().to_vec()));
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
                    "the standby is ready, with the data of {at}: `kill -USR1 {pid}` creates the cluster, and \
                     `kill -USR2 {pid}` does so at the position in --position-file"
                ));
                systemd::ready();
            }
            Err(error) => tracing::error!("the standby is not ready to take over, and keeps following: {error:#}"),
        }
    }
}

/// Takes over if that is due. Checks the nodes again, because they and the file may have changed since the start.
async fn take_over(
    args: &RestoreArgs,
    takeover: &Takeover,
    standby: &Standby<'_>,
) -> anyhow::Result<Option<SentCluster>> {
    if !takeover.is_due(standby)? {
        return Ok(None);
    }
    let cut = cut_of(standby);
    let restored = RestoredCluster { at_ms: cut.mark.resolved_ms, slots: cut.cut.slots().to_vec() };
    let sent = EmptyNodes::check(args).await?.send(args, &cut.manifest, restored).await?;
    sent.create().await?;
    Ok(Some(sent))
}
