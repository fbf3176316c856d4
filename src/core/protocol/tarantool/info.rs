//! `box.info`, from which a proxy learns a server's role, and a connection pool that of a proxy.

use super::features::Features;
use super::msgpack::{Packer, Unpacker};
use super::{key, kind};
use crate::topology::config::INFO_PROCEDURE;

pub const RUNNING: &str = "running";
const NIL_UUID: &str = "00000000-0000-0000-0000-000000000000";

/// How a server replicates from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upstream {
    Following,
    /// It has lost the connection, or is catching up.
    Reconnecting,
    /// It has stopped after an error, or is not configured.
    Off,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    pub uuid: String,
    /// The UUID of its replica set, once it has joined one.
    pub replica_set: Option<String>,
    pub status: String,
    /// Whether Tarantool 3 is still applying its configuration, which loads the application last.
    pub is_starting: bool,
    pub is_read_only: bool,
    pub read_only_reason: Option<String>,
    pub has_elections: bool,
    /// Releases before 2.6.1 have no elections.
    pub term: Option<u64>,
    /// Whether it knows the winner of that term.
    pub knows_winner: bool,
    /// The UUIDs of its replica set, each with how this server replicates from that one.
    pub members: Vec<(String, Upstream)>,
    /// The sum of its vector clock.
    pub signature: Option<i64>,
    /// From its reply to `ID`.
    pub features: Features,
    /// From the connection on which it has answered.
    pub endpoint: Option<Endpoint>,
}

/// Whom a connection has reached. A copy of a data directory has the same UUID, but another address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// From the greeting.
    pub uuid: String,
    pub address: std::net::SocketAddr,
}

impl ServerInfo {
    /// The body of the call.
    pub fn request() -> Vec<u8> {
        Packer::body(2).number(key::PROCEDURE).text(INFO_PROCEDURE).number(key::ARGUMENTS).array(0).0
    }

    /// The body of a proxy's own reply. Pools send writes only to a server that answers like this.
    pub fn of_proxy(call_kind: u32) -> Vec<u8> {
        let results = Packer::body(1).number(key::DATA).array(1);
        let result = if call_kind == kind::CALL_16 { results.array(1) } else { results };
        result.map(2).text("status").text(RUNNING).text("ro").boolean(false).0
    }

    pub fn follows(&self, uuid: &str) -> bool {
        self.upstream(uuid) == Upstream::Following
    }

    pub fn upstream(&self, uuid: &str) -> Upstream {
        self.members.iter().find(|(member, _)| member == uuid).map_or(Upstream::Off, |(_, upstream)| *upstream)
    }

    /// Parses the body of a server's reply.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let [data] = Unpacker(body).fields([key::DATA])?;
        let info = data?.values().next()?;
        let election = |name| info.named("election")?.named(name)?.unsigned();
        let members = info.named("replication").into_iter().flat_map(Unpacker::values).filter_map(|member| {
            let upstream = match member.named("upstream").and_then(|upstream| text(upstream, "status")).as_deref() {
                Some("follow") => Upstream::Following,
                None | Some("stopped" | "off") => Upstream::Off,
                Some(_) => Upstream::Reconnecting,
            };
            Some((text(member, "uuid")?, upstream))
        });
        let nested = |table, name| text(info.named(table)?, name);
        let replica_set = nested("replicaset", "uuid").or_else(|| nested("cluster", "uuid"));
        let knows_winner = election("leader").is_some_and(|id| id != 0);
        // From 2.10 on, only servers with elections report this.
        let has_idle_time = info.named("election").is_some_and(|election| election.named("leader_idle").is_some());
        Some(Self {
            uuid: text(info, "uuid")?,
            replica_set: replica_set.filter(|uuid| uuid != NIL_UUID),
            status: text(info, "status")?,
            is_starting: nested("config", "status").as_deref() == Some("startup_in_progress"),
            is_read_only: info.named("ro")?.boolean()?,
            read_only_reason: text(info, "ro_reason"),
            has_elections: has_idle_time || knows_winner || election("term") > Some(1),
            term: election("term"),
            knows_winner,
            members: members.collect(),
            signature: info.named("signature").and_then(|mut sum| sum.integer()?.try_into().ok()),
            features: Features::default(),
            endpoint: None,
        })
    }
}

fn text(table: Unpacker<'_>, name: &str) -> Option<String> {
    Some(table.named(name)?.text()?.escape_ascii().to_string())
}
