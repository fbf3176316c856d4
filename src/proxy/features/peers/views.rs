//! The other workers' connection lists, which `CLIENT LIST` and similar commands need.

use std::collections::BTreeMap;

use crate::net::Moment;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Action, Actions, Client, ClientTable};
use crate::proxy::process::{ClientId, ClientRef, ClientView, ConnectionInfo, Env};
use crate::proxy::routing::Backend;

/// The lists that have arrived, by the serial number of the client that requested them.
#[derive(Debug, Default)]
pub struct PeerViews(BTreeMap<u64, Vec<ClientView>>);

impl PeerViews {
    pub fn insert(&mut self, serial: u64, views: Vec<ClientView>) {
        self.0.insert(serial, views);
    }

    pub fn extend(&mut self, serial: u64, views: Vec<ClientView>) {
        self.0.entry(serial).or_default().extend(views);
    }

    /// If the other workers' lists are missing for a client, requests them and returns `true`.
    pub fn must_collect(&self, client: ClientRef, env: &Env, actions: &mut Actions) -> bool {
        let is_missing = env.settings().workers > 1 && !self.0.contains_key(&client.serial);
        if is_missing {
            actions.push(Action::CollectViews(client));
        }
        is_missing
    }

    /// This worker's connections and any collected from other workers, with an up-to-date entry for the caller.
    pub fn merged<B: Backend>(
        &self,
        clients: &ClientTable<B>,
        id: ClientId,
        args: Args<'_>,
        now: Moment,
    ) -> Vec<ClientView> {
        let (caller, mut views) = (&clients[id], clients.views(now));
        views.retain(|view| view.id != caller.serial);
        views.push(caller.session.view(&caller_info(caller, args), now));
        views.extend(self.0.get(&caller.serial).into_iter().flatten().cloned());
        views.sort_unstable_by_key(|view| view.id);
        views
    }

    /// Discards a client's list, which is stale after one use.
    pub fn forget(&mut self, serial: u64) {
        self.0.remove(&serial);
    }
}

/// The connection info of the calling client. Only the current request counts as its input.
pub fn caller_info<B: Backend>(client: &Client<B>, args: Args<'_>) -> ConnectionInfo {
    ConnectionInfo { input_bytes: args.bytes().len(), ..client.connection_info() }
}
