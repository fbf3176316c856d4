//! `pontoon verify`: checks that all replicas of every shard are identical, by comparing digests of their states at the same log position.
//! The cluster keeps serving meanwhile.
//!
//! | exit code | meaning |
//! | --- | --- |
//! | 0 | all replicas of all shards are identical |
//! | 1 | there are differences: slots and keys are named |
//! | 2 | no difference was found, but not all replicas could be compared: the reasons are reported |

mod collect;
mod compare;
mod deadline;
mod report;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::cli::args::VerifyArgs;
use crate::cli::status::gather::{Gathered, catalog_of, gather};
use crate::cluster::reload::config_file;
use crate::net::{Clock, Entropy, Moment, concurrently};
use crate::protocol::reports::verification::Verdict;
use crate::topology::ShardRecord;
use collect::{ASK_INTERVAL, Subject, UNREACHABLE_TIMEOUT, Verifier};
use deadline::Deadline;
use report::{Report, ShardOutcome};

/// The number of shards compared concurrently. Each comparison makes the shard's replicas read all their data.
const SHARDS_AT_ONCE: usize = 4;
/// The exit code if not all replicas could be compared, also because of an error.
pub const INCOMPLETE: u8 = 2;

/// Runs the comparison, and returns the verdict as an exit code.
pub async fn run(args: &VerifyArgs) -> anyhow::Result<ExitCode> {
    Ok(match verify(args).await? {
        Verdict::Identical => ExitCode::SUCCESS,
        Verdict::Different => ExitCode::from(1),
        Verdict::Incomplete => ExitCode::from(INCOMPLETE),
    })
}

async fn verify(args: &VerifyArgs) -> anyhow::Result<Verdict> {
    let config = config_file::load_cluster(&args.files.config)?;
    let clock = Clock::system();
    let deadline = Deadline::after(Duration::from_millis(args.timeout_ms), clock.clone());
    let operator = args.files.operator("verify")?;
    let mut gathered = gather(&operator, &config).await;
    // Nodes under load, or just starting, may need a moment to answer.
    let silent_until = clock.now() + UNREACHABLE_TIMEOUT.min(deadline.left());
    while gathered.is_silent() && clock.now() < silent_until {
        sleep(ASK_INTERVAL).await;
        gathered = gather(&operator, &config).await;
    }
    let catalog = catalog_of(&gathered)?;
    let has_disk = catalog.memory.config.has_disk();
    let asker = Verifier { operator, clock: clock.clone(), entropy: Entropy::system(), deadline, has_disk };
    let subjects = catalog.data_shards().iter().map(|record| subject(&gathered, record)).collect();
    let outcomes = verify_all(&asker, subjects).await;
    let report = Report::of(outcomes, clock.now().since(Moment::default()).as_millis() as u64);
    args.output.show(&report, &report.text())?;
    Ok(report.verdict)
}

/// Resolves a shard's replicas to addresses. Every replica has one, because the catalog records both in one entry.
fn subject(gathered: &Gathered, record: &ShardRecord) -> Subject {
    let targets = record.replicas.iter().filter_map(|replica| gathered.target(&replica.node).cloned()).collect();
    Subject { shard: record.id, name: record.name.clone(), targets }
}

async fn verify_all(asker: &Verifier, subjects: Vec<Subject>) -> Vec<ShardOutcome> {
    let permits = Arc::new(Semaphore::new(SHARDS_AT_ONCE));
    let verify = |subject: Subject| {
        let (asker, permits) = (asker.clone(), Arc::clone(&permits));
        async move {
            let _permit = permits.acquire().await;
            asker.verify(&subject).await
        }
    };
    concurrently(subjects.into_iter().map(verify).collect()).await
}
