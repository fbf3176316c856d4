//! Keeps a master from relying on the importer as on a real replica.
//!
//! The importer never acknowledges any data ([`ACKNOWLEDGED_OFFSET`]), so `FAILOVER` does not choose it and `WAIT` does not count it. The
//! master still sees a connected replica, so the guard polls `INFO` for the three cases in which that matters:
//!
//! | the master | without the guard | the guard |
//! | --- | --- | --- |
//! | lacks replicas for `min-replicas-to-write` | accepts writes that it should refuse | disconnects until they are back |
//! | shuts down | pauses writes for `shutdown-timeout`, waiting for an acknowledgment | receives the rest, and disconnects |
//! | has started a `FAILOVER` with no other replica | pauses writes forever, instead of rejecting the command | aborts it |

use std::time::Duration;

use anyhow::Result;

use super::server::RedisMaster;
use super::spool::MasterSpool;
use super::switch::min_replicas;
use crate::net::Moment;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{Endpoint, ErrorReply, Limits, RespConnection};

/// What every `REPLCONF ACK` reports. No stream is ever this long, while a new master's offset is 0.
pub const ACKNOWLEDGED_OFFSET: &str = "1";
pub const POLL_PAUSE: Duration = Duration::from_millis(250);
/// The stream is not read during a poll. So the pause is at least this many times as long as a poll, up to [`POLL_PAUSE_MAX`].
const PAUSE_PER_POLL: u32 = 20;
const POLL_PAUSE_MAX: Duration = Duration::from_secs(10);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The lowest setting that is on, and the default lag. They are assumed if `CONFIG` is denied.
const ASSUMED_MIN_REPLICAS: MinReplicas = MinReplicas { count: 1, lag_max: 10 };

/// Why the importer must not be connected as a replica now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    #[error("it is shutting down")]
    Shutdown,
    #[error("it has too few replicas for min-replicas-to-write, and must not count the importer as one")]
    TooFewReplicas,
}

/// A master's `min-replicas-to-write` and `min-replicas-max-lag`.
#[derive(Clone, Copy)]
pub struct MinReplicas {
    pub count: u64,
    pub lag_max: u64,
}

/// Polls one master, on a connection of its own.
pub struct MasterGuard<'a> {
    spool: &'a MasterSpool<'a>,
    endpoint: Endpoint,
    connection: Option<RespConnection>,
    due: Moment,
    /// An objection to the current link, and the master's offset when it arose.
    pending: Option<(Objection, u64)>,
    has_reported_failover: bool,
}

impl<'a> MasterGuard<'a> {
    pub fn new(spool: &'a MasterSpool<'a>) -> Self {
        let endpoint = spool.master.endpoint();
        let limits = Limits { connect: POLL_TIMEOUT, silence: POLL_TIMEOUT, ..endpoint.limits };
        let (endpoint, due) = (Endpoint { limits, ..endpoint }, spool.job.clock.now());
        Self { spool, endpoint, connection: None, due, pending: None, has_reported_failover: false }
    }

    /// Before connecting as a replica: the master's state, and any objection.
    pub fn admit(&mut self) -> Result<(ServerInfo, Option<Objection>)> {
        self.pending = None;
        self.poll(false)
    }

    /// While connected: fails with an [`Objection`] once the stream has been received up to the offset at which that arose. `received` is
    /// `None` before the stream begins, when the master does not count the importer yet.
    pub fn check(&mut self, received: Option<u64>) -> Result<(), Objection> {
        // The link itself shows whether the master has failed.
        if self.spool.job.clock.now() >= self.due
            && let Ok((info, objection)) = self.poll(true)
        {
            let offset = self.pending.map_or(info.offset().unwrap_or(0), |(_, offset)| offset);
            self.pending = objection.map(|objection| (objection, offset));
        }
        match (self.pending, received) {
            (Some((Objection::Shutdown, _)), None) => Err(Objection::Shutdown),
            (Some((objection, offset)), Some(received)) if received >= offset => Err(objection),
            _ => Ok(()),
        }
    }

    fn poll(&mut self, is_connected: bool) -> Result<(ServerInfo, Option<Objection>)> {
        let clock = &self.spool.job.clock;
        let began = clock.now();
        let found = self.ask(is_connected);
        self.due = clock.now() + (clock.now().since(began) * PAUSE_PER_POLL).clamp(POLL_PAUSE, POLL_PAUSE_MAX);
        found
    }

    fn ask(&mut self, is_connected: bool) -> Result<(ServerInfo, Option<Objection>)> {
        let mut connection = self.connection.take().map_or_else(|| self.endpoint.connect(), Ok)?;
        let info = ServerInfo::ask_all(&mut connection, &["server", "replication"])?;
        let has_minimum = info.text("role") == "master" && !info.text("min_slaves_good_slaves").is_empty();
        let minimum = match has_minimum.then(|| min_replicas(&mut connection)).transpose() {
            Err(error) if !error.is::<std::io::Error>() => Some(ASSUMED_MIN_REPLICAS),
            minimum => minimum?,
        };
        if info.text("master_failover_state") == "waiting-for-sync" && info.replicas().is_empty() {
            self.abort_failover(&mut connection)?;
        } else {
            self.has_reported_failover = false;
        }
        self.connection = Some(connection);
        let objection = objection(&info, minimum, is_connected);
        Ok((info, objection))
    }

    fn abort_failover(&mut self, connection: &mut RespConnection) -> Result<()> {
        let address = &self.endpoint.address;
        match connection.ask(&["FAILOVER", "ABORT"]) {
            Ok(_) => tracing::warn!("the FAILOVER of {address} was aborted: it has no replica that could take over"),
            Err(error) if !error.is::<ErrorReply>() => return Err(error),
            Err(error) if !std::mem::replace(&mut self.has_reported_failover, true) => tracing::error!(
                "{address} pauses writes for a FAILOVER, but has no replica that could take over. Send it FAILOVER \
                 ABORT, which the importer cannot: {error}"
            ),
            Err(_) => {}
        }
        Ok(())
    }
}

/// Warns if the guard would not be allowed to abort a `FAILOVER`. Nothing else ends one: the master keeps waiting even if its last replica
/// disconnects. A Redis Cluster does not have the command.
pub fn warn_if_abort_is_denied(master: &RedisMaster) {
    if !master.slots.is_empty() {
        return;
    }
    let endpoint = master.endpoint();
    // Permissions are checked first. The extra word then makes it a syntax error, so a running failover is not affected.
    let reply = endpoint.connect().and_then(|mut connection| connection.ask(&["FAILOVER", "ABORT", "PROBE"]));
    if reply.is_err_and(|error| error.downcast_ref::<ErrorReply>().is_some_and(|said| said.0.starts_with("NOPERM"))) {
        tracing::warn!(
            "the source's user lacks +failover. While the importer is the only replica of {}, a FAILOVER there pauses \
             all writes until you send FAILOVER ABORT. Grant +failover, so that the importer can abort it",
            endpoint.address
        );
    }
}

fn objection(info: &ServerInfo, minimum: Option<MinReplicas>, is_connected: bool) -> Option<Objection> {
    if !info.text("shutdown_in_milliseconds").is_empty() {
        return Some(Objection::Shutdown);
    }
    let MinReplicas { count, lag_max } = minimum?;
    let (real, importers) = info.replica_counts(lag_max);
    // A minimum that the importers cannot reach is safe. The fence of a cutover is one.
    (real < count && count <= real + importers + u64::from(!is_connected)).then_some(Objection::TooFewReplicas)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resp_client::RespValue;

    #[test]
    fn the_importer_never_makes_up_the_minimum_of_replicas() {
        let [real, late, importer] = [(7, 0), (7, 11), (0, 0)];
        for (replicas, count, is_connected, objects) in [
            (&[][..], 1, false, true),
            (&[importer], 1, true, true),
            (&[real, importer], 1, true, false),
            (&[late, importer], 1, true, true),
            (&[real, importer], 2, true, true),
            (&[importer], 2, true, false),
            (&[importer], 2, false, true),
            (&[real, importer], 65535, true, false),
        ] {
            let line = |(at, (port, lag))| format!("slave{at}:ip=::1,port={port},state=online,offset=1,lag={lag}\r\n");
            let text: String = replicas.iter().copied().enumerate().map(line).collect();
            let info = ServerInfo::of(RespValue::Text(text.into())).unwrap();
            let found = objection(&info, Some(MinReplicas { count, lag_max: 10 }), is_connected);
            assert_eq!(found.is_some(), objects, "{replicas:?}, {count}, {is_connected}");
        }
    }
}
