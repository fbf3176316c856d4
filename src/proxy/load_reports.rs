//! The load reports of a proxy are made beside its workers, once a second. The first worker sends them to nodes.

use tokio::time::sleep;

use super::worker::{Mail, Postbox};
use crate::frontend::stats::load::{LOOK_EVERY, LoadMeter};
use crate::net::Clock;

/// Runs for as long as the proxy does.
pub async fn run(mut meter: LoadMeter, clock: Clock, worker: Postbox) {
    loop {
        if let Some(frame) = meter.look(clock.now()).and_then(|report| report.frame()) {
            // A worker that ended has no nodes to tell.
            worker.send(Mail::Load(frame));
        }
        sleep(LOOK_EVERY).await;
    }
}
