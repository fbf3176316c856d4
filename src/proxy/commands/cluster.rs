//! `CLUSTER`: presents the [proxies as nodes](crate::proxy::process::cluster_map), in Redis Cluster's reply formats.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;

use super::{Call, help};
use crate::protocol::errors;
use crate::protocol::internal::roster::RosterEntry;
use crate::proxy::clients::PortRole;
use crate::proxy::process::{ClusterMap, ClusterNode, ClusterShard, Presence};
use crate::topology::SLOT_COUNT;
use crate::topology::slot::redis_cluster_slot;

const NOT_CHANGED: &str = "ERR the cluster is not changed by CLUSTER commands: edit shards.toml";
const OTHER_SLOTS: &str = "ERR keys are not kept by the slots of Redis Cluster: use SCAN";

impl<'b> Call<'_, 'b> {
    pub(super) fn asking(&mut self) {
        if self.roster().is_some() {
            self.reply.ok();
        }
    }

    /// The proxies to advertise. Returns `None` after replying that cluster support is disabled.
    fn roster(&mut self) -> Option<&'b [RosterEntry]> {
        let state = self.context.server_state;
        let roster = self.context.process_info.roster().filter(|_| state.cluster.is_enabled());
        if roster.is_none() {
            self.reply.error(errors::CLUSTER_DISABLED);
        }
        let may_advise = !state.cluster.is_enabled() && !self.context.process_info.is_node();
        if may_advise && !state.has_refused_cluster.swap(true, Relaxed) {
            tracing::info!(
                client = self.context.connection_info.address,
                "a client has asked whether this is a Redis Cluster: if it needs one, start the proxy with --cluster-enabled"
            );
        }
        roster
    }

    /// The address at which the client has reached this process.
    pub(super) fn local_ip(&self) -> IpAddr {
        let local = self.context.connection_info.local_address.parse::<SocketAddr>();
        local.map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip().to_canonical())
    }

    pub(super) fn cluster(&mut self) {
        let Some(roster) = self.roster() else { return };
        let map = self.cluster_map(roster);
        let own_id = self.own_node_id(&map);
        match self.spec.own_name() {
            "count-failure-reports" | "replicas" | "slaves" => self.cluster_node(&map),
            "countkeysinslot" | "getkeysinslot" => self.reply.error(OTHER_SLOTS),
            "help" => self.help(help::CLUSTER),
            "info" => self.cluster_info(&map),
            "keyslot" => self.reply.integer(redis_cluster_slot(self.args.get(2)).into()),
            "links" => self.reply.array(0),
            "myid" => self.reply.bulk(own_id.as_bytes()),
            "myshardid" => self.reply.bulk(map.own().master.id.as_bytes()),
            "nodes" => self.cluster_nodes(&map),
            "saveconfig" => self.reply.ok(),
            "shards" => self.cluster_shards(&map),
            "slots" => self.cluster_slots(&map),
            _ => self.reply.error(NOT_CHANGED),
        }
    }

    fn cluster_map(&self, roster: &[RosterEntry]) -> ClusterMap {
        let process = self.context.process_info;
        let state = self.context.server_state;
        let run_id = process.server_stats().run_id;
        let own = state.own_machine.entry(&state.cluster, &run_id, process.is_draining(), self.local_ip(), roster);
        ClusterMap::new(&state.cluster, &own, self.local_ip(), roster, process.departed())
    }

    /// The ID of the port to which the client is connected.
    fn own_node_id<'m>(&self, map: &'m ClusterMap) -> &'m str {
        let replica = self.context.server_state.cluster.replica.filter(|_| self.session.role() == PortRole::Replica);
        let node = replica.and_then(|address| map.own_ports().replicas.iter().find(|node| node.port == address.port()));
        &node.unwrap_or_else(|| &map.own_ports().master).id
    }

    fn cluster_info(&mut self, map: &ClusterMap) {
        let nodes = map.shards().iter().flat_map(ClusterShard::nodes).count();
        let size = map.serving().count();
        let epochs = map.shards().len();
        let epoch = epoch_of(map.own(), map);
        let text = format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOT_COUNT}\r\ncluster_slots_ok:{SLOT_COUNT}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{epochs}\r\n\
             cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n"
        );
        self.reply.verbatim("txt", text.as_bytes());
    }

    /// The subcommands that take a node's ID.
    fn cluster_node(&mut self, map: &ClusterMap) {
        let id = self.args.get(2);
        match map.shards().iter().find(|shard| shard.nodes().any(|node| node.id.as_bytes() == id)) {
            None => self.error_quoting("ERR Unknown node ", id, ""),
            Some(_) if self.spec.own_name() == "count-failure-reports" => self.reply.integer(0),
            Some(shard) if shard.master.id.as_bytes() != id => {
                self.reply.error("ERR The specified node is not a master")
            }
            Some(shard) => {
                self.reply.array(shard.replicas.len());
                for replica in &shard.replicas {
                    let line = self.node_line(replica, shard, map);
                    self.reply.bulk(line.as_bytes());
                }
            }
        }
    }

    fn cluster_nodes(&mut self, map: &ClusterMap) {
        let nodes = map.shards().iter().flat_map(|shard| shard.nodes().map(move |node| (node, shard)));
        let text: String = nodes.map(|(node, shard)| self.node_line(node, shard, map) + "\n").collect();
        self.reply.verbatim("txt", text.as_bytes());
    }

    fn node_line(&self, node: &ClusterNode, shard: &ClusterShard, map: &ClusterMap) -> String {
        let is_master = node.id == shard.master.id;
        let (flags, master, link) = match shard.presence {
            // Lettuce sends commands such as `KEYS` to every master, even a failed one.
            Presence::Departed => ("slave,fail?", "-", "disconnected"),
            _ if is_master => ("master", "-", "connected"),
            _ => ("slave", shard.master.id.as_str(), "connected"),
        };
        let myself = if node.id == self.own_node_id(map) { "myself," } else { "" };
        let heard = self.context.wall.get();
        let epoch = epoch_of(shard, map);
        let mut line = format!("{} {}@0 {myself}{flags} {master} 0 {heard} {epoch} {link}", node.id, node.address());
        if let Some(slots) = shard.slots.as_ref().filter(|_| is_master) {
            write!(line, " {}-{}", slots.start(), slots.end()).expect("a String takes all text");
        }
        line
    }

    fn cluster_slots(&mut self, map: &ClusterMap) {
        self.reply.array(map.serving().count());
        for (shard, slots) in map.serving() {
            self.reply.array(2 + shard.nodes().count());
            self.write_slots(slots);
            for node in shard.nodes() {
                self.reply.array(4);
                self.reply.bulk(node.host.as_bytes());
                self.reply.integer(node.port.into());
                self.reply.bulk(node.id.as_bytes());
                self.reply.map(0);
            }
        }
    }

    fn cluster_shards(&mut self, map: &ClusterMap) {
        self.reply.array(map.serving().count());
        for (shard, slots) in map.serving() {
            self.reply.map(2);
            self.reply.bulk(b"slots");
            self.reply.array(2);
            self.write_slots(slots);
            self.reply.bulk(b"nodes");
            self.reply.array(shard.nodes().count());
            self.write_shard_node(&shard.master, "master");
            shard.replicas.iter().for_each(|replica| self.write_shard_node(replica, "replica"));
        }
    }

    fn write_shard_node(&mut self, node: &ClusterNode, role: &str) {
        self.reply.map(7);
        ["id", &node.id, "port"].iter().for_each(|word| self.reply.bulk(word.as_bytes()));
        self.reply.integer(node.port.into());
        let words = ["ip", &node.host, "endpoint", &node.host, "role", role, "replication-offset"];
        words.iter().for_each(|word| self.reply.bulk(word.as_bytes()));
        self.reply.integer(0);
        self.reply.bulk(b"health");
        self.reply.bulk(b"online");
    }

    fn write_slots(&mut self, slots: &RangeInclusive<usize>) {
        self.reply.integer(*slots.start() as i64);
        self.reply.integer(*slots.end() as i64);
    }
}

/// A shard's epoch is its position, starting at 1, because tools expect distinct epochs.
fn epoch_of(shard: &ClusterShard, map: &ClusterMap) -> usize {
    map.shards().iter().take_while(|other| other.master.id != shard.master.id).count() + 1
}
