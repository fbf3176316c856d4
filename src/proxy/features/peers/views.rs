//! The other workers' connection lists, which `CLIENT LIST` and similar commands need.

use super::Peers;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Action, Client, Core};
use crate::proxy::process::{ClientId, ClientView, ConnectionInfo};
use crate::proxy::routing::Backend;

impl Peers {
    pub fn set_views(&mut self, serial: u64, views: Vec<ClientView>) {
        self.views.insert(serial, views);
    }

    pub fn add_foreign_views(&mut self, serial: u64, views: Vec<ClientView>) {
        self.views.entry(serial).or_default().extend(views);
    }

    /// Requests the other workers' lists and postpones a client's request, unless they have arrived.
    pub fn collect_views<B: Backend>(&self, core: &mut Core<B>, id: ClientId) -> Result<(), Acceptance> {
        let client = core.clients.reference(id);
        if core.env.settings().workers <= 1 || self.views.contains_key(&client.serial) {
            return Ok(());
        }
        core.actions.push(Action::CollectViews(client));
        Err(Acceptance::Later)
    }

    /// This worker's connections and any collected from other workers, with an up-to-date entry for the caller.
    pub fn all_views<B: Backend>(&self, core: &Core<B>, id: ClientId, args: Args<'_>) -> Vec<ClientView> {
        let caller = &core.clients[id];
        let mut views = core.clients.views(core.env.now());
        views.retain(|view| view.id != caller.serial);
        views.push(caller.session.view(&caller_info(caller, args), core.env.now()));
        views.extend(self.views.get(&caller.serial).into_iter().flatten().cloned());
        views.sort_unstable_by_key(|view| view.id);
        // An `EXEC` that was offered again has collected the other proxies' lists twice.
        views.dedup_by_key(|view| view.id);
        views
    }

    /// Discards a client's list, which is stale after one use.
    pub fn forget_views(&mut self, serial: u64) {
        self.views.remove(&serial);
    }
}

/// The connection info of the calling client. Only the current request counts as its input.
pub fn caller_info<B: Backend>(client: &Client<B>, args: Args<'_>) -> ConnectionInfo {
    ConnectionInfo { input_bytes: args.bytes().len(), ..client.connection_info() }
}
