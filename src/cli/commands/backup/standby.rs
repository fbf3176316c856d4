//! `pontoon restore --standby`: follows a backup, and creates the cluster from its newest cut on SIGUSR1.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use anyhow::Context;

use super::args::RestoreArgs;
use super::follow::attend;
use super::restore::{EmptyNodes, SentCluster, check_databases};
use crate::backup::follow::standby::Standby;
use crate::backup::follow::{FollowedCut, Follower, FollowerMetrics};
use crate::backup::{Archive, BackupStore, RestoredCluster};
use crate::cli::process::logging::Log;
use crate::cli::process::systemd;
use crate::net::Clock;
use crate::protocol::prose::date;
use crate::workspace::Workspace;

pub async fn run(args: &RestoreArgs, log: &Log) -> anyhow::Result<()> {
    let mut workspace = Workspace::new(&args.work.options());
    let metrics = Arc::new(FollowerMetrics::new(Clock::system(), false));
    // First of all, because SIGUSR1 would otherwise end the process.
    let takes_over = attend(&workspace, &metrics, args.admin_listen, 1)?;
    let archive = Archive::new(BackupStore::open(&args.url, args.store.cloud_credentials)?, args.key.read()?);
    let mut skips = args.skip.skips();
    let _watchdog = skips.watch();
    let follower = Follower::new(&archive, &mut workspace, &mut skips).with_context(|| args.url.clone())?;
    let nodes = EmptyNodes::check(args).await?;
    let (mut standby, mut is_ready) = (Standby::new(follower, &metrics), false);
    let mut sent = loop {
        let is_asked = is_ready && takes_over.swap(false, Relaxed);
        standby.catch_up().with_context(|| args.url.clone())?;
        match standby.newest() {
            Some(cut) if is_asked => match take_over(args, cut).await {
                Ok(sent) => break sent,
                // The backup may be gone, so this process may have the only copy.
                Err(error) => {
                    tracing::error!("the standby has not taken over; send SIGUSR1 again once this is fixed: {error:#}")
                }
            },
            Some(cut) if !is_ready => {
                check_databases(cut.cut.slots(), cut.manifest.spread, nodes.config.spread)?;
                let (at, pid) = (date(cut.mark.resolved_ms), std::process::id());
                log.say(&format!(
                    "the standby is ready, with the data of {at}: `kill -USR1 {pid}` creates the cluster"
                ));
                systemd::ready();
                is_ready = true;
            }
            _ => tokio::time::sleep(standby.pause()).await,
        }
    };
    drop(standby);
    drop(workspace);
    skips.lines().iter().for_each(|line| log.say(line));
    sent.skipped = skips.entries();
    sent.finish(args, log).await
}

/// Checks the nodes again, because they and the file may have changed since the start.
async fn take_over(args: &RestoreArgs, cut: &FollowedCut) -> anyhow::Result<SentCluster> {
    let restored = RestoredCluster { at_ms: cut.mark.resolved_ms, slots: cut.cut.slots().to_vec() };
    let sent = EmptyNodes::check(args).await?.send(args, &cut.manifest, restored).await?;
    sent.create().await?;
    Ok(sent)
}
