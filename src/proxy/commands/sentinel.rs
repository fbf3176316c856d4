//! `SENTINEL`: lets clients that are configured for Sentinel find a proxy.
//!
//! Every proxy serves all keys, so any can be the master, whatever the master's name. Each names the agreed one or
//! itself, and the other proxies as its fellow Sentinels. One that is not ready names no master. On the data port, only a
//! user who may run `CLUSTER NODES` learns the other proxies' addresses.

use super::{Call, help};
use crate::protocol::command::lookup;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::proxy::clients::{PortRole, Session};
use crate::proxy::process::{Master, Seat, Users, replica_host};

const NOT_A_PROXY: &str = "ERR SENTINEL needs a proxy with a TCP port; connect to one";
const NO_MASTER: &str = "ERR No such master with that name";

impl Session {
    /// Whether its user may run `CLUSTER NODES`.
    pub(crate) fn may_know_proxies(&self, users: &Users) -> bool {
        let cluster = lookup(b"cluster").expect("CLUSTER is a command");
        let nodes = cluster.subcommands.iter().find(|spec| spec.own_name() == "nodes").expect("it has NODES");
        let (request, mut spans) = (request_of(&[b"CLUSTER", b"NODES"]), Vec::new());
        parse_array(&request, &mut spans).expect("it was written as a request");
        let allows = |seat: &Seat| seat.user.rights.check(nodes, Args::new(&request, &spans), self.database()).is_ok();
        self.seat().map_or(!users.needs_login_of(self.is_stranger()), allows)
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
        let may_know = is_sentinel_port || self.session.may_know_proxies(self.context.users);
        let (master, replica) = self.choose_master(own, if may_know { roster } else { &[] });
        let replicas = replica.iter().len();
        let (args, count, is_ready) = (self.args, others.len(), self.context.process_info.is_ready());
        match self.spec.own_name() {
            "get-master-addr-by-name" | "get-primary-addr-by-name" if !is_ready => self.reply.null_array(),
            "master" | "primary" if !is_ready => self.reply.error(NO_MASTER),
            "masters" | "primaries" | "replicas" | "slaves" if !is_ready => self.reply.array(0),
            "ckquorum" => self.reply.simple(&format!("OK {} usable Sentinels. No quorum is needed", count + 1)),
            "get-master-addr-by-name" | "get-primary-addr-by-name" => {
                self.reply.array(2);
                self.reply.bulk(master.host.as_bytes());
                self.reply.bulk(master.port.to_string().as_bytes());
            }
            "master" | "primary" => self.describe_master(args.get(2), &master, replicas, count),
            "masters" | "primaries" => {
                let names = &self.context.server_state.sentinel_names;
                self.reply.array(names.len());
                names.iter().for_each(|name| self.describe_master(name.as_bytes(), &master, replicas, count));
            }
            "myid" => self.reply.bulk(id.as_bytes()),
            "replicas" | "slaves" => {
                self.reply.array(replicas);
                replica.iter().for_each(|replica| self.describe_replica(replica, &master));
            }
            "sentinels" => {
                others.retain(|_| may_know);
                self.reply.array(others.len());
                others.iter().for_each(|other| self.describe(other.id.as_bytes(), other, "sentinel", &[]));
            }
            _ => self.help(help::SENTINEL),
        }
    }

    /// The master for this client, and its replica.
    fn choose_master<'a>(&self, own: Master<'a>, roster: &'a [RosterEntry]) -> (Master<'a>, Option<Master<'a>>) {
        let presence = &self.context.server_state.cluster;
        let (master, endpoint, replica) = match presence.agreed_master(own.id, self.local_ip(), roster) {
            Some((master, entry)) => (master, &entry.endpoint, entry.replica),
            None => (own, &presence.endpoint, presence.replica),
        };
        let replica = replica.map(|address| Master {
            id: master.id,
            host: replica_host(&master.host, endpoint, address),
            port: address.port(),
        });
        (master, replica)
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

    /// The address of the replica port, as a master reports its replica.
    pub(super) fn own_replica(&self) -> Option<(String, u16)> {
        let presence = &self.context.server_state.cluster;
        let address = presence.replica.filter(|_| self.session.role() == PortRole::Master)?;
        let is_reachable = !address.ip().is_loopback() || self.local_ip().is_loopback();
        is_reachable.then(|| (replica_host(&self.own_master().0, &presence.endpoint, address), address.port()))
    }

    fn describe_master(&mut self, name: &[u8], proxy: &Master<'_>, replicas: usize, others: usize) {
        let more = [
            ("role-reported", "master"),
            ("config-epoch", "0"),
            ("num-slaves", &replicas.to_string()),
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
