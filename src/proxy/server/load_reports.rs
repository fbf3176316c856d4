//! Builds the proxy's load report once a second, outside the workers. The first worker sends it to the nodes.

use tokio::time::sleep;

use super::worker::{Mail, MailSender};
use crate::net::Clock;
use crate::proxy::process::{LOOK_EVERY, LoadMeter};

/// Runs for as long as the proxy does.
pub async fn run(mut meter: LoadMeter, clock: Clock, worker: MailSender) {
    loop {
        if let Some(frame) = meter.look(clock.now()).and_then(|report| report.frame()) {
            // If the worker has stopped, the report is not needed.
            worker.send(Mail::Load(frame));
        }
        sleep(LOOK_EVERY).await;
    }
}
