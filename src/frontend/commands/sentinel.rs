//! `SENTINEL`: lets clients that are configured for Sentinel find a proxy.
//!
//! Every proxy serves all keys, so each names itself as the master, whatever the master's name, and the other proxies as its fellow
//! Sentinels. When a proxy stops, its clients ask the next one, and one that is not ready names no master. On the data port, only a user who
//! may run `CLUSTER NODES` learns the other proxies' addresses.

use super::{Call, help};
use crate::frontend::access::{Seat, Users};
use crate::frontend::routing::masters::Master;
use crate::frontend::{PortRole, Session};
use crate::protocol::command::lookup;
use crate::protocol::resp::request::{Args, parse_array, request_of};

const NOT_A_PROXY: &str = "ERR SENTINEL needs a proxy with a TCP port; connect to one";
const NO_MASTER: &str = "ERR No such master with that name";

impl Session {
    /// Whether its user may run `CLUSTER NODES`.
    pub(in crate::frontend) fn may_know_proxies(&self, users: &Users) -> bool {
        let cluster = lookup(b"cluster").expect("CLUSTER is a command");
        let nodes = cluster.subcommands.iter().find(|spec| spec.own_name() == "nodes").expect("it has NODES");
        let (request, mut spans) = (request_of(&[b"CLUSTER", b"NODES"]), Vec::new());
        parse_array(&request, &mut spans).expect("it was written as a request");
        let allows = |seat: &Seat| seat.user.rights.check(nodes, Args::new(&request, &spans)).is_ok();
        self.seat().map_or(!users.needs_login, allows)
    }
}

impl Call<'_, '_> {
    pub(super) fn sentinel(&mut self) {
        let id = self.context.process_info.server_stats().run_id;
        let roster = self.context.process_info.roster().unwrap_or_default();
        let mut others = self.context.server_state.cluster.masters(&id, self.local_ip(), roster);
        let own = others.remove(others.iter().position(|proxy| proxy.id == id).expect("this one is always among them"));
        if own.port == 0 {
            return self.reply.error(NOT_A_PROXY);
        }
        let is_sentinel_port = self.session.role() == PortRole::Sentinel;
        if is_sentinel_port {
            let port_of = |id: &str| roster.iter().find(|entry| entry.run_id == id)?.sentinel_port;
            others =
                others.into_iter().filter_map(|other| Some(Master { port: port_of(other.id)?, ..other })).collect();
        }
        let (args, count, is_ready) = (self.args, others.len(), self.context.process_info.is_ready());
        match self.spec.own_name() {
            "get-master-addr-by-name" | "get-primary-addr-by-name" if !is_ready => self.reply.null_array(),
            "master" | "primary" if !is_ready => self.reply.error(NO_MASTER),
            "masters" | "primaries" | "replicas" | "slaves" if !is_ready => self.reply.array(0),
            "ckquorum" => self.reply.simple(&format!("OK {} usable Sentinels. No quorum is needed", count + 1)),
            "get-master-addr-by-name" | "get-primary-addr-by-name" => {
                self.reply.array(2);
                self.reply.bulk(own.host.as_bytes());
                self.reply.bulk(own.port.to_string().as_bytes());
            }
            "master" | "primary" => self.describe_master(args.get(2), &own, count),
            "masters" | "primaries" => {
                let names = &self.context.server_state.sentinel_names;
                self.reply.array(names.len());
                names.iter().for_each(|name| self.describe_master(name.as_bytes(), &own, count));
            }
            "myid" => self.reply.bulk(id.as_bytes()),
            "replicas" | "slaves" => {
                let replica = self.replica(&own);
                self.reply.array(replica.iter().len());
                replica.iter().for_each(|replica| self.describe_replica(replica, &own));
            }
            "sentinels" => {
                let may_know = is_sentinel_port || self.session.may_know_proxies(self.context.users);
                others.retain(|_| may_know);
                self.reply.array(others.len());
                others.iter().for_each(|other| self.describe(other.id.as_bytes(), other, "sentinel", &[]));
            }
            _ => self.help(help::SENTINEL),
        }
    }

    /// This proxy's `--replica-listen`, on the same host as its `master` unless it listens on another.
    fn replica<'a>(&self, master: &Master<'a>) -> Option<Master<'a>> {
        let presence = &self.context.server_state.cluster;
        let address = presence.replica?;
        let is_same_host = presence.endpoint.is_announced || address.ip().is_unspecified();
        let host = if is_same_host { master.host.clone() } else { address.ip().to_string() };
        Some(Master { id: master.id, host, port: address.port(), slots: 0..=0 })
    }

    fn describe_replica(&mut self, replica: &Master<'_>, master: &Master<'_>) {
        let more = [
            ("role-reported", "slave"),
            ("master-link-status", "ok"),
            ("master-host", &master.host),
            ("master-port", &master.port.to_string()),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
        ];
        self.describe(format!("{}:{}", replica.host, replica.port).as_bytes(), replica, "slave", &more);
    }

    /// The address of the data port, as a replica reports its master.
    pub(super) fn own_master(&self) -> (String, u16) {
        let own = self.context.server_state.cluster.masters("", self.local_ip(), &[]).remove(0);
        (own.host, own.port)
    }

    fn describe_master(&mut self, name: &[u8], proxy: &Master<'_>, others: usize) {
        let more = [
            ("role-reported", "master"),
            ("config-epoch", "0"),
            ("num-slaves", if self.context.server_state.cluster.replica.is_some() { "1" } else { "0" }),
            ("num-other-sentinels", &others.to_string()),
            ("quorum", "1"),
        ];
        self.describe(name, proxy, "master", &more);
    }

    fn describe(&mut self, name: &[u8], proxy: &Master<'_>, flags: &str, more: &[(&str, &str)]) {
        let port = proxy.port.to_string();
        let common = [("ip", &proxy.host[..]), ("port", &port), ("runid", proxy.id), ("flags", flags)];
        self.reply.map(1 + common.len() + more.len());
        self.reply.bulk(b"name");
        self.reply.bulk(name);
        for (field, value) in common.iter().chain(more) {
            self.reply.bulk(field.as_bytes());
            self.reply.bulk(value.as_bytes());
        }
    }
}
