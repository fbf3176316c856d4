//! `pontoon import`: imports data from Redis, a file or a cache into the cluster, through a proxy (docs/guides/import.md).
//!
//! | file | purpose |
//! | --- | --- |
//! | `source` | the source and sink traits |
//! | `copy`, `compare` | the two sinks, for finite sources |
//! | `redis/` | a running Redis, read by replication or with `SCAN` |
//! | `files/` | an RDB or an AOF |
//! | `memcached`, `gobeansdb` | servers that speak memcached's protocol, with `text_protocol` and `key_list` |
//! | `indexes`, `libraries` | the search indexes and the functions of a source |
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
mod libraries;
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
    let Some(address) = args.sources.first() else {
        job.release()?;
        redis::undo_abandoned_switch(job)?;
        return Ok((Ending::Released, None));
    };
    let masters = find_masters(job)?;
    let mut source = open(job, address, &masters)?;
    if let Some(keys_max) = args.compare.filter(|_| !args.switch) {
        return Ok((Ending::Compared, Some(compare::run(job, source.as_mut(), keys_max)?)));
    }
    let chosen = [
        args.keys.as_ref().map(|path| format!(" --keys {}", path.display())),
        args.to.database.filter(|_| args.db.is_empty()).map(|database| format!(" --to /{database}")),
        (!args.db.is_empty()).then(|| job.map.flags()),
        args.pattern.as_ref().map(|pattern| format!(" --match {pattern:?}")),
        args.merge.then(|| " --merge".to_owned()),
        args.scan.then(|| " --scan".to_owned()),
    ];
    if !job.has_several_sources() && redis::has_history(job, &masters)? {
        job.rename_source(&address.to_string())?;
    }
    let mut comparison = None;
    let addresses = Vec::from_iter(args.sources.iter().map(ToString::to_string)).join(" ");
    let stage = job.begin(format!("{addresses}{}", chosen.into_iter().flatten().collect::<String>()))?;
    if matches!(address, SourceAddress::Redis { .. } | SourceAddress::Path(_)) {
        advice::warn_of_cluster_mode(job, &masters);
        advice::warn_of_eviction(job, &masters);
    }
    job.evictions.load(job)?;
    if stage == ImportStage::Open {
        job.evictions.poll(job)?;
        if !job.was_resumed() {
            redis::check_names(job, &masters)?;
        }
        if masters.is_empty() || args.merge || args.scan {
            copy_all(job, source.as_mut(), &masters)?;
        } else {
            comparison = Some(redis::follow(job, &masters)?);
        }
        job.evictions.settle(job)?;
    }
    job.complete()?;
    // A server may have accepted writes since the import completed, unless it is still fenced.
    let is_current = match stage {
        ImportStage::Open => true,
        _ if args.switch => !redis::follows_by_passes(job) && redis::are_fenced(&masters)?,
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

/// The servers that the sources name. Empty unless those are Redis servers.
fn find_masters(job: &ImportJob) -> Result<Vec<RedisMaster>> {
    let (mut masters, mut schemes) = (Vec::new(), Vec::new());
    for source in &job.args.sources {
        match source {
            SourceAddress::Redis { address, is_tls } => {
                ensure!(!schemes.contains(&!is_tls), "either all sources have TLS or none: use one scheme for them");
                schemes.push(*is_tls);
                masters.extend(RedisMaster::discover(&job.source_endpoint(address.to_string(), *is_tls)?)?);
            }
            _ if job.has_several_sources() => {
                bail!("only Redis servers can be imported together: import {source} with --merge")
            }
            _ if job.args.switch => bail!("--switch is for a running Redis"),
            _ => {}
        }
    }
    if job.has_several_sources() {
        redis::check_members(&masters)?;
    }
    Ok(masters)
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
