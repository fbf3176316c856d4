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
use super::super::writer::ClusterWriter;
use super::scan::scan_page;
use super::server::RedisMaster;
use super::spool::MasterSpool;
use super::{follower, snapshot_size};
use crate::net::resp_client::server_info::ServerInfo;
use crate::tools::workspace::SpillingSet;

/// It exists while the targets are being emptied.
pub const EMPTYING_FILE: &str = "source-emptying.json";

/// The error with which a follower of one of several servers stops all of them.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("all servers must be copied again")]
pub struct CopyAllAgain {
    /// The number of the server and the generation of its snapshot, if that server may have lost its data.
    pub restarted: Option<(usize, u64)>,
}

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

/// Empties the targets, and discards what the servers have sent. `cause` is `None` if an earlier run has begun that.
pub fn start_over(job: &ImportJob, spools: &[MasterSpool<'_>], cause: Option<CopyAllAgain>) -> Result<()> {
    if let Some((restarted, generation)) = cause.and_then(|cause| cause.restarted) {
        let mut others_keys = 0;
        for other in spools.iter().filter(|spool| spool.part != restarted) {
            others_keys += other.master.key_count(job)?;
        }
        snapshot_size::check(&spools[restarted], generation, others_keys)?;
    }
    tracing::warn!("one server was emptied or sends a new snapshot, so all are copied again");
    job.state().save(EMPTYING_FILE, &true)?;
    let are_stopped = spools.iter().map(follower::has_stopped).collect::<Result<Vec<_>>>()?;
    if cause.is_none() || are_stopped.contains(&false) {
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
