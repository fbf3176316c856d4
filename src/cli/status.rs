//! `pontoon status`: what the cluster looks like now.

use anyhow::bail;

use super::args::StatusArgs;
use super::gather::gather;
use super::report::StatusReport;
use super::{print, print_json, redis, watch};
use crate::cluster_view::accepted::AcceptedFile;
use crate::net::Clock;
use crate::topology::ShardsFile;

pub async fn run(args: &StatusArgs) -> anyhow::Result<()> {
    if args.watch {
        return watch::run(args).await;
    }
    let config = match AcceptedFile::beside(&args.config).load(&args.config)? {
        (ShardsFile::Cluster(config), _) => config,
        (ShardsFile::Redis(config), refused) => return redis::status(&config, refused, args.json).await,
    };
    let operator = args.secret.operator("status", &args.config)?;
    let gathered = gather(&operator, &config).await;
    let report = StatusReport::of(&gathered).beside(&gathered, &config);
    if args.json {
        print_json(&report)?;
    } else {
        let tls = report.tls.lines(Clock::system().wall().get() / 1000);
        print(&format!("{}\n{}", report.table(), tls.join("\n")))?;
    }
    if gathered.is_silent() {
        bail!("no node answered");
    }
    Ok(())
}
