//! `box.info`, from which a proxy learns a server's role, and a connection pool that of a proxy.

use super::key;
use super::msgpack::{Packer, Unpacker};
use crate::topology::config::INFO_PROCEDURE;

pub const RUNNING: &str = "running";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    pub uuid: String,
    pub status: String,
    pub is_read_only: bool,
    /// Releases before 2.6.1 have no elections.
    pub term: Option<u64>,
    /// Whether it knows the winner of that term.
    pub knows_winner: bool,
    /// The UUIDs of its replica set, each with whether this server follows that one.
    pub members: Vec<(String, bool)>,
    /// The sum of its vector clock.
    pub signature: Option<i64>,
}

impl ServerInfo {
    /// The body of the call.
    pub fn request() -> Vec<u8> {
        Packer::body(2).number(key::PROCEDURE).text(INFO_PROCEDURE).number(key::ARGUMENTS).array(0).0
    }

    /// The body of a proxy's own reply. Pools send writes only to a server that answers like this.
    pub fn of_proxy() -> Vec<u8> {
        let result = Packer::body(1).number(key::DATA).array(1);
        result.map(2).text("status").text(RUNNING).text("ro").boolean(false).0
    }

    /// Parses the body of a server's reply.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let [data] = Unpacker(body).fields([key::DATA])?;
        let info = data?.values().next()?;
        let election = |name| info.named("election")?.named(name)?.unsigned();
        let members = info.named("replication").into_iter().flat_map(Unpacker::values).filter_map(|member| {
            let upstream = member.named("upstream").and_then(|upstream| text(upstream, "status"));
            Some((text(member, "uuid")?, upstream.as_deref() == Some("follow")))
        });
        Some(Self {
            uuid: text(info, "uuid")?,
            status: text(info, "status")?,
            is_read_only: info.named("ro")?.boolean()?,
            term: election("term"),
            knows_winner: election("leader").is_some_and(|id| id != 0),
            members: members.collect(),
            signature: info.named("signature").and_then(|mut sum| sum.integer()?.try_into().ok()),
        })
    }
}

fn text(table: Unpacker<'_>, name: &str) -> Option<String> {
    Some(table.named(name)?.text()?.escape_ascii().to_string())
}
