//! `pontoon import`: runs the [importer](crate::tools::import) on its own threads, shows its progress, and handles signals.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::cli::process::signals;
use crate::cli::{print, print_json};
use crate::net::lock;
use crate::protocol::prose::duration;
use crate::tools::import::account::{ACCOUNT_FILE, LeftOutGroup};
use crate::tools::import::args::ImportArgs;
use crate::tools::import::compare::ImportComparison;
use crate::tools::import::job::{ImportJob, KEPT_FILE, StopRequested};
use crate::tools::import::meter::MeterReading;
use crate::tools::import::{Ending, work};

const SHOW_INTERVAL: Duration = Duration::from_secs(1);

/// When the output is not a terminal, only one in this many progress lines is printed.
const LOGGED_ONE_IN: u64 = 10;

pub const EXIT_LEFT_OUT: u8 = 3;

/// The result of a run. The counts cover this run, while `left_out` covers the whole import.
#[derive(Serialize)]
struct Outcome {
    result: Ending,
    elapsed_ms: u64,
    keys: u64,
    kept: u64,
    /// The first of the keys that a merge has not copied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kept_examples: Vec<String>,
    commands: u64,
    libraries: u64,
    left_out: Vec<LeftOutGroup>,
    comparison: Option<ImportComparison>,
    /// Whether a cutover has left the source accepting writes, which are lost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    source_accepts_writes: bool,
    /// After a cutover (`--switch`): how to make each source server accept writes again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    way_back: Vec<String>,
}

pub async fn run(args: ImportArgs) -> Result<ExitCode> {
    let writes = !args.release && (args.switch || args.compare.is_none());
    let job = Arc::new(ImportJob::new(args, writes)?);
    let began = job.clock.now();
    let ended = watch(&job, work).await;
    let (result, comparison) = match ended {
        Err(error) if error.is::<StopRequested>() => (Ending::Stopped, None),
        ended => ended?,
    };
    let meter = &job.meter;
    let [keys, kept, commands, libraries] =
        [&meter.keys, &meter.kept, &meter.commands, &meter.libraries].map(|it| it.load(Relaxed));
    let (elapsed_ms, left_out) = (job.clock.now().since(began).as_millis() as u64, lock(&job.account).groups());
    let way_back = if result == Ending::Switched { crate::tools::import::redis::way_back(&job)? } else { Vec::new() };
    let kept_examples = lock(&job.kept).groups().into_iter().flat_map(|group| group.examples).collect();
    let source_accepts_writes = result == Ending::Switched && crate::tools::import::redis::follows_by_passes(&job);
    let outcome = Outcome {
        result,
        elapsed_ms,
        keys,
        kept,
        kept_examples,
        commands,
        libraries,
        left_out,
        comparison,
        source_accepts_writes,
        way_back,
    };
    if job.args.json {
        print_json(&outcome)?
    } else {
        print(&outcome.text(&job, writes))?
    }
    Ok(match result {
        Ending::Stopped if !meter.is_following() || job.args.switch => ExitCode::FAILURE,
        _ if outcome.comparison.is_some_and(|found| found.different + found.different_libraries > 0) => {
            ExitCode::FAILURE
        }
        _ if !outcome.left_out.is_empty() => ExitCode::from(EXIT_LEFT_OUT),
        _ => ExitCode::SUCCESS,
    })
}

/// Runs `work` on its own thread, shows the job's progress, and stops the job at a signal.
pub async fn watch<T: Send + 'static>(
    job: &Arc<ImportJob>,
    work: impl FnOnce(&ImportJob) -> Result<T> + Send + 'static,
) -> Result<T> {
    let (began, (tell, mut told)) = (job.clock.now(), tokio::sync::oneshot::channel());
    let worker = job.clone();
    let mut hangup = Box::pin(signals::hangup());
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
                ensure!(!std::mem::replace(&mut is_stopping, true), "stopped immediately. To resume the import, run \
                    the same command again");
                job.stop();
                signal = Box::pin(signals::stop());
            }
            // A closing session may send it twice, or together with SIGTERM, so it never counts as the second signal.
            () = &mut hangup => {
                job.stop();
                hangup = Box::pin(signals::hangup());
            }
            _ = ticks.tick() => {
                let before = reading;
                reading = job.meter.read(&before, job.clock.now().since(began), lock(&job.account).total());
                show(&reading, job.args.json, count % LOGGED_ONE_IN == 0 || before.phase != reading.phase);
                count += 1;
            }
        }
    };
    if count > 0 && !job.args.json && std::io::stderr().is_terminal() {
        let _ = write!(std::io::stderr(), "\r\x1b[K");
    }
    ended
}

/// Errors are ignored: a terminal that is gone must not end the process in the middle of a cutover.
fn show(reading: &MeterReading, json: bool, is_logged: bool) {
    let mut out = std::io::stderr();
    if json {
        let _ = print_json(reading);
    } else if out.is_terminal() {
        // Disable wrapping, so that the line can be overwritten.
        let _ = write!(out, "\x1b[?7l\r\x1b[K{}\x1b[?7h\r", reading.line());
    } else if is_logged {
        let _ = writeln!(out, "{}", reading.line());
    }
}

impl Outcome {
    fn text(&self, job: &ImportJob, writes: bool) -> String {
        let mut lines = self.comparison.as_ref().map(ImportComparison::lines).unwrap_or_default();
        lines.extend(self.left_out.iter().map(LeftOutGroup::line));
        let evicted = lock(&job.account).evicted();
        if writes && self.left_out.len() > usize::from(evicted > 0) {
            let except = if evicted > 0 { ", except the evicted keys" } else { "" };
            lines.push(format!("{} names them all{except}", job.args.state.join(ACCOUNT_FILE).display()));
        }
        if !self.kept_examples.is_empty() {
            let file = job.args.state.join(KEPT_FILE);
            let examples = self.kept_examples.join(", ");
            lines.push(format!(
                "not copied, because the cluster had them: {examples}; {} names them all",
                file.display()
            ));
        }
        lines.extend(self.way_back.iter().map(|line| format!("to go back: {line}")));
        if self.result == Ending::Stopped && !job.claimed().is_empty() && !job.meter.is_following() {
            lines.push("the copy may be incomplete: the importer was not following its source".to_owned());
        }
        let others = [(self.commands, "commands"), (self.libraries, "libraries"), (self.kept, "keys already existed")];
        let others: String =
            others.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}")).collect();
        let written = format!("{} keys{others}, in {}", self.keys, duration(self.elapsed_ms));
        let moved = job.claimed().into_iter().filter(|(source, target)| *source != target.number());
        let moved: String =
            moved.map(|(source, target)| format!(", where their database {source} is {target}")).collect();
        let to = &job.args.to;
        lines.extend(match self.result {
            Ending::Compared => None,
            Ending::Imported => Some(format!("imported {written}")),
            Ending::Switched if self.source_accepts_writes => Some(format!(
                "the source still accepts writes, and any that it gets from now on is lost: point clients at {to} now{moved}"
            )),
            Ending::Switched => {
                Some(format!("the source refuses writes, and all of them have arrived: point clients at {to} now{moved}"))
            }
            Ending::Released => Some("keys expire again".to_owned()),
            Ending::Stopped if job.claimed().is_empty() => Some("stopped".to_owned()),
            Ending::Stopped => Some(format!(
                "stopped after {written}. To resume the import, run the same command again; until it ends nothing \
                 expires in its databases, and clients cannot write there. --switch or --release ends it"
            )),
        });
        lines.join("\n")
    }
}
