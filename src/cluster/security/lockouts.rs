//! Finds the processes and clients that a cluster would lock out once it is closed by default. Pure logic.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::internal::control::NodeReport;
use crate::protocol::prose::named;
use crate::protocol::reports::tls::TlsReport;
use crate::protocol::reports::users::{UsersReport, listed, merged};
use crate::topology::config::ClientPolicy;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, Level};

struct Process<'a> {
    /// For example, `node n1`.
    name: String,
    is_exposed: bool,
    tls: &'a TlsReport,
    users: &'a UsersReport,
}

/// Why raising the cluster to this feature level would lock something out, each reason with its cures.
pub fn lockouts<'a>(catalog: &Catalog, level: Level, reports: impl Iterator<Item = &'a NodeReport>) -> Vec<String> {
    if catalog.level >= CLOSED_BY_DEFAULT_FROM || level < CLOSED_BY_DEFAULT_FROM {
        return Vec::new();
    }
    let mut processes = Vec::new();
    let mut proxies = BTreeMap::new();
    for NodeReport { node, is_exposed, tls, users, proxies: connected, .. } in reports {
        processes.push(Process { name: format!("node {node}"), is_exposed: *is_exposed, tls, users });
        proxies.extend(connected.iter().map(|proxy| (&proxy.run_id, proxy)));
    }
    processes.extend(proxies.into_values().map(|proxy| Process {
        name: format!("proxy {}", proxy.name.escape_debug()),
        is_exposed: proxy.is_exposed,
        tls: &proxy.tls,
        users: &proxy.users,
    }));
    plain_links(&processes).into_iter().chain(strangers(catalog, &processes)).collect()
}

fn plain_links(processes: &[Process<'_>]) -> Option<String> {
    // Such a process does not fall back to plaintext, even if the node is open.
    let insists =
        |name: &str| processes.iter().any(|it| it.name == name && !it.tls.is_open && !it.tls.secrets.is_empty());
    let mut lost = BTreeSet::new();
    for node in processes {
        let plain = node.tls.links.iter().filter(|link| link.is_remote && link.secret.is_none());
        let refused = plain.filter(|link| !node.tls.is_open || insists(&link.from));
        lost.extend(refused.map(|link| format!("{} to {}", link.from, node.name)));
    }
    Some(format!(
        "links from other machines would need the secret, and these lack it: {}. Run `pontoon secret` and copy shards.secret \
         to every machine, or restart the nodes and proxies with --open",
        named(lost)?
    ))
}

fn strangers(catalog: &Catalog, processes: &[Process<'_>]) -> Option<String> {
    if catalog.access.clients == ClientPolicy::Certificate {
        return None;
    }
    let users = named(catalog.users()?.without_password())?;
    let closing = || processes.iter().filter(|it| it.is_exposed && !it.tls.is_open);
    let names = named(closing().map(|it| &it.name))?;
    let seen = merged(closing().map(|it| &it.users.strangers));
    let recent = if seen.is_empty() { "none".to_owned() } else { listed(&seen) };
    Some(format!(
        "clients on other machines would need a password at {names}, and these users have none: {users}. Such clients in the \
         last hour: {recent}. Give the applications passwords with `pontoon user add`, and those users one with `pontoon user \
         set NAME`, or restart those processes with --open"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    /// The lockouts of a cluster with these tables, whose node and proxy report these fields.
    fn found(tables: &str, node: Value, proxy: Value) -> String {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let config = ShardsConfig::parse(&format!("version = 1\n{nodes}{tables}"), "f").unwrap();
        let catalog = Catalog { level: Level(8), ..Catalog::found(ClusterId(1), 0, &config, &BTreeMap::new()) };
        let with = |mut base: Value, more: Value| {
            base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            base
        };
        let proxy = with(json!({ "name": "p", "run_id": "1", "port": 1 }), proxy);
        let node = with(json!({ "node": "n1", "revision": 1, "version": 1, "replicas": [], "proxies": [proxy] }), node);
        let report: NodeReport = serde_json::from_value(node).unwrap();
        assert!(lockouts(&catalog, Level(8), [&report].into_iter()).is_empty());
        lockouts(&catalog, CLOSED_BY_DEFAULT_FROM, [&report].into_iter()).join("; ")
    }

    #[test]
    fn a_plain_link_between_machines_holds_the_upgrade_back_unless_both_ends_keep_it() {
        for (is_remote, secret, is_node_open, proxy_tls, is_lost) in [
            (true, None, false, json!({ "is_open": true }), true),
            (true, None, true, json!({ "secrets": ["a"] }), true),
            (true, None, true, json!({}), false),
            (true, None, true, json!({ "secrets": ["a"], "is_open": true }), false),
            (true, Some("a"), false, json!({ "secrets": ["a"] }), false),
            (false, None, false, json!({}), false),
        ] {
            let link = json!({ "from": "proxy p", "secret": secret, "count": 1, "is_remote": is_remote });
            let node = json!({ "tls": { "links": [link], "is_open": is_node_open } });
            let text = found("", node, json!({ "tls": proxy_tls }));
            assert_eq!(text.contains("proxy p to node n1") && text.contains("--open"), is_lost, "{text}");
            assert_eq!(text.is_empty(), !is_lost);
        }
    }

    #[test]
    fn an_exposed_process_holds_the_upgrade_back_while_a_user_needs_no_password() {
        let exposed = json!({ "is_exposed": true, "users": { "strangers": { "10.0.0.9": 3 } } });
        let text = found("", json!({}), exposed.clone());
        let parts = ["at proxy p,", "none: default", "10.0.0.9 (3 min ago)", "pontoon user", "--open"];
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        assert!(found("", exposed.clone(), json!({})).contains("at node n1,"));
        let closed = "[[user]]\nname = 'default'\nrules = 'off'\n";
        let guest = format!("{closed}[[user]]\nname = 'guest'\nrules = 'on nopass'\n");
        assert!(found(&guest, json!({}), exposed.clone()).contains("none: guest"));
        for tables in [closed, "[access]\nclients = 'certificate'\n"] {
            assert_eq!(found(tables, json!({}), exposed.clone()), "");
        }
        assert_eq!(found("", json!({}), json!({ "is_exposed": true, "tls": { "is_open": true } })), "");
    }
}
