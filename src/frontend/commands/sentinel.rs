//! `SENTINEL`: lets clients that are configured for Sentinel find a proxy.
//!
//! Every proxy serves all keys, so each names itself as the master, whatever the master's name, and the other proxies as its fellow
//! Sentinels. When a proxy stops, its clients ask the next one. Only a user who may run `CLUSTER NODES` learns their addresses.

use super::{Call, help};
use crate::frontend::access::Seat;
use crate::frontend::routing::masters::Master;
use crate::protocol::command::lookup;

const NOT_A_PROXY: &str = "ERR SENTINEL needs a proxy with a TCP port; connect to one";

impl Call<'_, '_> {
    pub(super) fn sentinel(&mut self) {
        let id = self.context.process_info.server_stats().run_id;
        let roster = self.context.process_info.roster().unwrap_or_default();
        let mut others = self.context.server_state.cluster.masters(&id, self.local_ip(), roster);
        let own = others.remove(others.iter().position(|proxy| proxy.id == id).expect("this one is always among them"));
        if own.port == 0 {
            return self.reply.error(NOT_A_PROXY);
        }
        let (args, count) = (self.args, others.len());
        match self.spec.own_name() {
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
            "replicas" | "slaves" => self.reply.array(0),
            "sentinels" => {
                let may_know = self.may_know_proxies();
                others.retain(|_| may_know);
                self.reply.array(others.len());
                others.iter().for_each(|other| self.describe(other.id.as_bytes(), other, "sentinel", &[]));
            }
            _ => self.help(help::SENTINEL),
        }
    }

    fn may_know_proxies(&self) -> bool {
        let cluster = lookup(b"cluster").expect("CLUSTER is a command");
        let nodes = cluster.subcommands.iter().find(|spec| spec.own_name() == "nodes").expect("it has NODES");
        let allows = |seat: &Seat| seat.user.rights.check(nodes, self.args).is_ok();
        self.session.seat().map_or(!self.context.users.needs_login, allows)
    }

    fn describe_master(&mut self, name: &[u8], proxy: &Master<'_>, others: usize) {
        let more = [
            ("role-reported", "master"),
            ("config-epoch", "0"),
            ("num-slaves", "0"),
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
