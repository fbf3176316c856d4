//! `pontoon import`: imports data from Redis, a file or a cache into the cluster, through a proxy (docs/guides/import.md).
//!
//! | file | purpose |
//! | --- | --- |
//! | `source` | the source and sink traits |
//! | `copy`, `compare` | the two sinks, for finite sources |
//! | `redis/` | a running Redis, read by replication or by `SCAN` |
//! | `files/` | an RDB or an AOF |
//! | `memcached`, `gobeansdb` | servers that speak memcached's protocol, with `text_protocol` and `key_list` |
//! | `indexes` | the search indexes of a server |
//! | `put_back` | a replayed backup, for `pontoon restore --to` |
//! | `writer`, `window`, `connection`, `backoff` | pipelined writes to the cluster, with backpressure and retries |
//! | `job`, `state`, `account`, `evictions`, `meter` | the state that threads share, and the state that persists across runs |
//! | `advice` | errors and warnings that name a flag |
//!
//! Blocking threads do the work. `cli/commands/import.rs` shows their progress and handles signals.

pub mod account;
mod advice;
pub mod args;
mod backoff;
pub mod compare;
pub mod connection;
mod copy;
mod evictions;
pub mod files;
mod gobeansdb;
pub mod indexes;
pub mod job;
mod key_list;
mod memcached;
pub mod meter;
pub mod put_back;
pub mod redis;
pub mod shrink;
mod source;
mod state;
mod text_protocol;
mod window;
mod writer;

use anyhow::{Result, bail, ensure};
use serde::Serialize;

use advice::Side;
use args::SourceAddress;
use compare::ImportComparison;
use job::{ImportJob, ImportStage};
use redis::ReplicaRefused;
use redis::scan::RedisScan;
use redis::server::RedisMaster;
use source::KeySource;

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Ending {
    Imported,
    Switched,
    Compared,
    Released,
    Stopped,
}

pub fn work(job: &ImportJob) -> Result<(Ending, Option<ImportComparison>)> {
    run(job).map_err(|error| advice::with_login_advice(error, Side::Source))
}

fn run(job: &ImportJob) -> Result<(Ending, Option<ImportComparison>)> {
    let args = &job.args;
    let Some(address) = &args.source else {
        job.databases().try_for_each(|database| job.ask(database, &["IMPORT.RELEASE"]).map(drop))?;
        redis::undo_abandoned_switch(job)?;
        return Ok((Ending::Released, None));
    };
    let masters = match address {
        SourceAddress::Redis { address, is_tls } => {
            RedisMaster::discover(&job.source_endpoint(address.to_string(), *is_tls)?)?
        }
        _ if args.switch => bail!("--switch is for a running Redis"),
        _ => Vec::new(),
    };
    let mut source = open(job, address, &masters)?;
    if let Some(keys_max) = args.compare.filter(|_| !args.switch) {
        return Ok((Ending::Compared, Some(compare::run(job, source.as_mut(), keys_max)?)));
    }
    let chosen = [
        args.keys.as_ref().map(|path| format!(" --keys {}", path.display())),
        args.db.map(|database| format!(" --db {database}")),
        args.pattern.as_ref().map(|pattern| format!(" --match {pattern:?}")),
        args.merge.then(|| " --merge".to_owned()),
        args.scan.then(|| " --scan".to_owned()),
    ];
    if redis::has_history(job, &masters)? {
        job.rename_source(&address.to_string())?;
    }
    let mut comparison = None;
    let stage = job.begin(format!("{address}{}", chosen.into_iter().flatten().collect::<String>()))?;
    if matches!(address, SourceAddress::Redis { .. } | SourceAddress::Path(_)) {
        advice::warn_of_cluster_mode(job, &masters);
    }
    job.evictions.load(job)?;
    if stage == ImportStage::Open {
        job.evictions.poll(job)?;
        if masters.is_empty() || args.merge || args.scan {
            copy_all(job, source.as_mut(), &masters)?;
        } else {
            match redis::follow(job, &masters) {
                Err(error) if error.is::<ReplicaRefused>() => {
                    bail!(
                        "{error}. Stop the writes to it, and copy it once with --scan, which misses concurrent writes"
                    )
                }
                followed => comparison = Some(followed?),
            }
        }
        job.evictions.settle(job)?;
    }
    job.complete()?;
    // A server may have accepted writes since the import completed, unless it is still fenced.
    let is_current = match stage {
        ImportStage::Open => true,
        _ if args.switch => redis::are_fenced(&masters)?,
        ImportStage::Ending => true,
        ImportStage::Ended => masters.is_empty() && copy::is_unchanged(job, source.as_ref())?,
    };
    ensure!(
        is_current,
        "an import from that source is complete, and the source has changed since, or may have: empty its databases to \
         import it again, or add to them with --merge"
    );
    Ok((if args.switch { Ending::Switched } else { Ending::Imported }, comparison))
}

fn copy_all(job: &ImportJob, source: &mut dyn KeySource, masters: &[RedisMaster]) -> Result<()> {
    copy::run(job, source)?;
    masters.iter().try_for_each(|master| indexes::copy_indexes(job, master))
}

/// Opens the reader for a source. `masters` is empty unless the source is Redis.
fn open<'a>(
    job: &'a ImportJob,
    address: &SourceAddress,
    masters: &'a [RedisMaster],
) -> Result<Box<dyn KeySource + 'a>> {
    let takes_names = matches!(address, SourceAddress::Memcached(_) | SourceAddress::GoBeansDb(_));
    ensure!(takes_names || job.args.keys.is_none(), "--keys is for memcached:// and gobeansdb://");
    Ok(match address {
        SourceAddress::Redis { .. } => Box::new(RedisScan::new(job, masters)),
        SourceAddress::Memcached(address) => Box::new(memcached::MemcachedSource::open(job, address)?),
        SourceAddress::GoBeansDb(address) => Box::new(gobeansdb::GoBeansDbSource::open(job, address)?),
        SourceAddress::Path(path) => Box::new(files::RedisFiles::check(job, path)?),
    })
}
