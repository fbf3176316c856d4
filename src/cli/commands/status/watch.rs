//! `pontoon status --watch`: shows ongoing changes continuously. It redraws in place on a terminal, and otherwise prints a line for each
//! change. With `--json`, it prints the whole status as one line per poll.

use std::fmt::Write as _;
use std::io::IsTerminal;
use std::time::Duration;

use crate::cli::args::StatusArgs;
use crate::cli::process::terminal;
use crate::cli::status::gather::{ClusterQuery, Gathered};
use crate::cli::status::progress::ClusterProgress;
use crate::cli::status::report::StatusReport;
use crate::cli::{print, print_json};
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::config_file;
use crate::topology::ShardsConfig;

const INTERVAL: Duration = Duration::from_secs(1);
const BAR_CELLS: usize = 40;
/// The width to assume if the terminal does not report one.
const COLUMNS_DEFAULT: usize = 80;

pub async fn run(args: &StatusArgs) -> anyhow::Result<()> {
    let config = config_file::load_cluster(&args.files.config)?;
    let operator = args.files.operator("status")?;
    let interval = Duration::from_millis(args.interval_ms);
    // Wait for any version: the operator's file may never be accepted.
    watch(&operator, &config, interval, args.output.json, args.until_settled.then_some(0)).await
}

/// Shows progress until the file is accepted and all changes are complete.
pub async fn until_settled(operator: &Operator, config: &ShardsConfig, json: bool) -> anyhow::Result<()> {
    watch(operator, config, INTERVAL, json, Some(config.version)).await
}

/// Returns once version `settled_at` is accepted and all changes are complete. With `None`, runs forever.
async fn watch(
    operator: &Operator,
    config: &ShardsConfig,
    interval: Duration,
    json: bool,
    settled_at: Option<u64>,
) -> anyhow::Result<()> {
    let mut screen = Screen { drawn_lines: 0, is_terminal: std::io::stdout().is_terminal(), last: String::new() };
    // The next poll may reach only nodes with an older catalog, which must not turn the progress back.
    let mut known = None;
    loop {
        let (gathered, _) =
            ClusterQuery { operator, known: known.as_ref(), events: None, samples: 0 }.gather(config).await;
        let report = StatusReport::of(&gathered).beside(&gathered, config);
        if json {
            print_json(&report)?;
        } else {
            screen.show(&picture(&gathered, &report, screen.is_terminal))?;
        }
        if settled_at.is_some_and(|version| report.is_settled(version)) {
            return Ok(());
        }
        known = gathered.catalog;
        tokio::time::sleep(interval).await;
    }
}

/// The lines to show for one poll.
fn picture(gathered: &Gathered, report: &StatusReport, with_bar: bool) -> Vec<String> {
    if gathered.is_stopped_dev() {
        return vec![format!("no node answered: {}", crate::cli::status::gather::START_DEV)];
    } else if gathered.is_silent() {
        return vec![format!("no node answered: {}", gathered.first_problem().unwrap_or("there is none"))];
    } else if gathered.catalog.is_none() {
        return vec!["the nodes that answer belong to no cluster".to_owned()];
    }
    let (progress, mut lines) = (&report.progress, Vec::new());
    if let Some(summary) = progress.summary() {
        if with_bar {
            lines.push(bar(progress));
        }
        lines.push(summary);
    }
    lines.extend(report.remarks());
    lines.extend(report.leaderless().iter().map(|shard| format!("shard {shard} has no leader that answers")));
    if lines.is_empty() {
        lines.push(format!("version {}: no change is in progress", report.version));
    }
    let troubled = gathered.answers.iter().zip(&report.nodes);
    lines
        .extend(troubled.filter_map(|(it, node)| Some(format!("node {}: {}", it.target.node, node.problem.as_ref()?))));
    lines
}

fn bar(progress: &ClusterProgress) -> String {
    let part = progress.part_done();
    let full = ((part * BAR_CELLS as f64) as usize).min(BAR_CELLS);
    // Round down, so that 100% means complete.
    format!("[{}{}] {}%", "#".repeat(full), ".".repeat(BAR_CELLS - full), (part * 100.0) as u32)
}

struct Screen {
    is_terminal: bool,
    /// The number of lines in the previous frame.
    drawn_lines: usize,
    last: String,
}

impl Screen {
    fn show(&mut self, lines: &[String]) -> anyhow::Result<()> {
        if !self.is_terminal {
            let line = lines.join("; ");
            if line != self.last {
                print(&line)?;
                self.last = line;
            }
            return Ok(());
        }
        let columns = terminal::size().map_or(COLUMNS_DEFAULT, |(_, columns)| columns).max(20);
        let mut out = String::new();
        if self.drawn_lines > 0 {
            // Move the cursor to the start of the previous frame, and clear everything below.
            write!(out, "\x1b[{}F\x1b[J", self.drawn_lines)?;
        }
        for line in lines {
            // Truncate: a wrapped line would break the line count.
            let shown: String = line.chars().take(columns - 1).collect();
            writeln!(out, "{shown}")?;
        }
        self.drawn_lines = lines.len();
        Ok(terminal::write(&out)?)
    }
}
