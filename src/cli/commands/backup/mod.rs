//! `pontoon backup`: takes or checks a backup and prints the result. The implementation is in `backup/`.

pub mod args;
pub mod restore;

use std::time::Duration;

use anyhow::{Context, bail};
use tokio_util::sync::CancellationToken;

use self::args::BackupArgs;
use crate::backup::{self, BackupOptions, Store};
use crate::cli::process::signals;
use crate::cli::{print, print_json};
use crate::cluster_view::config_file;
use crate::protocol::prose::size;
use crate::status::gather::gather;

pub async fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let store = Store::open(&args.url)?;
    if args.check {
        return check(&store, args);
    }
    let config = config_file::load_edit(&args.config)?.cluster(&args.config.display().to_string())?;
    let operator = args.secret.operator("backup", &args.config)?;
    let gathered = gather(&operator, &config).await;
    let catalog = match (&gathered.catalog, gathered.first_problem()) {
        (Some(catalog), _) => catalog.clone(),
        (None, Some(problem)) if gathered.is_silent() => bail!("no node answered: {problem}"),
        (None, _) => bail!("there is no cluster yet: `pontoon init` creates it"),
    };
    let options = BackupOptions {
        follows: args.follow,
        every: args.every,
        full_every: args.full_every,
        keep: args.keep,
        bytes_per_second: args.bytes_per_second,
        patience: Duration::from_millis(args.timeout_ms),
    };
    if args.follow {
        signals::live_on();
    }
    let stop = CancellationToken::new();
    let stopper = stop.clone();
    tokio::spawn(async move {
        signals::stop().await;
        stopper.cancel();
    });
    let recorded = backup::record(store, operator, (config, catalog), options, stop).await;
    let recorded = recorded.with_context(|| args.url.clone())?;
    if args.json {
        return print_json(&recorded);
    }
    let (cluster, bytes) = (recorded.cluster, size(recorded.bytes));
    print(&format!(
        "backup of cluster {cluster}: its last full copy has {bytes}\n{}",
        crate::backup::times::span_lines(&recorded.spans)
    ))
}

fn check(store: &Store, args: &BackupArgs) -> anyhow::Result<()> {
    let found = backup::check(store).with_context(|| args.url.clone())?;
    if args.json {
        print_json(&found)?;
    } else {
        let keys = found.keys.map_or_else(String::new, |keys| format!(": {keys} keys at its latest restore point"));
        let damaged: String = found.damaged.iter().map(|(object, what)| format!("\n{object}: {what}")).collect();
        print(&format!(
            "backup of cluster {}{keys}\n{}{damaged}",
            found.cluster,
            crate::backup::times::span_lines(&found.spans)
        ))?;
    }
    match found.damaged.len() {
        0 if found.spans.is_empty() => bail!("{}: the backup has no full copy yet", args.url),
        0 => Ok(()),
        _ => bail!("{}: the backup is damaged", args.url),
    }
}
