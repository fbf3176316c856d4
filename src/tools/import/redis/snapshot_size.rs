//! Applies the [check for a shrunken source](super::super::shrink) to a master's new snapshot.
#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::File;
use std::io::BufReader;

use anyhow::Result;

use super::super::shrink::ShrinkCheck;
use super::spool::MasterSpool;
use crate::keyspace::rdb::file::{RdbItem, RdbKey, RdbReader};

pub fn check(spool: &MasterSpool<'_>, generation: u64) -> Result<()> {
    let master = spool.master;
    let has = |name: &[u8]| master.has(name);
    let mut size = ShrinkCheck::new(spool.job, (!master.slots.is_empty()).then_some(has))?;
    let file = File::open(spool.snapshot(generation));
    spool.check(generation)?;
    for item in RdbReader::new(BufReader::new(file?)) {
        spool.job.check()?;
        match item {
            _ if size.is_passed() => break,
            Ok(RdbItem::Key(RdbKey { database, name, .. })) => size.offer(database, &name),
            Ok(_) => {}
            Err(error) => {
                spool.void()?;
                return Err(anyhow::Error::new(error).context("the source's new snapshot cannot be read"));
            }
        }
    }
    size.finish(&master.endpoint().address)
}
