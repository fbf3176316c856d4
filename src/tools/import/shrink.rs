//! Keeps a source that has lost its data from erasing the cluster's copy, which may then be the only one.
#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::File;
use std::io::BufReader;

use anyhow::{Result, ensure};

use super::super::writer::visit_imported;
use super::spool::MasterSpool;
use crate::keyspace::rdb::file::{RdbItem, RdbKey, RdbReader};
use crate::planted::{self, Bug};

/// Fails if a snapshot has less than half as many keys as the cluster has from this master.
pub fn check(spool: &MasterSpool<'_>, generation: u64) -> Result<()> {
    let (job, master) = (spool.job, spool.master);
    let copied = copied_keys(spool)?;
    let file = File::open(spool.snapshot(generation));
    spool.check(generation)?;
    let mut offered = 0;
    for item in RdbReader::new(BufReader::new(file?)) {
        job.check()?;
        match item {
            _ if 2 * offered >= copied => break,
            Ok(RdbItem::Key(RdbKey { database, name, .. })) => offered += u64::from(job.wants(database, &name)),
            Ok(_) => {}
            Err(error) => {
                spool.void()?;
                return Err(anyhow::Error::new(error).context("the source's new snapshot cannot be read"));
            }
        }
    }
    ensure!(
        2 * offered >= copied || planted::is(Bug::ImportFollowsEmptySource),
        "{} has started over with {offered} keys, and the cluster has {copied} from it, so nothing was deleted. To keep the \
         cluster's copy, run `pontoon import --release`. To replace it, add --allow-shrink",
        master.endpoint().address
    );
    Ok(())
}

fn copied_keys(spool: &MasterSpool<'_>) -> Result<u64> {
    let (job, master) = (spool.job, spool.master);
    let mut keys = 0;
    if master.slots.is_empty() && job.args.pattern.is_none() {
        for database in job.claimed() {
            keys += job.ask(database, &["DBSIZE"])?.into_integer()?.unsigned_abs();
        }
    } else {
        visit_imported(job, None, |_, name| {
            keys += u64::from(master.has(name));
            Ok(())
        })?;
    }
    Ok(keys)
}
