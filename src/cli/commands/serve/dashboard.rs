//! `pontoon dashboard`: serves the [dashboard](crate::cli::dashboard) over HTTP.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Args;
use tokio::net::TcpListener;

use crate::cli::announce;
use crate::cli::args::listen_address;
use crate::cli::dashboard::overview::poller::ClusterPoller;
use crate::cli::dashboard::web::gate::DashboardAuth;
use crate::cli::dashboard::web::routes::Site;
use crate::cli::dashboard::web::runbooks::Manual;
use crate::cli::process::{signals, systemd};
use crate::cli::status::cluster_files::ClusterFiles;
use crate::net::Entropy;
use crate::net::http::{self, HttpLimits};
use crate::net::listen::listen_single;
use crate::protocol::prose::os_reason;
use crate::topology::password::masked;

/// The exchange timeout is long because a plan preview waits for unresponsive nodes.
const LIMITS: HttpLimits = HttpLimits { connections_max: 256, exchange_max: Duration::from_secs(60) };

/// `pontoon dashboard`.
#[derive(Clone, Debug, Args)]
pub struct DashboardArgs {
    #[command(flatten)]
    pub files: ClusterFiles,
    /// Address to listen on for browsers
    #[arg(long, env = "PONTOON_LISTEN", default_value = "127.0.0.1:7379", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// File with the dashboard's access key, created if missing [default: a new key at each start]
    #[arg(long, env = "PONTOON_KEY", hide_env_values = true, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

pub async fn run(args: &DashboardArgs, manual: Manual) -> anyhow::Result<()> {
    let poller = ClusterPoller::new("dashboard", args.files.clone())?;
    let listening = listen_single(args.listen).and_then(TcpListener::from_std);
    let listener = listening.map_err(|error| {
        anyhow!("cannot listen on {}: {}; choose another address with --listen", args.listen, os_reason(&error))
    })?;
    let address = listener.local_addr()?;
    let (key, shown) = match &args.key {
        Some(path) if is_key(path) => bail!("--key and PONTOON_KEY take the name of a file, not the key itself"),
        // Do not print a persistent key: the output may end up in a widely readable log.
        Some(path) => {
            (crate::cli::dashboard::web::gate::key_of(path)?, format!("KEY, with the key in {}", path.display()))
        }
        None => {
            let key = crate::cli::dashboard::web::gate::new_key(&Entropy::system());
            (key.clone(), key)
        }
    };
    if !address.ip().is_loopback() {
        tracing::warn!(%address, "the dashboard and its key travel in plain text: put a proxy with TLS in front of it");
    }
    let local = if address.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address };
    announce(format!("dashboard listens on {address}\nopen http://{local}/?key={shown}"));
    systemd::ready();
    let site = Arc::new(Site::new(DashboardAuth::new(&key, address.port()), poller, manual));
    tokio::select! {
        () = http::serve(listener, LIMITS, move |request| Arc::clone(&site).answer(request)) => {}
        () = signals::stop() => {}
    }
    Ok(())
}

/// Whether the name of a missing file looks like a generated key. It would be printed, and become the name of a new file.
fn is_key(path: &Path) -> bool {
    let name = path.to_string_lossy();
    name.bytes().all(|byte| byte.is_ascii_hexdigit()) && masked(&name) != name && !path.exists()
}
