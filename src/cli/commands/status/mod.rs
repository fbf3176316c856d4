//! `pontoon status`: prints the current state of the cluster.

pub mod watch;

use anyhow::bail;

use crate::cli::args::StatusArgs;
use crate::cli::diagnosis::sheet::TextSheet;
use crate::cli::diagnosis::troubles::Trouble;
use crate::cli::diagnosis::{ClusterFacts, Finding, StatusWithTroubles, findings};
use crate::cli::status::gather::{ClusterQuery, START_DEV};
use crate::cli::status::report::StatusReport;
use crate::cli::{print, print_json};
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::config_file::all_may_read;
use crate::net::Clock;
use crate::topology::ShardsFile;

pub async fn run(args: &StatusArgs) -> anyhow::Result<()> {
    if args.watch {
        return watch::run(args).await;
    }
    let config = match AcceptedFile::beside(&args.files.config).load(&args.files.config)? {
        (ShardsFile::Cluster(config), _) => config,
        (ShardsFile::Groups(config), refused) => {
            return super::groups::status(&config, refused, args.output.json).await;
        }
    };
    let operator = args.files.operator("status")?;
    let (gathered, insights) =
        ClusterQuery { operator: &operator, known: None, events: Some(0), samples: 0 }.gather(&config).await;
    let (report, now_ms) = (StatusReport::of(&gathered).beside(&gathered, &config), Clock::system().wall().get());
    let facts = ClusterFacts::of(&gathered, &insights, &report, now_ms);
    let mut troubles = facts.troubles();
    let mut notes = report.tls.lines(now_ms / 1000);
    let secret = args.files.secret_path()?;
    if all_may_read(&secret) == Some(true) {
        notes.push(format!("warning: the secret {0} is world-readable: chmod o= {0}", secret.display()));
    }
    let verdict = [findings::clients(&facts, &troubles), findings::data(&facts, &troubles)];
    if gathered.is_stopped_dev() && !args.output.json {
        // There is one for each node, and they all have the same cure.
        troubles.clear();
    }
    notes.extend(facts.weak_points().into_iter().map(|(says, advice)| format!("{says}: {advice}")));
    let text = || format!("{}\n{}", report.text(args.verbose), notes.join("\n"));
    show(&report, &verdict, text, &troubles, args.output.json)?;
    if let Some(missing) = report.missing_for_production().filter(|_| !args.output.json && !gathered.is_of_dev) {
        print(&missing)?;
    }
    gathered.check_no_tie()?;
    if gathered.is_stopped_dev() {
        bail!("no node answered: {START_DEV}");
    }
    if gathered.is_silent() {
        bail!("no node answered");
    }
    Ok(())
}

/// Prints the status of a Raft cluster or of Redis groups. The verdict comes first, and problems last, so that they stay on screen.
pub fn show(
    status: &impl serde::Serialize,
    [clients, data]: &[Finding; 2],
    text: impl Fn() -> String,
    troubles: &[Trouble],
    json: bool,
) -> anyhow::Result<()> {
    if json {
        return print_json(&StatusWithTroubles { status, troubles });
    }
    let width = crate::cli::process::terminal::size().map_or(usize::MAX, |(_, columns)| columns);
    let troubles = TextSheet::new(width).troubles(troubles, Clock::system().wall().get()).text();
    let verdict = TextSheet::new(width).verdict(clients, data).text();
    print(&format!("{verdict}\n{}\n\n{troubles}", text().trim_end()))
}
