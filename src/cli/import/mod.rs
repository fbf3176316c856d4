//! `pontoon import`: brings the data of a Redis, a file or a cache into the cluster, through a proxy (docs/import.md).
//!
//! | file | job |
//! | --- | --- |
//! | `source` | what a source is: it hands keys to a sink |
//! | `copy`, `compare` | the two sinks, for sources that have an end |
//! | `redis/` | a running Redis: as its replica, or by `SCAN` |
//! | `files/` | an RDB or an AOF |
//! | `memcached`, `gobeansdb` | servers that speak memcached's protocol, with `text_protocol` and `key_list` |
//! | `writer`, `window`, `connection` | the pipeline into the cluster |
//! | `job`, `state`, `account`, `meter` | what all threads share, and what outlives a run |
//!
//! The work is done by threads that block. This one shows their progress, and takes signals.

mod account;
pub mod args;
mod compare;
mod connection;
mod copy;
mod files;
mod gobeansdb;
mod job;
mod key_list;
mod memcached;
mod meter;
mod redis;
mod source;
mod state;
mod text_protocol;
mod window;
mod writer;

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde::Serialize;

use super::progress::duration;
use super::{print, print_json, signals};
use account::{ACCOUNT_FILE, LeftOutGroup};
use args::{ImportArgs, SourceAddress};
use compare::ImportComparison;
use connection::Doorway;
use job::{ImportJob, ImportStage, StopAsked};
use meter::{ImportPhase, MeterReading};
use redis::ReplicaRefused;
use redis::scan::RedisScan;
use redis::server::RedisMaster;
use source::KeySource;

const SHOW_INTERVAL: Duration = Duration::from_secs(1);
/// Where lines stay, as in a log, one of so many is shown.
const LOGGED_ONE_IN: u64 = 10;
const EXIT_LEFT_OUT: u8 = 3;

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Ending {
    Imported,
    Switched,
    Compared,
    Released,
    Stopped,
}

/// The result of a run. Counts are those of this run, the account is that of the whole import.
#[derive(Serialize)]
struct Outcome {
    result: Ending,
    elapsed_ms: u64,
    keys: u64,
    kept: u64,
    commands: u64,
    libraries: u64,
    left_out: Vec<LeftOutGroup>,
    comparison: Option<ImportComparison>,
    /// After a switch: how each server of the source is opened again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    way_back: Vec<String>,
}

pub async fn run(args: ImportArgs) -> Result<ExitCode> {
    let writes = !args.release && (args.switch || args.compare.is_none());
    let job = Arc::new(ImportJob::new(args, writes)?);
    let (began, (tell, mut told)) = (job.clock.now(), tokio::sync::oneshot::channel());
    let worker = job.clone();
    std::thread::Builder::new().name("pontoon-import".to_owned()).spawn(move || tell.send(work(&worker)))?;
    let mut ticks = tokio::time::interval(SHOW_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticks.tick().await;
    let (mut reading, mut count, mut signal) = (MeterReading::default(), 0, Box::pin(signals::stop()));
    let mut is_stopping = false;
    let ended = loop {
        tokio::select! {
            ended = &mut told => break ended?,
            () = &mut signal => {
                ensure!(!std::mem::replace(&mut is_stopping, true), "stopped at once. Said again, the import goes on");
                job.stop();
                signal = Box::pin(signals::stop());
            }
            _ = ticks.tick() => {
                let before = reading;
                reading = job.meter.read(&before, job.clock.now().since(began), lock(&job.account).total());
                show(&reading, job.args.json, count % LOGGED_ONE_IN == 0 || before.phase != reading.phase)?;
                count += 1;
            }
        }
    };
    if count > 0 && !job.args.json && std::io::stderr().is_terminal() {
        let _ = write!(std::io::stderr(), "\r\x1b[K");
    }
    let (result, comparison) = match ended {
        Err(error) if error.is::<StopAsked>() => (Ending::Stopped, None),
        ended => ended?,
    };
    let meter = &job.meter;
    let [keys, kept, commands, libraries] =
        [&meter.keys, &meter.kept, &meter.commands, &meter.libraries].map(|it| it.load(Relaxed));
    let (elapsed_ms, left_out) = (job.clock.now().since(began).as_millis() as u64, lock(&job.account).groups());
    let way_back = if result == Ending::Switched { redis::way_back(&job)? } else { Vec::new() };
    let outcome = Outcome { result, elapsed_ms, keys, kept, commands, libraries, left_out, comparison, way_back };
    if job.args.json {
        print_json(&outcome)?
    } else {
        print(&outcome.text(&job, writes))?
    }
    Ok(match result {
        Ending::Stopped if meter.phase() == ImportPhase::Following && !job.args.switch => ExitCode::SUCCESS,
        Ending::Stopped => ExitCode::FAILURE,
        _ if outcome.comparison.is_some_and(|found| found.different > 0) => ExitCode::FAILURE,
        _ if !outcome.left_out.is_empty() => ExitCode::from(EXIT_LEFT_OUT),
        _ => ExitCode::SUCCESS,
    })
}

fn work(job: &ImportJob) -> Result<(Ending, Option<ImportComparison>)> {
    let args = &job.args;
    let Some(address) = &args.source else {
        job.databases().try_for_each(|database| job.ask(database, &["IMPORT.RELEASE"]).map(drop))?;
        return Ok((Ending::Released, None));
    };
    let masters = match address {
        SourceAddress::Redis { address, is_tls } => {
            let logins = &args.logins;
            let (password, tls) = (logins.source_password_file.as_deref(), logins.source_tls.as_deref());
            RedisMaster::discover(&Doorway::new(
                address.to_string(),
                logins.source_user.as_deref(),
                password,
                tls,
                *is_tls,
            )?)?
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
    if stage == ImportStage::Open {
        if masters.is_empty() || args.merge || args.scan {
            copy::run(job, source.as_mut())?;
        } else {
            match redis::follow(job, &masters) {
                Err(error) if error.is::<ReplicaRefused>() && !args.switch => {
                    tracing::warn!("{error}. It is read by SCAN, so writes that come meanwhile may be missed");
                    copy::run(job, source.as_mut())?;
                }
                followed => comparison = Some(followed?),
            }
        }
    }
    job.complete()?;
    // A server may have taken writes since. Only one that is still fenced surely has not.
    let is_current = match stage {
        ImportStage::Open => true,
        _ if args.switch => redis::are_fenced(&masters)?,
        ImportStage::Ending => true,
        ImportStage::Ended => masters.is_empty() && copy::is_unchanged(job, source.as_ref())?,
    };
    ensure!(
        is_current,
        "an import from there is complete, and the source has changed since, or may have: empty its databases to import it anew, or add to them with --merge"
    );
    Ok((if args.switch { Ending::Switched } else { Ending::Imported }, comparison))
}

/// The reader of a source. `masters` are those of a Redis.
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

fn show(reading: &MeterReading, json: bool, is_logged: bool) -> Result<()> {
    let mut out = std::io::stderr();
    if json {
        print_json(reading)?;
    } else if out.is_terminal() {
        // Without wrapping, so that the line can be written over.
        let _ = write!(out, "\x1b[?7l\r\x1b[K{}\x1b[?7h\r", reading.line());
    } else if is_logged {
        let _ = writeln!(out, "{}", reading.line());
    }
    Ok(())
}

impl Outcome {
    fn text(&self, job: &ImportJob, writes: bool) -> String {
        let mut lines = self.comparison.as_ref().map(ImportComparison::lines).unwrap_or_default();
        lines.extend(self.left_out.iter().map(LeftOutGroup::line));
        if writes && !self.left_out.is_empty() {
            lines.push(format!("{} names them all", job.args.state.join(ACCOUNT_FILE).display()));
        }
        lines.extend(self.way_back.iter().map(|line| format!("to go back: {line}")));
        let others =
            [(self.commands, "commands"), (self.libraries, "libraries"), (self.kept, "keys were there already")];
        let others: String =
            others.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}")).collect();
        let (written, to) = (format!("{} keys{others}, in {}", self.keys, duration(self.elapsed_ms)), &job.args.to);
        lines.extend(match self.result {
            Ending::Compared => None,
            Ending::Imported => Some(format!("imported {written}")),
            Ending::Switched => Some(format!("the source refuses writes, and all of them have arrived: point clients at {to} now")),
            Ending::Released => Some("keys expire again".to_owned()),
            Ending::Stopped if job.claimed().is_empty() => Some("stopped".to_owned()),
            Ending::Stopped => Some(format!(
                "stopped after {written}. Said again, the import goes on; until it ends nothing expires in its databases"
            )),
        });
        lines.join("\n")
    }
}

/// A panic ends the process, so no lock is ever found poisoned.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
