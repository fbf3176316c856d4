//! Routes requests that use keys without naming them, in any shard: `SORT` with patterns, and commands over all keys inside `MULTI`. Only a
//! coordinator can lock those keys.

use bytes::Bytes;

use super::backend::Backend;
use super::router::Router;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::Acceptance;
use crate::proxy::process::ClientId;

impl<B: Backend> Router<B> {
    /// Whether there are several shards, which can coordinate such requests.
    pub fn coordinates_all_keys(&self) -> bool {
        B::COORDINATES && self.backend.forwards_calls()
    }

    #[cold]
    pub fn handle_sort(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        let database = self.selection(id).database;
        if !(spec.reads_other_slots(args, database) && self.coordinates_all_keys()) {
            return self.send_to_shard(id, spec, args, large);
        }
        match self.find_coordinator(id, Some(database.slot(args.get(1)))) {
            Ok(Some(coordinator)) => {
                let request = self.prepare(id, spec, args.bytes(), large);
                self.enqueue_to(request, coordinator);
                Acceptance::Accepted
            }
            Ok(None) => self.refuse_without_owner(id),
            Err(acceptance) => acceptance,
        }
    }
}
