//! `CLUSTER`: presents the [proxies as masters](crate::frontend::routing::masters), in Redis Cluster's reply formats.

use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::{Call, help};
use crate::frontend::routing::masters::{ClusterClients, Master};
use crate::protocol::errors;
use crate::protocol::internal::roster::RosterEntry;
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
        let is_on = self.context.server_state.cluster.clients != ClusterClients::Off;
        let roster = self.context.process_info.roster().filter(|_| is_on);
        if roster.is_none() {
            self.reply.error(errors::CLUSTER_DISABLED);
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
        let own = self.context.process_info.server_stats().run_id;
        let masters = self.context.server_state.cluster.masters(&own, self.local_ip(), roster);
        match self.spec.own_name() {
            "count-failure-reports" | "replicas" | "slaves"
                if masters.iter().all(|master| master.id.as_bytes() != self.args.get(2)) =>
            {
                self.error_quoting("ERR Unknown node ", self.args.get(2), "")
            }
            "count-failure-reports" => self.reply.integer(0),
            "countkeysinslot" | "getkeysinslot" => self.reply.error(OTHER_SLOTS),
            "help" => self.help(help::CLUSTER),
            "info" => self.cluster_info(&masters, &own),
            "keyslot" => self.reply.integer(redis_cluster_slot(self.args.get(2)).into()),
            "links" | "replicas" | "slaves" => self.reply.array(0),
            "myid" | "myshardid" => self.reply.bulk(own.as_bytes()),
            "nodes" => self.cluster_nodes(&masters, &own),
            "saveconfig" => self.reply.ok(),
            "shards" => self.cluster_shards(&masters),
            "slots" => self.cluster_slots(&masters),
            _ => self.reply.error(NOT_CHANGED),
        }
    }

    /// A master's epoch is its position, starting at 1, because tools expect distinct epochs.
    fn cluster_info(&mut self, masters: &[Master<'_>], own: &str) {
        let count = masters.len();
        let epoch = masters.iter().position(|master| master.id == own).map_or(0, |at| at + 1);
        let text = format!(
            "cluster_state:ok\r\ncluster_slots_assigned:{SLOT_COUNT}\r\ncluster_slots_ok:{SLOT_COUNT}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:0\r\ncluster_known_nodes:{count}\r\ncluster_size:{count}\r\ncluster_current_epoch:{count}\r\n\
             cluster_my_epoch:{epoch}\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n"
        );
        self.reply.verbatim("txt", text.as_bytes());
    }

    fn cluster_nodes(&mut self, masters: &[Master<'_>], own: &str) {
        let mut text = String::new();
        for (epoch, Master { id, host, port, slots }) in (1..).zip(masters) {
            let flags = if *id == own { "myself,master" } else { "master" };
            let (heard, first, last) = (self.context.wall.get(), slots.start(), slots.end());
            writeln!(text, "{id} {host}:{port}@0 {flags} - 0 {heard} {epoch} connected {first}-{last}")
                .expect("a String takes all text");
        }
        self.reply.verbatim("txt", text.as_bytes());
    }

    fn cluster_slots(&mut self, masters: &[Master<'_>]) {
        self.reply.array(masters.len());
        for master in masters {
            self.reply.array(3);
            self.write_slots(master);
            self.reply.array(4);
            self.reply.bulk(master.host.as_bytes());
            self.reply.integer(master.port.into());
            self.reply.bulk(master.id.as_bytes());
            self.reply.map(0);
        }
    }

    fn cluster_shards(&mut self, masters: &[Master<'_>]) {
        self.reply.array(masters.len());
        for master in masters {
            self.reply.map(2);
            self.reply.bulk(b"slots");
            self.reply.array(2);
            self.write_slots(master);
            self.reply.bulk(b"nodes");
            self.reply.array(1);
            self.reply.map(7);
            ["id", master.id, "port"].iter().for_each(|word| self.reply.bulk(word.as_bytes()));
            self.reply.integer(master.port.into());
            let words = ["ip", &master.host, "endpoint", &master.host, "role", "master", "replication-offset"];
            words.iter().for_each(|word| self.reply.bulk(word.as_bytes()));
            self.reply.integer(0);
            self.reply.bulk(b"health");
            self.reply.bulk(b"online");
        }
    }

    fn write_slots(&mut self, master: &Master<'_>) {
        self.reply.integer(*master.slots.start() as i64);
        self.reply.integer(*master.slots.end() as i64);
    }
}
