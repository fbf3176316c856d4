//! A proxy's flags for Redis Cluster clients.

use clap::Args;

use crate::proxy::ProxyOptions;
use crate::proxy::process::ClusterClients;
use crate::topology::HostPort;
use crate::topology::flag_values::host_port;

/// How a proxy presents itself to Redis Cluster clients.
#[derive(Clone, Debug, Args)]
pub struct ClusterClientFlags {
    /// Present the proxies as a Redis Cluster, for clients that need one. Other clients may then behave differently
    #[arg(long, env = "PONTOON_CLUSTER_ENABLED")]
    pub cluster_enabled: bool,
    /// Masters of that cluster: master (the proxy that has been ready longest), shared (all proxies), alone (this one) or off. All but
    /// off imply --cluster-enabled [default: master]
    #[arg(long, env = "PONTOON_CLUSTER_CLIENTS", value_name = "WHICH", value_parser = which)]
    pub cluster_clients: Option<ClusterClients>,
    /// Address to advertise to cluster and Sentinel clients instead of --listen: for a load balancer, a mapped port or a certificate's name
    #[arg(long, env = "PONTOON_ANNOUNCE", value_name = "HOST:PORT", value_parser = host_port)]
    pub announce: Option<HostPort>,
}

impl ClusterClientFlags {
    pub fn apply(&self, options: &mut ProxyOptions) -> anyhow::Result<()> {
        if self.cluster_enabled && self.cluster_clients == Some(ClusterClients::Off) {
            anyhow::bail!("--cluster-enabled cannot be combined with --cluster-clients off");
        }
        options.cluster_clients = self.cluster_clients.or(self.cluster_enabled.then_some(ClusterClients::Master));
        options.announce.clone_from(&self.announce);
        Ok(())
    }
}

fn which(text: &str) -> Result<ClusterClients, &'static str> {
    match text {
        "master" => Ok(ClusterClients::Master),
        "shared" => Ok(ClusterClients::Shared),
        "alone" => Ok(ClusterClients::Alone),
        "off" => Ok(ClusterClients::Off),
        _ => Err("expected master, shared, alone or off"),
    }
}
