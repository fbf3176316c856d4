//! `pontoon page`: one live page for the whole cluster, served where the operator is and by the operator's right, the secret. So nodes
//! and proxies have no door more.
//!
//! Invariants: nothing is answered without the key; nothing can be changed from here; nothing is loaded from elsewhere.

mod gate;
mod html;
mod manual;
mod map;
mod routes;
mod trial;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use tokio::net::TcpListener;

use super::args::listen_address;
use super::keys::SecretFlag;
use super::overview::lookout::Lookout;
use super::{announce, signals, systemd};
use crate::cluster_view::os_reason;
use crate::net::Entropy;
use crate::net::http::{self, HttpLimits};
use gate::PageGate;
use routes::Site;

/// A plan waits for nodes that do not answer.
const LIMITS: HttpLimits = HttpLimits { connections_max: 256, exchange_max: Duration::from_secs(60) };

/// `pontoon page`.
#[derive(Clone, Debug, Args)]
pub struct PageArgs {
    /// The cluster's file
    #[arg(long, env = "PONTOON_CONFIG", default_value = "shards.toml")]
    pub config: PathBuf,
    #[command(flatten)]
    pub secret: SecretFlag,
    /// Where browsers connect
    #[arg(long, env = "PONTOON_LISTEN", default_value = "127.0.0.1:7379", value_parser = listen_address)]
    pub listen: SocketAddr,
    /// The file of the key that lets browsers in; it is made if it is not there [default: a new key at each start]
    #[arg(long, env = "PONTOON_KEY", hide_env_values = true, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

pub async fn run(args: &PageArgs) -> anyhow::Result<()> {
    let lookout = Lookout::new("page", args.config.clone(), args.secret.clone())?;
    let listening = TcpListener::bind(args.listen).await;
    let listener = listening.map_err(|error| anyhow!("cannot listen on {}: {}", args.listen, os_reason(&error)))?;
    let address = listener.local_addr()?;
    let (key, shown) = match &args.key {
        // What is printed may end in a log that more people read.
        Some(path) => (gate::key_of(path)?, format!("KEY, with the key in {}", path.display())),
        None => {
            let key = gate::new_key(&Entropy::system());
            (key.clone(), key)
        }
    };
    if !address.ip().is_loopback() {
        tracing::warn!(%address, "the page and its key travel in plain text: put a proxy with TLS in front of it");
    }
    let local = if address.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, address.port()).into() } else { address };
    announce(format!("page listens on {address}\nopen http://{local}/?key={shown}"));
    systemd::ready();
    let site = Arc::new(Site::new(PageGate::new(&key, address.port()), lookout));
    tokio::select! {
        () = http::serve(listener, LIMITS, move |request| Arc::clone(&site).answer(request)) => {}
        () = signals::stop() => {}
    }
    Ok(())
}
