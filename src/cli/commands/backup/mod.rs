//! `pontoon backup`: takes or checks a backup and prints the result. The implementation is in `tools/backup/`.

pub mod args;
pub mod follow;
mod put_back;
pub mod recover;
pub mod restore;
mod retire;
mod room;
mod settings;
mod standby;
mod takeover;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use self::args::BackupArgs;
use crate::cli::process::signals;
use crate::cli::status::gather::{catalog_of, gather};
use crate::cluster::reload::config_file;
use crate::cluster::security::KeyFiles;
use crate::net::Clock;
use crate::protocol::prose::{count_of, size};
use crate::tools::backup::times::span_lines;
use crate::tools::backup::{self, Archive, BackupOptions, BackupStore, Manifest, StopSignals};
use crate::tools::workspace::{WorkFlags, Workspace};

pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    ensure!(args.check || args.skip.skip.is_empty(), "--skip needs --check: a backup always stores every entry");
    if args.retire { retire::run(args).await } else { use_store(args).await }
}

async fn use_store(args: &BackupArgs) -> anyhow::Result<()> {
    let store = BackupStore::open(&args.url, args.store.cloud_credentials)?;
    let archive = args.key.open(store)?;
    if args.check {
        return check(&archive, args);
    } else if args.print_config {
        return print_config(&archive, args);
    }
    let config = config_file::load_cluster_edit(&args.files.config)?;
    let mut operator = args.files.operator("backup")?;
    let secret = KeyFiles { secret: Some(args.files.secret_file()?), certificate: None };
    operator.keyring = secret.watch(operator.keyring.load().access, Clock::system())?;
    let gathered = gather(&operator, &config).await;
    let catalog = catalog_of(&gathered)?.clone();
    let options = BackupOptions {
        follows: args.follow,
        forces: args.force,
        every: args.every,
        full_every: args.full_every,
        check_every: args.check_every,
        keep: args.keep,
        bytes_per_second: args.bytes_per_second,
        patience: Duration::from_millis(args.timeout_ms),
    };
    if args.follow {
        signals::ignore_harmless();
    }
    let stop = StopSignals::default();
    let stopper = stop.clone();
    tokio::spawn(async move {
        signals::stop().await;
        stopper.finish.cancel();
        signals::stop().await;
        stopper.abort.cancel();
    });
    let recorded = backup::record(
        (archive, destination(&args.url)),
        operator,
        (&args.files.config, config, catalog),
        options,
        stop,
    )
    .await;
    let recorded = recorded.with_context(|| args.url.clone())?;
    let (cluster, bytes, spans) = (recorded.cluster, size(recorded.bytes), span_lines(&recorded.spans));
    let mut text = format!("backup of cluster {cluster}: its last full copy has {bytes}\n{spans}");
    if args.follow {
        text += &format!("\nit ends at position {}", recorded.position);
    } else if args.keep.is_none() {
        text += "\nno earlier restore point was deleted: --keep deletes old ones";
    }
    args.output.show(&recorded, &text)
}

/// A workspace that Ctrl-C and SIGTERM remove too. The replay blocks the command's thread, so another one waits for them.
fn workspace(flags: &WorkFlags) -> anyhow::Result<Workspace> {
    let workspace = Workspace::new(&flags.options());
    let directory = Arc::clone(workspace.directory());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("pontoon-signals".to_owned()).spawn(move || {
        runtime.block_on(signals::stop());
        directory.remove_and(|| std::process::exit(1));
    })?;
    Ok(workspace)
}

/// The name by which the cluster knows a destination. It does not depend on the working directory or on a final slash.
fn destination(url: &str) -> String {
    let path = url.strip_prefix("file://").unwrap_or(url);
    match std::path::absolute(path) {
        Ok(absolute) if !path.contains("://") => PathBuf::from_iter(absolute.components()).display().to_string(),
        _ => url.trim_end_matches('/').to_owned(),
    }
}

fn print_config(archive: &Archive, args: &BackupArgs) -> anyhow::Result<()> {
    let Some(text) = Manifest::read(archive).with_context(|| args.url.clone())?.config else {
        bail!("{}: the backup has no shards.toml, because release 0.2.0 wrote it", args.url);
    };
    args.output.show(&serde_json::json!({ "config": text }), &text)
}

fn check(archive: &Archive, args: &BackupArgs) -> anyhow::Result<()> {
    let mut skips = args.skip.skips();
    let _watchdog = skips.watch();
    let found = backup::check(archive, &mut workspace(&args.work)?, &mut skips).with_context(|| args.url.clone())?;
    let keys = found.keys.map_or_else(String::new, |keys| format!(": {keys} keys at its latest restore point"));
    let damaged: String = found.damaged.iter().map(|(object, what)| format!("\n{object}: {what}")).collect();
    let lost = found.lost.keys().next().map_or_else(String::new, |first| {
        let objects = count_of(found.lost.len(), "object");
        format!("\nlost earlier, and not needed for these times: {objects}, starting with {first}")
    });
    let skipped: String = skips.lines().iter().map(|line| format!("\n{line}")).collect();
    let text =
        format!("backup of cluster {}{keys}\n{}{lost}{damaged}{skipped}", found.cluster, span_lines(&found.spans));
    args.output.show(&found, &text)?;
    match found.damaged.len() {
        0 if found.spans.is_empty() => bail!("{}: the backup has no full copy yet", args.url),
        0 => Ok(()),
        _ => bail!("{}: the backup is damaged", args.url),
    }
}
