//! A running Redis or Valkey as the source: the importer acts as a replica of each master.
//!
//! Each master has two threads with a `spool` between them: the `receiver` fills it, and the `follower` applies it to the cluster by the
//! rules of the `ledger`. The `guard` keeps the master from relying on the importer. `switch` performs the cutover. `pool` has the rules for several
//! servers in one database.
//!
//! A server that does not accept replicas is read with `scan`, and followed with `watch` and `repair`.

mod follower;
mod guard;
mod ledger;
mod pool;
mod receiver;
mod repair;
pub mod scan;
pub mod server;
mod snapshot_size;
mod spool;
pub(super) mod switch;
mod watch;

use anyhow::Result;

use super::compare::ImportComparison;
use super::job::{ImportJob, StopRequested};
use super::meter::ImportPhase;
use crate::net::resp_client::server_info::ServerInfo;
use pool::CopyAllAgain;
pub use pool::{check_members, check_names};
use receiver::ReplicaRefused;
pub use repair::PASSES_FILE;
use server::RedisMaster;
use spool::MasterSpool;
pub use switch::{undo_abandoned_switch, way_back};

/// Whether these servers continue the replication history that the import has followed, as a promoted replica does.
pub fn has_history(job: &ImportJob, masters: &[RedisMaster]) -> Result<bool> {
    let (Some(master), Some(head)) = (masters.first(), MasterSpool::stored_head(job, 0)?) else { return Ok(false) };
    let info = ServerInfo::ask(&mut master.endpoint().connect()?, "replication")?;
    Ok([info.history(), info.text("master_replid2")].contains(&head.history.as_str()))
}

/// Whether all masters are still fenced by a cutover.
pub fn are_fenced(masters: &[RedisMaster]) -> Result<bool> {
    masters.iter().try_fold(true, |all, master| Ok(all && switch::is_fenced(&master.endpoint())?))
}

/// Whether the source has refused replication, so that the importer cannot make it refuse writes either.
pub fn follows_by_passes(job: &ImportJob) -> bool {
    job.state().path.join(PASSES_FILE).exists()
}

/// Follows all masters until the import is stopped or, with `--switch`, until the cutover is complete.
pub fn follow(job: &ImportJob, masters: &[RedisMaster]) -> Result<ImportComparison> {
    if follows_by_passes(job) {
        return repair::follow(job, masters);
    }
    let spools = masters.iter().enumerate().map(|(part, master)| MasterSpool::open(job, master, part));
    let spools = spools.collect::<Result<Vec<_>>>()?;
    if job.state().path.join(pool::EMPTYING_FILE).exists() {
        pool::start_over(job, masters, &spools)?;
    }
    loop {
        match replicate(job, masters, &spools) {
            Err(error) if error.is::<CopyAllAgain>() => {
                tracing::warn!("one server was emptied or sends a new snapshot, so all are copied again");
                pool::start_over(job, masters, &spools)?;
            }
            Err(error) if error.is::<ReplicaRefused>() => {
                tracing::warn!("{error}. It is followed by comparing its keys, so only --switch proves the copy right");
                return repair::follow(job, masters);
            }
            outcome => return outcome,
        }
    }
}

fn replicate<'a>(
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    spools: &'a [MasterSpool<'a>],
) -> Result<ImportComparison> {
    // The import is not following until every master has been reached.
    (0..masters.len()).for_each(|part| job.meter.enter(part, ImportPhase::Connecting));
    masters.iter().for_each(guard::warn_if_abort_is_denied);
    if !job.args.switch && job.state().path.join(switch::SWITCH_FILE).exists() {
        tracing::warn!(
            "a cutover was started, so the source may refuse writes: --switch finishes it, and --release undoes it"
        );
    }
    // The first thread to exit stops all the others.
    let ending = |result: Result<()>| {
        job.set_halted(true);
        result.err()
    };
    let (switched, mut errors) = std::thread::scope(|scope| {
        let receivers = spools.iter().map(|spool| scope.spawn(move || ending(receiver::run(spool))));
        let followers = spools.iter().map(|spool| scope.spawn(move || ending(follower::run(spool))));
        let threads: Vec<_> = receivers.chain(followers).collect();
        let switched = job.args.switch.then(|| switch::run(job, masters, spools));
        if switched.is_some() {
            job.set_halted(true);
        }
        let errors = threads.into_iter().filter_map(|thread| thread.join().expect("a panic ends the process"));
        (switched, errors.filter(|error| !error.is::<StopRequested>()).collect::<Vec<_>>())
    });
    job.set_halted(false);
    match switched {
        Some(Ok(comparison)) => return Ok(comparison),
        Some(Err(error)) if !error.is::<StopRequested>() => errors.push(error),
        _ => {}
    }
    errors.iter().skip(1).for_each(|error| tracing::warn!("{error:#}"));
    Err(errors.into_iter().next().unwrap_or_else(|| StopRequested.into()))
}
