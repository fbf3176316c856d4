//! `pontoon backup`: takes or checks a backup and prints the result. The implementation is in `backup/`.

pub mod args;
pub mod restore;

use std::time::Duration;

use anyhow::{Context, bail};
use tokio_util::sync::CancellationToken;

use self::args::BackupArgs;
use crate::backup::times::span_lines;
use crate::backup::{self, BackupOptions, Store};
use crate::cli::process::signals;
use crate::cluster_view::config_file;
use crate::protocol::prose::size;
use crate::status::gather::{catalog_of, gather};

pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let store = Store::open(&args.url, args.store.cloud_credentials)?;
    if args.check {
        return check(&store, args);
    }
    let config = config_file::load_cluster_edit(&args.files.config)?;
    let operator = args.files.operator("backup")?;
    let gathered = gather(&operator, &config).await;
    let catalog = catalog_of(&gathered)?.clone();
    let options = BackupOptions {
        follows: args.follow,
        every: args.every,
        full_every: args.full_every,
        keep: args.keep,
        bytes_per_second: args.bytes_per_second,
        patience: Duration::from_millis(args.timeout_ms),
    };
    if args.follow {
        signals::ignore_harmless();
    }
    let stop = CancellationToken::new();
    let stopper = stop.clone();
    tokio::spawn(async move {
        signals::stop().await;
        stopper.cancel();
    });
    let recorded = backup::record(store, operator, (config, catalog), options, stop).await;
    let recorded = recorded.with_context(|| args.url.clone())?;
    let (cluster, bytes, spans) = (recorded.cluster, size(recorded.bytes), span_lines(&recorded.spans));
    args.output.show(&recorded, &format!("backup of cluster {cluster}: its last full copy has {bytes}\n{spans}"))
}

fn check(store: &Store, args: &BackupArgs) -> anyhow::Result<()> {
    let found = backup::check(store).with_context(|| args.url.clone())?;
    let keys = found.keys.map_or_else(String::new, |keys| format!(": {keys} keys at its latest restore point"));
    let damaged: String = found.damaged.iter().map(|(object, what)| format!("\n{object}: {what}")).collect();
    let text = format!("backup of cluster {}{keys}\n{}{damaged}", found.cluster, span_lines(&found.spans));
    args.output.show(&found, &text)?;
    match found.damaged.len() {
        0 if found.spans.is_empty() => bail!("{}: the backup has no full copy yet", args.url),
        0 => Ok(()),
        _ => bail!("{}: the backup is damaged", args.url),
    }
}
