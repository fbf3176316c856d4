//! Decides which search indexes a node keeps: those on the list of any connected proxy. Without a list, it keeps what
//! it has. It also tells proxies of changes, if it leads the shard that stores the list.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::keyspace::Definitions;
use crate::node::workers::{ConnectionId, Engines, Outlet};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::protocol::search::{IndexList, ListMessage};
use crate::protocol::wire::Wire;
use crate::topology::ShardId;

#[derive(Debug, Default)]
pub struct WantedIndexes {
    /// Equal lists are shared.
    lists: BTreeMap<ConnectionId, Arc<IndexList>>,
    definitions: Option<Definitions>,
}

impl WantedIndexes {
    /// The allocation changes only when a list appears or goes.
    pub fn definitions(&self) -> Option<Definitions> {
        self.definitions.clone()
    }

    pub fn receive(&mut self, from: Arc<Outlet>, payload: &[u8], engines: &Engines) {
        match ListMessage::decoded(payload) {
            Some(ListMessage::Ask { shard, known }) => answer(from, shard, known, engines),
            Some(ListMessage::Keep { list }) if self.keep(from.id, list).is_some() => engines.note_activity(),
            _ => from.goodbye("a malformed message about indexes"),
        }
    }

    fn keep(&mut self, from: ConnectionId, encoded: &[u8]) -> Option<()> {
        let digest = IndexList::digest_of(encoded);
        let known = self.lists.values().find(|list| list.digest() == digest).cloned();
        let is_new = known.is_none();
        let list = known.or_else(|| IndexList::decode(encoded).ok().map(Arc::new))?;
        let is_last_copy_gone = self.lists.insert(from, list).and_then(Arc::into_inner).is_some();
        if is_new || is_last_copy_gone {
            self.unite();
        }
        Some(())
    }

    pub fn forget(&mut self, connection: ConnectionId) {
        if self.lists.remove(&connection).and_then(Arc::into_inner).is_some() && !self.lists.is_empty() {
            self.unite();
        }
    }

    fn unite(&mut self) {
        let lists = BTreeMap::from_iter(self.lists.values().map(|list| (list.digest(), list)));
        let all =
            lists.values().flat_map(|list| list.indexes()).map(|(_, definition)| (definition.canonical(), definition));
        self.definitions = Some(BTreeMap::from_iter(all).into_values().cloned().collect());
    }
}

fn answer(to: Arc<Outlet>, shard: ShardId, known: u64, engines: &Engines) {
    engines.post(shard, move |scope| {
        // A new leader may not have applied the last change yet. Its older list would make nodes drop an index.
        let leader = scope.engine.replica(shard).filter(|it| {
            it.group().leads_surely() && it.group().applied().term == it.group().term() && it.log().backlog().is_empty()
        });
        if let Some(list) = leader.and_then(|replica| replica.keyspace()?.index_list(known)) {
            to.send(|out| put_message(out, Kind::Indexes, |out| ListMessage::Answer { known, list: &list }.put(out)));
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::search::Definition;

    fn list(fields: &[&str]) -> Vec<u8> {
        let entry = |field: &&str| {
            (
                format!("i{field}").as_bytes(),
                Definition::parse(&[b"SCHEMA", field.as_bytes(), b"TAG"]).unwrap().canonical(),
            )
                .encoded()
        };
        fields.iter().flat_map(entry).collect()
    }

    #[test]
    fn a_node_keeps_the_union_of_all_lists_and_outlasts_its_last_proxy() {
        let mut wanted = WantedIndexes::default();
        let count = |wanted: &WantedIndexes| wanted.definitions().map(|all| all.len());
        assert_eq!(count(&wanted), None);
        wanted.keep(1, &list(&["a", "b"])).unwrap();
        wanted.keep(2, &list(&["b", "c"])).unwrap();
        assert_eq!(count(&wanted), Some(3));
        wanted.keep(1, &list(&["b", "c"])).unwrap();
        assert_eq!(count(&wanted), Some(2));
        wanted.forget(1);
        wanted.forget(2);
        assert_eq!(count(&wanted), Some(2));
        wanted.keep(3, &list(&[])).unwrap();
        assert_eq!(count(&wanted), Some(0));
    }
}
