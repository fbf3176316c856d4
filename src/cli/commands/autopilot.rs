//! `pontoon autopilot`: shows, previews, pauses and resumes the automatic placement of replicas and slots.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::flags::output::OutputFlag;
use crate::cli::status::autopilot::{AutopilotStatus, forecast, forecast_lines, loss_lines};
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::{Gathered, catalog_of};
use crate::cli::status::slots::SlotStatus;
use crate::cluster::client::operator::Operator;
use crate::cluster::scheduler::autopilot::{Facts, Forecast, Loss, losses};
use crate::protocol::internal::control::ControlRequest;
use crate::protocol::prose;
use crate::protocol::prose::date;
use crate::protocol::reports::autopilot::decision_text;
use crate::topology::catalog::autopilot::Decision;
use crate::topology::config::edit::{Edit, edited};
use crate::topology::flag_values::{duration, node_name};
use crate::topology::{Catalog, NodeName, ShardsConfig};

const NOT_AUTOMATIC: &str = "the accepted shards.toml has no [placement], so all replicas are placed by hand: \
    `pontoon reshard unpin` converts it";

/// `pontoon autopilot`.
#[derive(Clone, Debug, Args)]
pub struct AutopilotArgs {
    /// What to do [default: show what it is doing]
    #[command(subcommand)]
    action: Option<AutopilotAction>,
    #[command(flatten)]
    files: ClusterFiles,
    #[command(flatten)]
    output: OutputFlag,
}

#[derive(Clone, Debug, Subcommand)]
enum AutopilotAction {
    /// Print the last 100 decisions with their reasons
    Log,
    /// Dry run to the end state: the moves, their size, and what each loss would stop
    Plan {
        /// Plan as if these nodes were removed from the file, like n4,n5
        #[arg(long, value_name = "NODES", value_delimiter = ',', value_parser = node_name)]
        without: Vec<NodeName>,
    },
    /// Stop repair and balancing, or the repair of one node; removed nodes are still drained
    Pause {
        /// The node that is under maintenance [default: the whole cluster]
        #[arg(value_parser = node_name)]
        node: Option<NodeName>,
        /// Resume by itself after this time, like 30m or 2h [default: never]
        #[arg(long = "for", value_name = "TIME", value_parser = duration)]
        time: Option<Duration>,
    },
    /// End a pause
    Resume {
        /// The node whose pause ends [default: all pauses end]
        #[arg(value_parser = node_name)]
        node: Option<NodeName>,
    },
}

/// What `--json` prints without a subcommand.
#[derive(Serialize)]
struct Overview {
    /// Whether the file has `[placement]`.
    automatic: bool,
    #[serde(flatten)]
    status: Option<AutopilotStatus>,
    /// During a pause, what it would do otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    forecast: Option<Forecast>,
    losses: Vec<Loss>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slot_balance: Option<SlotStatus>,
}

/// What `--json` prints for `plan`.
#[derive(Serialize)]
struct Preview<'a> {
    #[serde(flatten)]
    forecast: &'a Forecast,
    /// The next decisions about slots and shards.
    slot_decisions: &'a [Decision],
}

/// What `--json` prints for `pause` and `resume`.
#[derive(Serialize)]
struct Paused<'a> {
    node: Option<&'a NodeName>,
    paused: bool,
    for_ms: Option<u64>,
}

pub async fn run(args: &AutopilotArgs) -> anyhow::Result<()> {
    let (operator, _, gathered) = args.files.gather("autopilot").await?;
    let catalog = catalog_of(&gathered)?;
    match &args.action {
        None => show(args.output, &gathered, catalog),
        Some(AutopilotAction::Log) => {
            let log = &catalog.autopilot.log;
            let lines = Vec::from_iter(log.iter().map(|it| format!("{} {}", date(it.at_ms), decision_text(it))));
            args.output.show(log, &if lines.is_empty() { "no decisions so far".to_owned() } else { lines.join("\n") })
        }
        Some(AutopilotAction::Plan { without }) => {
            ensure!(catalog.autopilot.placement.is_some(), NOT_AUTOMATIC);
            let forecast = forecast(&gathered, catalog, &after_removing(catalog, without)?);
            let slots = SlotStatus::of(catalog, &gathered);
            let mut lines = slots.as_ref().map_or_else(Vec::new, SlotStatus::preview_lines);
            if lines.is_empty() && forecast.moves.is_empty() {
                lines.push("nothing would move".to_owned());
            }
            lines.extend(forecast_lines(&forecast, true).into_iter().chain(loss_lines("in the end", &forecast.losses)));
            let slot_decisions = slots.as_ref().map_or(&[][..], |it| &it.report.planned);
            args.output.show(&Preview { forecast: &forecast, slot_decisions }, &lines.join("\n"))
        }
        Some(AutopilotAction::Pause { node, time }) => {
            pause(args.output, (&operator, &gathered), node.as_ref(), *time).await
        }
        Some(AutopilotAction::Resume { node }) => {
            pause(args.output, (&operator, &gathered), node.as_ref(), Some(Duration::ZERO)).await
        }
    }
}

fn show(output: OutputFlag, gathered: &Gathered, catalog: &Catalog) -> anyhow::Result<()> {
    let status = AutopilotStatus::of(catalog, gathered);
    let forecast = status.as_ref().filter(|it| !it.pauses.is_empty()).map(|_| forecast(gathered, catalog, catalog));
    let losses = losses(catalog, &Facts::of(catalog, gathered.reports()));
    let mut lines = status.as_ref().map_or_else(|| vec![NOT_AUTOMATIC.to_owned()], AutopilotStatus::lines);
    lines.extend(forecast.iter().flat_map(|forecast| forecast_lines(forecast, false)));
    let slot_balance = SlotStatus::of(catalog, gathered);
    lines.extend(slot_balance.iter().flat_map(|it| [it.lines(), it.preview_lines()].concat()));
    lines.extend(loss_lines("now", &losses));
    output.show(&Overview { automatic: status.is_some(), status, forecast, losses, slot_balance }, &lines.join("\n"))
}

/// The catalog after `pontoon reshard remove-node` for each of the nodes.
fn after_removing(catalog: &Catalog, nodes: &[NodeName]) -> anyhow::Result<Catalog> {
    let mut after = catalog.clone();
    for name in nodes {
        let file = ShardsConfig::parse(&after.config_text, "the accepted file")?;
        let edit = Edit::RemoveNode { name: name.clone(), shrink: false };
        let text = edited(&file, Some(&after), &edit, file.version + 1, file.version)?;
        after = after.after(&ShardsConfig::parse(&text, "the edited file")?).context("the edit would be refused")?;
    }
    Ok(after)
}

/// A time of zero ends the pause.
async fn pause(
    output: OutputFlag,
    (operator, gathered): (&Operator, &Gathered),
    node: Option<&NodeName>,
    time: Option<Duration>,
) -> anyhow::Result<()> {
    let for_ms = time.map(|time| time.as_millis() as u64);
    gathered.commit(operator, &ControlRequest::Pause { node: node.cloned(), for_ms }, "refused").await?;
    let what = node.map_or_else(|| "repair and balancing".to_owned(), |node| format!("the repair of {node}"));
    let text = match for_ms {
        Some(0) => format!("resumed {what}"),
        Some(ms) => format!("paused {what} for {}", prose::duration(ms)),
        None => format!("paused {what} until `pontoon autopilot resume`"),
    };
    output.show(&Paused { node, paused: for_ms != Some(0), for_ms: for_ms.filter(|ms| *ms > 0) }, &text)
}
