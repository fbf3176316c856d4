//! Several standalone servers as the source of one import, like those behind a twemproxy.
//!
//! Nothing in the cluster tells which server a key came from. So a key must be on only one of them, and if one has to be copied again, all
//! are.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use super::super::account::key_text;
use super::super::compare::hash_of;
use super::super::job::ImportJob;
use super::super::meter::ImportPhase;
use super::super::shrink::ShrinkCheck;
use super::super::writer::ClusterWriter;
use super::follower;
use super::scan::scan_page;
use super::server::RedisMaster;
use super::spool::MasterSpool;
use crate::net::resp_client::server_info::ServerInfo;
use crate::tools::workspace::SpillingSet;

/// It exists from the decision to copy all servers again until the targets are empty.
pub const EMPTYING_FILE: &str = "source-emptying.json";

/// The error with which a follower of one of several servers stops all of them.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("all servers must be copied again")]
pub struct CopyAllAgain;

/// Fails unless these are standalone servers with different data.
pub fn check_members(masters: &[RedisMaster]) -> Result<()> {
    let mut histories = BTreeMap::new();
    for master in masters {
        let endpoint = master.endpoint();
        let address = &endpoint.address;
        ensure!(master.slots.is_empty(), "{address} is part of a Redis Cluster: name only one of its instances");
        let info = ServerInfo::ask_all(&mut endpoint.connect()?, &["server", "replication"])?;
        if let Some(other) = histories.insert(info.history().to_owned(), address.clone()) {
            bail!("{other} and {address} have the same data, as one server or as master and replica: name only one");
        }
    }
    Ok(())
}

/// Finds a key that two servers have, while they are scanned one after another.
pub struct DuplicateFinder {
    seen: SpillingSet,
}

impl DuplicateFinder {
    /// `None` if the import has only one source.
    pub fn new(job: &ImportJob) -> Result<Option<Self>> {
        Ok(if job.has_several_sources() { Some(Self { seen: SpillingSet::new(&job.work_options()?) }) } else { None })
    }

    /// Checks a name from the last of `masters`. `SCAN` may repeat a name, so only the other servers can confirm a duplicate.
    pub fn check(&mut self, job: &ImportJob, masters: &[RedisMaster], database: u32, name: &[u8]) -> Result<()> {
        let (master, earlier) = masters.split_last().expect("the name comes from a server");
        if self.seen.insert(hash_of(database, name))? {
            return Ok(());
        }
        for other in earlier.iter().map(RedisMaster::endpoint) {
            let exists = job.persist(&other, &mut None, |connection| {
                connection.select(database)?;
                connection.ask(&[b"EXISTS", name])?.into_integer()
            })?;
            ensure!(
                exists == 0,
                "both {} and {} have the key {}: delete the outdated one, and run the same command again",
                other.address,
                master.endpoint().address,
                key_text(database, &name.escape_ascii().to_string())
            );
        }
        Ok(())
    }
}

/// Scans the names on all servers, and fails at one that two of them have.
pub fn check_names(job: &ImportJob, masters: &[RedisMaster]) -> Result<()> {
    let Some(mut finder) = DuplicateFinder::new(job)? else { return Ok(()) };
    job.meter.enter(0, ImportPhase::Checking);
    for (number, master) in masters.iter().enumerate() {
        let (endpoint, mut connection) = (master.endpoint(), None);
        for (database, _) in master.key_counts(job)? {
            let mut cursor = Some("0".to_owned());
            while let Some(from) = cursor {
                job.check()?;
                let names;
                (cursor, names) = job.persist(&endpoint, &mut connection, |it| scan_page(it, database, &from))?;
                for name in names.iter().filter(|name| job.wants(database, name)) {
                    finder.check(job, &masters[..=number], database, name)?;
                }
            }
        }
    }
    Ok(())
}

/// Fails if one of these masters has far fewer keys than the cluster has from it.
pub fn check_sizes(job: &ImportJob, masters: &[RedisMaster], restarted: &[usize]) -> Result<()> {
    if job.args.allow_shrink || restarted.is_empty() {
        return Ok(());
    }
    let counts = masters.iter().map(|master| master.key_count(job)).collect::<Result<Vec<_>>>()?;
    for &at in restarted {
        let mut size = ShrinkCheck::new(job, None::<fn(&[u8]) -> bool>)?;
        size.leave_to_others(counts.iter().sum::<u64>() - counts[at]);
        size.offer_count(counts[at]);
        size.finish(&masters[at].endpoint().address)?;
    }
    Ok(())
}

/// Empties the targets, and discards what the servers have sent.
pub fn start_over(job: &ImportJob, masters: &[RedisMaster], spools: &[MasterSpool<'_>]) -> Result<()> {
    let mut restarted = Vec::new();
    for spool in spools {
        restarted.extend(follower::has_new_history(spool)?.then_some(spool.part));
    }
    check_sizes(job, masters, &restarted)?;
    // An earlier run's flush may be in flight.
    let has_begun = job.state().path.join(EMPTYING_FILE).exists();
    job.state().save(EMPTYING_FILE, &true)?;
    let are_stopped = spools.iter().map(follower::has_stopped).collect::<Result<Vec<_>>>()?;
    if has_begun || are_stopped.contains(&false) {
        job.meter.enter(0, ImportPhase::Settling);
        job.settle()?;
    }
    for spool in spools {
        spool.void()?;
        follower::forget(spool)?;
    }
    ClusterWriter::new(job).flush(None)?;
    job.state().remove(&[EMPTYING_FILE])
}
