//! `pontoon where KEY`: the slot, shard, leader and replicas of a key.

use std::os::unix::ffi::OsStrExt;

use crate::cli::args::WhereArgs;
use crate::cli::status::gather::{catalog_of, gather};
use crate::cli::status::report::KeyLocation;
use crate::cluster::reload::accepted::AcceptedFile;
use crate::topology::ShardsFile;

pub async fn run(args: &WhereArgs) -> anyhow::Result<()> {
    let config = match AcceptedFile::beside(&args.files.config).load(&args.files.config)? {
        (ShardsFile::Cluster(config), _) => config,
        (ShardsFile::Groups(config), _) => {
            let bytes = args.key.as_bytes();
            return super::groups::locate(&config, &String::from_utf8_lossy(bytes), bytes, args.output.json).await;
        }
    };
    let operator = args.files.operator("where")?;
    let gathered = gather(&operator, &config).await;
    let place = KeyLocation::of(&gathered, catalog_of(&gathered)?, args.db, args.key.as_bytes());
    args.output.show(&place, &place.text())
}
