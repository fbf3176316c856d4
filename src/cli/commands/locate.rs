//! `pontoon where KEY`: the slot, shard, leader and replicas of a key.

use std::os::unix::ffi::OsStrExt;

use anyhow::bail;

use crate::cli::args::WhereArgs;
use crate::cli::{print, print_json};
use crate::cluster_view::accepted::AcceptedFile;
use crate::status::gather::gather;
use crate::status::report::KeyLocation;
use crate::topology::ShardsFile;

pub async fn run(args: &WhereArgs) -> anyhow::Result<()> {
    let config = match AcceptedFile::beside(&args.config).load(&args.config)? {
        (ShardsFile::Cluster(config), _) => config,
        (ShardsFile::Redis(config), _) => {
            let bytes = args.key.as_bytes();
            return super::redis_shards::locate(&config, &String::from_utf8_lossy(bytes), bytes, args.json).await;
        }
    };
    let operator = args.secret.operator("where", &args.config)?;
    let gathered = gather(&operator, &config).await;
    let Some(catalog) = &gathered.catalog else {
        match gathered.first_problem().filter(|_| gathered.is_silent()) {
            Some(problem) => bail!("no node answered: {problem}"),
            None => bail!("there is no cluster yet: `pontoon init` creates it"),
        }
    };
    let place = KeyLocation::of(&gathered, catalog, args.db, args.key.as_bytes());
    if args.json { print_json(&place) } else { print(&place.text()) }
}
