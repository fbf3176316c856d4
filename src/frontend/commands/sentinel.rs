//! `SENTINEL`: lets clients that are configured for Sentinel find a proxy.
//!
//! Every proxy serves all keys, so each names itself as the master, whatever the master's name, and the other proxies as its fellow
//! Sentinels. When a proxy stops, its clients ask the next one. A client that has not logged in learns of no other proxy.

use super::{Call, help};
use crate::frontend::routing::masters::Master;

impl Call<'_, '_> {
    pub(super) fn sentinel(&mut self) {
        let id = self.context.process_info.server_stats().run_id;
        let is_known = self.session.seat().is_some() || !self.context.users.needs_login;
        let roster = self.context.process_info.roster().unwrap_or_default();
        let mut others = self.context.server_state.cluster.masters(&id, self.local_ip(), roster);
        let own = others.remove(others.iter().position(|proxy| proxy.id == id).expect("this one is always among them"));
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
                others.retain(|_| is_known);
                self.reply.array(others.len());
                others.iter().for_each(|other| self.describe(other.id.as_bytes(), other, "sentinel", &[]));
            }
            _ => self.help(help::SENTINEL),
        }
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
