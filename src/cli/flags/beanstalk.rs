//! A proxy's flags for beanstalkd clients, and beanstalkd's drain signal.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::args::listen_address;
use crate::protocol::beanstalk::{JOB_BYTES_MAX, tube_name};
use crate::proxy::{BeanstalkOptions, Proxy, ProxyOptions};
use crate::topology::flag_values::bytes;

/// The flags for the beanstalkd port.
#[derive(Clone, Debug, Args)]
pub struct BeanstalkFlags {
    /// Address to listen on for beanstalkd clients [default: disabled]
    #[arg(long, env = "PONTOON_BEANSTALK_LISTEN", value_parser = listen_address)]
    pub beanstalk_listen: Option<SocketAddr>,
    /// Unix socket to listen on for beanstalkd clients [default: disabled]
    #[arg(long, env = "PONTOON_BEANSTALK_UNIX_SOCKET", value_name = "PATH")]
    pub beanstalk_unix_socket: Option<PathBuf>,
    /// Namespace for tubes: tube t is the queue {NAME}t. Proxies with the same namespace act as one beanstalkd
    #[arg(long, env = "PONTOON_BEANSTALK_SPACE", value_name = "NAME", default_value = "beanstalk", value_parser = space)]
    pub beanstalk_space: String,
    /// Maximum job size, like beanstalkd's -z (up to 64mb)
    #[arg(long, env = "PONTOON_BEANSTALK_JOB_BYTES_MAX", value_name = "BYTES", default_value = "65535", value_parser = job_bytes)]
    pub beanstalk_job_bytes_max: usize,
}

impl BeanstalkFlags {
    pub fn apply(&self, options: &mut ProxyOptions) {
        let (space, job_bytes_max) = (self.beanstalk_space.clone(), self.beanstalk_job_bytes_max);
        let is_on = self.beanstalk_listen.is_some() || self.beanstalk_unix_socket.is_some();
        options.ports.beanstalk =
            is_on.then_some(BeanstalkOptions { listen: self.beanstalk_listen, space, job_bytes_max });
    }
}

/// Makes a proxy with a beanstalkd port reject new jobs after `SIGUSR1`, like beanstalkd's drain mode.
pub fn drain_on_signal(proxy: &Proxy) -> std::io::Result<()> {
    if let Some(drain) = proxy.job_drain() {
        let mut signals = signal(SignalKind::user_defined1())?;
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                tracing::info!("draining: beanstalkd clients can no longer put jobs");
                drain();
            }
        });
    }
    Ok(())
}

fn space(text: &str) -> Result<String, String> {
    let name = tube_name(text.as_bytes()).map(str::to_owned);
    name.ok_or_else(|| "expected a tube name: up to 200 letters, digits and -+/;.$_()".to_owned())
}

fn job_bytes(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(bytes(text)?).ok().filter(|bytes| *bytes <= JOB_BYTES_MAX);
    bytes.ok_or_else(|| "the maximum is 64mb".to_owned())
}
