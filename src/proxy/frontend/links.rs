//! The events of a backend's [connections](Connections), apart from their input.

use super::Frontend;
use super::backend_features::BackendFeatures;
use crate::proxy::clients::Outbox;
use crate::proxy::leaders::{Connections, LinkError};
use crate::proxy::process::NodeIndex;

impl<B: BackendFeatures + Connections> Frontend<B> {
    pub fn node_connected(&mut self, link: NodeIndex) {
        self.with_backend(|backend, core| backend.connected(core, link));
    }

    pub fn node_lost(&mut self, link: NodeIndex, reason: &LinkError) {
        self.with_backend(|backend, core| backend.lost(core, link, reason));
    }

    pub fn renew_link(&mut self, link: NodeIndex) {
        self.with_backend(|backend, core| backend.renew(core, link));
    }

    #[inline]
    pub fn node_output(&self, link: NodeIndex) -> &Outbox {
        self.router.backend.output(link)
    }

    #[inline]
    pub fn node_sent(&mut self, link: NodeIndex, count: usize) {
        self.router.backend.sent(link, count, self.router.core.env.now());
    }

    pub fn has_dirty_nodes(&self) -> bool {
        self.router.backend.has_dirty()
    }

    pub fn dirty_nodes(&mut self) -> Vec<NodeIndex> {
        self.router.backend.take_dirty()
    }

    pub fn reuse_dirty_nodes(&mut self, list: Vec<NodeIndex>) {
        self.router.backend.reuse_dirty(list);
    }
}
