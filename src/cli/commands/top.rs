//! `pontoon top`: the dashboard in a terminal, refreshed every second. If the output is not a terminal, frames are printed in sequence.

use std::io::{ErrorKind, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use tokio::sync::watch;

use crate::cli::dashboard::overview::poller::{ClusterPoller, ClusterSnapshot};
use crate::cli::dashboard::overview::text::WIDTH_DEFAULT;
use crate::cli::diagnosis::Severity;
use crate::cli::diagnosis::sheet::{Emphasis, TextSheet};
use crate::cli::flags::output::OutputFlag;
use crate::cli::process::signals;
use crate::cli::process::terminal::{self, FullScreen, Keypress};
use crate::cli::status::cluster_files::ClusterFiles;

const INTERVAL: Duration = Duration::from_secs(1);

/// `pontoon top`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("json", |arg| arg.help("Print each snapshot as a line of JSON")))]
pub struct TopArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    /// Show only shards and processes whose names contain this, and the shards on the node with this name
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub find: String,
    /// Print one snapshot and exit, with code 1 if there is a critical problem
    #[arg(long)]
    pub once: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

pub async fn run(args: &TopArgs) -> anyhow::Result<()> {
    let mut poller = ClusterPoller::new("top", args.files.clone())?;
    if args.once {
        let snapshot = poller.look().await;
        crate::cli::print(&picture(args, &snapshot)?)?;
        return match snapshot.overview.troubles.first().filter(|trouble| trouble.severity == Severity::Critical) {
            Some(trouble) => bail!("{}", trouble.says.escape_debug()),
            None => Ok(()),
        };
    }
    let (sender, snapshots) = watch::channel(None);
    let look = async {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            sender.send_replace(Some(poller.look().await));
        }
    };
    let show = async {
        if !args.output.json && std::io::stdout().is_terminal() {
            draw(args, snapshots).await
        } else {
            list(args, snapshots).await
        }
    };
    tokio::select! {
        never = look => never,
        shown = show => shown,
        () = signals::stop() => Ok(()),
    }
}

fn picture(args: &TopArgs, snapshot: &ClusterSnapshot) -> anyhow::Result<String> {
    if args.output.json {
        return Ok(serde_json::to_string(&snapshot.overview)?);
    }
    let width = terminal::size().map_or(WIDTH_DEFAULT, |(_, columns)| columns);
    Ok(TextSheet::new(width).overview(&snapshot.overview, &args.find).text())
}

/// Prints each snapshot until the pipe is closed.
async fn list(args: &TopArgs, mut snapshots: watch::Receiver<Option<Arc<ClusterSnapshot>>>) -> anyhow::Result<()> {
    loop {
        snapshots.changed().await?;
        let Some(snapshot) = snapshots.borrow_and_update().clone() else { continue };
        match writeln!(std::io::stdout(), "{}", picture(args, &snapshot)?) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written?,
        }
    }
}

/// Redraws the screen for each snapshot until the user types `q`.
async fn draw(args: &TopArgs, mut snapshots: watch::Receiver<Option<Arc<ClusterSnapshot>>>) -> anyhow::Result<()> {
    let mut screen = FullScreen::enter()?;
    let has_colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let (mut top, mut left) = (0_usize, 0_usize);
    loop {
        let key = tokio::select! {
            changed = snapshots.changed() => changed.map(|()| None)?,
            key = screen.next() => key,
        };
        let Some(snapshot) = snapshots.borrow_and_update().clone() else { continue };
        let (rows, columns) = terminal::size().unwrap_or((24, 80));
        let lines = TextSheet::new(columns).overview(&snapshot.overview, &args.find).lines;
        let (shown, step) = (rows.saturating_sub(1).max(1), columns / 2);
        (top, left) = match key {
            Some(Keypress::Quit) => return Ok(()),
            Some(Keypress::Up) => (top.saturating_sub(1), left),
            Some(Keypress::Down) => (top + 1, left),
            Some(Keypress::PageUp) => (top.saturating_sub(shown), left),
            Some(Keypress::PageDown) => (top + shown, left),
            Some(Keypress::Left) => (top, left.saturating_sub(step)),
            Some(Keypress::Right) => (top, left + step),
            None => (top, left),
        };
        let widest = lines.iter().map(|(_, line)| line.chars().count()).max().unwrap_or(0);
        (top, left) = (top.min(lines.len().saturating_sub(shown)), left.min(widest.saturating_sub(columns)));
        let styled = lines.iter().skip(top).take(shown).map(|(emphasis, line)| {
            (style(*emphasis, has_colours), line.chars().skip(left).take(columns).collect::<String>())
        });
        let last = (top + shown).min(lines.len());
        let help = format!("lines {} to {last} of {}    arrows and space: more    q: quit", top + 1, lines.len());
        screen.draw(styled, &help.chars().take(columns.saturating_sub(1)).collect::<String>())?;
    }
}

/// The ECMA-48 SGR parameters for an emphasis.
const fn style(emphasis: Emphasis, has_colours: bool) -> &'static str {
    match emphasis {
        Emphasis::By(Severity::Fine) => "0",
        Emphasis::By(Severity::Warning) if has_colours => "33",
        Emphasis::By(Severity::Critical) if has_colours => "1;31",
        _ => "1",
    }
}
