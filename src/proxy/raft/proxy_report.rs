//! What a proxy tells nodes about itself, for `pontoon status`: who it is, and why its file is not what is accepted.
//!
//! Told after each welcome and again when it changes, over every connection, so that a node that answers an operator knows it, whichever
//! it is. Nothing is decided by it.

use super::RaftShards;
use super::link::Stage;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::Frontend;
use crate::protocol::control::ProxyReport;
use crate::protocol::frame::{Kind, put_message};
use crate::topology::Release;

impl Frontend<RaftShards> {
    /// Says who this is to a node that has just said who it is.
    pub(super) fn introduce(&mut self, node: NodeIndex) {
        let server_stats = &self.process.constant;
        let report = ProxyReport {
            name: self.settings.name.clone(),
            run_id: server_stats.run_id.clone(),
            from: None,
            port: server_stats.port,
            file_trouble: self.backend.told.0.clone(),
            tls: self.process.keyring.load().report(),
            release: Release::own(),
        };
        let json = serde_json::to_vec(&report).expect("a report is plain data");
        self.backend.links[node.at()]
            .outbox
            .put_with(|out| put_message(out, Kind::Proxy, |out| out.extend_from_slice(&json)));
        self.mark_node(node);
    }

    /// Tells all nodes what has changed since.
    pub(super) fn tell_trouble(&mut self) {
        let mut trouble = self.process.file_trouble();
        if let Some(reason) = &mut trouble {
            let most = reason.len().min(ProxyReport::REASON_BYTES_MAX);
            reason.truncate((0..=most).rev().find(|at| reason.is_char_boundary(*at)).unwrap_or(0));
        }
        let news = (trouble, self.process.keyring.load().report());
        if news == self.backend.told {
            return;
        }
        self.backend.told = news;
        for index in 0..self.backend.links.len() as u32 {
            if self.backend.links[index as usize].stage == Stage::Open {
                self.introduce(NodeIndex(index));
            }
        }
    }
}
