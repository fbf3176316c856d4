//! A proxy's flags for Redis Cluster clients.

use clap::Args;

use crate::proxy::ProxyOptions;
use crate::proxy::process::ClusterClients;
use crate::topology::HostPort;
use crate::topology::flag_values::host_port;

/// How a proxy presents itself to Redis Cluster clients.
#[derive(Clone, Debug, Args)]
pub struct ClusterClientFlags {
    /// Proxies to advertise to Redis Cluster clients: shared (all with this setting), alone (only this one) or off (CLUSTER is an error)
    #[arg(long, env = "PONTOON_CLUSTER_CLIENTS", default_value = "shared", value_name = "WHICH", value_parser = which)]
    pub cluster_clients: ClusterClients,
    /// Address to advertise to Redis Cluster clients instead of --listen: for a load balancer, a mapped port or a certificate's name
    #[arg(long, env = "PONTOON_ANNOUNCE", value_name = "HOST:PORT", value_parser = host_port)]
    pub announce: Option<HostPort>,
    /// Report cluster mode in INFO and HELLO, for clients that check there. Some non-cluster clients reject such a server
    #[arg(long, env = "PONTOON_CLUSTER_ENABLED")]
    pub cluster_enabled: bool,
}

impl ClusterClientFlags {
    pub fn apply(&self, options: &mut ProxyOptions) -> anyhow::Result<()> {
        if self.cluster_enabled && self.cluster_clients == ClusterClients::Off {
            anyhow::bail!("--cluster-enabled cannot be combined with --cluster-clients off");
        }
        options.cluster_clients = self.cluster_clients;
        options.announce.clone_from(&self.announce);
        options.cluster_enabled = self.cluster_enabled;
        Ok(())
    }
}

fn which(text: &str) -> Result<ClusterClients, &'static str> {
    match text {
        "shared" => Ok(ClusterClients::Shared),
        "alone" => Ok(ClusterClients::Alone),
        "off" => Ok(ClusterClients::Off),
        _ => Err("expected shared, alone or off"),
    }
}
