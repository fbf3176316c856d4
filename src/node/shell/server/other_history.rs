//! Ends a node that has found a replica with another history than its group (docs/internals/reverts.md).

use std::rc::Rc;
use std::time::Duration;

use crate::net::spawn_local;
use crate::node::actions::OldCopy;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::protocol::reports::poison::PoisonRecord;

/// The node's other replicas get this long to find their conflicts. Otherwise each of them would cost a restart.
const EXIT_DELAY: Duration = Duration::from_secs(1);

pub fn seal_and_exit(node: &mut Node, shared: &SharedNode, found: OldCopy, record: &PoisonRecord) {
    if let Err(error) = node.data().poison_files().save(found.shard, record) {
        return node.fail(format!("{found}, and cannot be sealed: {error}"));
    }
    let shared = Rc::clone(shared);
    spawn_local(async move {
        tokio::time::sleep(EXIT_DELAY).await;
        shared.borrow_mut().fail(format!(
            "{found}. The disks were probably reverted to snapshots from different times. The replica is sealed, and the \
             node's other replicas serve after a restart. To rebuild it, start the node with an empty data directory"
        ));
    });
}
