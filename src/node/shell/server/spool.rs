//! Runs spool file I/O on blocking threads.

use std::rc::Rc;

use crate::net::{spawn_blocking, spawn_local};
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::spool::SpoolJob;

/// Runs a job on another thread, and gives its result to the engine.
pub fn start(node: &Node, shared: &SharedNode, job: SpoolJob) {
    let (dir, shared) = (node.data().spools(), Rc::clone(shared));
    spawn_local(async move {
        // Not on a low-priority thread, where the spool would fall behind the writers on a busy machine.
        let done = spawn_blocking(move || job.run(&dir)).await;
        let node = &mut *shared.borrow_mut();
        match done {
            Ok(done) => node.engines().post(done.shard, |it| it.engine.spool_job_done(done)),
            Err(error) => node.fail(format!("the spool thread exited: {error}")),
        }
    });
}
