//! The client side of the `Control` frames: queries nodes about the cluster, and sends them an operator's requests.
//! CLI commands use it, and so do nodes and proxies when they propose a changed `shards.toml` to the catalog.
//!
//! Invariant: every wait is bounded, by [`CONNECT_TIMEOUT`] and [`ANSWER_TIMEOUT`]. Every connection names the intended node, so that a
//! stale address never reaches another node unnoticed.
//!
//! If a file and the catalog have different addresses for a node, both are [tried](either): the machine may have moved, and the handshake
//! shows which address is right.
//!
//! There is deliberately no connection pool. Requests are rare, so each opens and closes its own connection.

use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{dial, secure};
use crate::net::tls::{Keyring, LinkKey, Stream};
use crate::net::{Clock, Resolver, concurrently, connect};
use crate::protocol::internal::control::{ControlReply, ControlRequest, Hello, Hindrance, PeerRole, Welcome};
use crate::protocol::internal::frame::{
    Assembler, FrameError, Kind, PREAMBLE, put_message, put_numbered, split_frame, split_numbered,
};
use crate::protocol::prose::os_reason;
use crate::topology::{Catalog, CatalogOutcome, ClusterId, Incarnation, Level, NodeName, Release, ShardsConfig};

/// How long a node may take to accept a connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node may take to answer a request.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node may take to answer if it has to read or write a store first, at low priority.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(100);
/// The maximum response size. The catalog of the largest cluster fits many times over.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
const READ_BYTES: usize = 16 * 1024;
/// How long the first of two addresses is tried alone.
const HEAD_START: Duration = Duration::from_millis(250);
/// The most redirects to follow when looking for the catalog's leader.
const REDIRECTS_MAX: usize = 4;
/// How long a command waits for the catalog to elect a leader, and how often it asks meanwhile.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorError {
    /// The connection failed or broke. It is unknown whether the node received the request.
    #[error("node `{node}` at {addr}: {reason}")]
    Unreachable { node: NodeName, addr: String, reason: String },
    /// The node was reached, but it refused, or its response could not be understood.
    #[error("node `{node}` at {addr} refused: {reason}")]
    Refused { node: NodeName, addr: String, reason: String },
    /// None of the nodes leads the catalog, or the one that does was not reached.
    #[error("no leader of the catalog was found: {0}")]
    NoLeader(String),
}

impl OperatorError {
    /// What went wrong, without the node.
    pub fn reason(&self) -> &str {
        match self {
            Self::Unreachable { reason, .. } | Self::Refused { reason, .. } | Self::NoLeader(reason) => reason,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub node: NodeName,
    /// Its `host:port`, from the catalog if available.
    pub addr: String,
    /// Its address in the file, if that differs.
    pub elsewhere: Option<String>,
    /// The incarnation that the catalog knows it by.
    pub incarnation: Option<Incarnation>,
    /// The cluster of that catalog. A node of another cluster refuses the connection.
    pub cluster: Option<ClusterId>,
}

impl Target {
    /// A target with only this address, and any incarnation.
    pub const fn at(node: NodeName, addr: String) -> Self {
        Self { node, addr, elsewhere: None, incarnation: None, cluster: None }
    }

    /// The nodes of a file.
    pub fn of_config(config: &ShardsConfig) -> Vec<Self> {
        config.nodes.iter().map(|node| Self::at(node.name.clone(), node.addr.to_string())).collect()
    }

    /// The nodes of a catalog, with the file's addresses as alternatives.
    pub fn of_catalog(catalog: &Catalog, file: &ShardsConfig) -> Vec<Self> {
        let of = |(name, _)| Self::of_node(catalog, file, name);
        catalog.nodes.iter().filter_map(of).collect()
    }

    /// One node of a catalog, with the file's address as an alternative.
    pub fn of_node(catalog: &Catalog, file: &ShardsConfig, name: &NodeName) -> Option<Self> {
        let record = catalog.nodes.get(name)?;
        let filed = file.node(name).map(|node| node.addr.to_string());
        Some(Self {
            node: name.clone(),
            addr: record.addr.clone(),
            elsewhere: filed.filter(|addr| *addr != record.addr),
            incarnation: record.incarnation,
            cluster: Some(catalog.cluster),
        })
    }

    /// The nodes of a catalog, followed by those that are only in the file. If the catalog is stale, those may be the only ones left.
    pub fn of_both(catalog: &Catalog, file: &ShardsConfig) -> Vec<Self> {
        let mut targets = Self::of_catalog(catalog, file);
        let added = Self::of_config(file).into_iter().filter(|target| !catalog.nodes.contains_key(&target.node));
        targets.extend(added.map(|target| Self { cluster: Some(catalog.cluster), ..target }));
        targets
    }

    /// Checks that the intended node has answered. An incarnation that this catalog does not know may still belong to the cluster, and have
    /// a newer catalog. One that belongs to no cluster is new or unrelated.
    ///
    /// # Errors
    /// A description of the node that answered instead.
    pub fn recognize(&self, welcome: &Welcome) -> Result<(), String> {
        if welcome.node != self.node {
            return Err(format!("node `{}` listens there", welcome.node));
        }
        match self.incarnation {
            Some(known) if known != welcome.incarnation && welcome.cluster.is_none() => {
                Err(format!("a node with an uninitialized data directory answers there instead of incarnation {known}"))
            }
            _ => Ok(()),
        }
    }

    /// Applies a timeout to one step with this node. A shared timeout for several steps would expire on a high-latency link, where
    /// connecting alone takes up to four round trips.
    ///
    /// # Errors
    /// The step's error, or [`OperatorError::Unreachable`] on a timeout.
    pub async fn within<T>(
        &self,
        limit: Duration,
        step: impl Future<Output = Result<T, OperatorError>>,
    ) -> Result<T, OperatorError> {
        timeout(limit, step).await.map_err(|_| self.unreachable(format!("no answer within {} s", limit.as_secs())))?
    }

    fn unreachable(&self, reason: impl ToString) -> OperatorError {
        OperatorError::Unreachable { node: self.node.clone(), addr: self.addr.clone(), reason: reason.to_string() }
    }

    /// Builds the error for a node that was reached, but refused or could not be understood.
    pub fn refused(&self, reason: impl ToString) -> OperatorError {
        OperatorError::Refused { node: self.node.clone(), addr: self.addr.clone(), reason: reason.to_string() }
    }
}

/// Races two connection attempts. The second starts only after the first has failed or used up its head start.
///
/// # Errors
/// Both errors, if both attempts fail.
pub async fn either<T, E>(
    first: impl Future<Output = Result<T, E>>,
    second: impl Future<Output = Result<T, E>>,
) -> Result<T, (E, E)> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let failed = match timeout(HEAD_START, &mut first).await {
        Ok(Ok(reached)) => return Ok(reached),
        Ok(Err(error)) => error,
        Err(_) => tokio::select! {
            biased;
            reached = &mut first => match reached {
                Ok(reached) => return Ok(reached),
                Err(error) => error,
            },
            reached = &mut second => match reached {
                Ok(reached) => return Ok(reached),
                Err(error) => return first.await.map_err(|first| (first, error)),
            },
        },
    };
    second.await.map_err(|error| (failed, error))
}

/// A client for control requests.
#[derive(Clone, Debug)]
pub struct Operator {
    /// A label for the nodes' logs.
    pub name: String,
    /// The expected cluster, if known. A node of another cluster refuses the connection.
    pub cluster: Option<ClusterId>,
    /// Looks up host names.
    pub names: Resolver,
    /// The secret, and whether nodes have to prove it.
    pub keyring: Keyring,
}

impl Operator {
    /// A client that does not know the cluster's ID yet.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), cluster: None, names: Resolver::default(), keyring: Keyring::default() }
    }

    /// Sends one request to one node.
    ///
    /// # Errors
    /// [`OperatorError::Unreachable`] or [`OperatorError::Refused`]. An `Error` reply is returned as the latter.
    pub async fn ask(&self, target: &Target, request: &ControlRequest) -> Result<ControlReply, OperatorError> {
        let mut connection = self.connect(target).await?;
        connection.ask(request).await
    }

    /// Opens a connection for several requests to one node.
    pub async fn connect(&self, target: &Target) -> Result<OperatorConnection, OperatorError> {
        let accepted = self.connect_at(Target { elsewhere: None, ..target.clone() });
        let Some(addr) = &target.elsewhere else { return accepted.await };
        let elsewhere = self.connect_at(Target { addr: addr.clone(), elsewhere: None, ..target.clone() });
        either(accepted, elsewhere).await.map_err(|(accepted, elsewhere)| {
            let reason = format!("{}; at {addr}: {}", accepted.reason(), elsewhere.reason());
            match accepted {
                OperatorError::Refused { .. } => target.refused(reason),
                _ => target.unreachable(reason),
            }
        })
    }

    async fn connect_at(&self, target: Target) -> Result<OperatorConnection, OperatorError> {
        let credentials = self.keyring.load();
        dial(&credentials, |key| self.connect_with(target.clone(), key), |reason| target.refused(reason)).await
    }

    async fn connect_with(&self, target: Target, key: Option<&LinkKey>) -> Result<OperatorConnection, OperatorError> {
        let found =
            self.names.look_up(&target.addr).await.map_err(|error| target.unreachable(os_reason(&error)))?.addrs;
        let stream = match timeout(CONNECT_TIMEOUT, connect(&found)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(target.unreachable(os_reason(&error))),
            Err(_) => return Err(target.unreachable("no connection within 1 s")),
        };
        let stream = match timeout(ANSWER_TIMEOUT, secure(stream, key, &self.keyring.load())).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == ErrorKind::Other => return Err(target.refused(error)),
            Ok(Err(error)) => return Err(target.unreachable(os_reason(&error))),
            Err(_) => return Err(target.unreachable("no answer within 5 s")),
        };
        let hello = Hello {
            role: PeerRole::Operator,
            cluster: self.cluster.or(target.cluster),
            name: self.name.clone(),
            incarnation: None,
            to: Some(target.node.clone()),
            release: Release::own(),
        };
        OperatorConnection::open(stream, target, &hello).await
    }

    /// Sends a request to all targets concurrently. The results are in the order of the targets.
    pub async fn ask_all(
        &self,
        targets: &[Target],
        request: &ControlRequest,
    ) -> Vec<Result<ControlReply, OperatorError>> {
        let ask = |target: Target| {
            let (this, request) = (self.clone(), request.clone());
            async move { this.ask(&target, &request).await }
        };
        concurrently(targets.iter().cloned().map(ask).collect()).await
    }

    /// Like `ask_all`, with `wait_max` as the timeout for connecting, and again for the response.
    pub async fn ask_all_within(
        &self,
        targets: &[Target],
        request: &ControlRequest,
        wait_max: Duration,
    ) -> Vec<Result<ControlReply, OperatorError>> {
        let ask = |target: Target| {
            let (this, request) = (self.clone(), request.clone());
            async move {
                let mut connection = target.within(wait_max, this.connect(&target)).await?;
                target.within(wait_max, connection.ask(&request)).await
            }
        };
        concurrently(targets.iter().cloned().map(ask).collect()).await
    }

    /// Sends a request to the catalog's leader. Tries the targets in order, and follows their leader hints.
    ///
    /// # Errors
    /// The last refusal, or [`OperatorError::NoLeader`] if no node refused and no leader answered.
    pub async fn ask_leader(
        &self,
        targets: &[Target],
        request: &ControlRequest,
    ) -> Result<ControlReply, OperatorError> {
        let mut last = OperatorError::NoLeader("there is no node to ask".to_owned());
        for target in targets {
            last = match self.follow(targets, target, request).await {
                Ok(ControlReply::NotLeader { .. }) => {
                    OperatorError::NoLeader(format!("node `{}` knows of no leader", target.node))
                }
                Ok(reply) => return Ok(reply),
                // A node outside the cluster also refuses, so keep trying the others.
                Err(refused @ OperatorError::Refused { .. }) => refused,
                Err(_) if matches!(last, OperatorError::Refused { .. }) => last,
                Err(error) => OperatorError::NoLeader(error.to_string()),
            };
        }
        Err(last)
    }

    /// Proposes a file to the catalog.
    pub async fn propose(&self, targets: &[Target], text: &str, origin: &str) -> Result<CatalogOutcome, OperatorError> {
        let request = ControlRequest::Propose { text: text.to_owned(), origin: origin.to_owned() };
        match self.ask_leader(targets, &request).await? {
            ControlReply::Decided(outcome) => Ok(outcome),
            other => Err(OperatorError::NoLeader(format!("a response to a different request: {other:?}"))),
        }
    }

    /// Asks the catalog's leader what would delay the acceptance of a file.
    pub async fn foresee(&self, targets: &[Target], text: &str) -> Result<Vec<Hindrance>, OperatorError> {
        match self.ask_leader(targets, &ControlRequest::Foresee { text: text.to_owned() }).await? {
            ControlReply::Foreseen(hindrances) => Ok(hindrances),
            other => Err(OperatorError::NoLeader(format!("a response to a different request: {other:?}"))),
        }
    }

    async fn follow(
        &self,
        targets: &[Target],
        first: &Target,
        request: &ControlRequest,
    ) -> Result<ControlReply, OperatorError> {
        let mut target = first;
        for _ in 0..REDIRECTS_MAX {
            let reply = self.ask(target, request).await?;
            let ControlReply::NotLeader { leader: Some(leader) } = &reply else { return Ok(reply) };
            match targets.iter().find(|known| known.node == *leader) {
                Some(next) if next != target => target = next,
                _ => return Ok(reply),
            }
        }
        Ok(ControlReply::NotLeader { leader: None })
    }
}

/// Repeats a request to the catalog's leader while there is none, so that a command given just after a node's death still works.
pub async fn awaiting_election<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, OperatorError>
where
    F: Future<Output = Result<T, OperatorError>>,
{
    let clock = Clock::system();
    let deadline = clock.now() + ELECTION_TIMEOUT;
    loop {
        match attempt().await {
            Err(OperatorError::NoLeader(_)) if clock.now() < deadline => sleep(ELECTION_POLL).await,
            result => return result,
        }
    }
}

/// One connection to a node, past the handshake.
#[derive(Debug)]
pub struct OperatorConnection {
    channel: Channel,
    welcome: Welcome,
    next_id: u64,
}

impl OperatorConnection {
    async fn open(stream: Stream, target: Target, hello: &Hello) -> Result<Self, OperatorError> {
        let mut channel = Channel { stream, target, received: Received::new(), timeout: ANSWER_TIMEOUT };
        let mut out = PREAMBLE.to_vec();
        put_message(&mut out, Kind::Hello, |out| out.extend(json(hello)));
        let payload = channel.exchange(&out, Kind::Welcome).await?;
        let target = &channel.target;
        let welcome: Welcome = serde_json::from_slice(&payload).map_err(|e| target.refused(e))?;
        target.recognize(&welcome).map_err(|reason| target.refused(reason))?;
        welcome.release.check(Level::OLDEST).map_err(|reason| target.refused(reason))?;
        Ok(Self { channel, welcome, next_id: 1 })
    }

    pub const fn target(&self) -> &Target {
        &self.channel.target
    }

    /// Replaces [`ANSWER_TIMEOUT`], for requests that make the node wait for its disk.
    pub const fn set_timeout(&mut self, timeout: Duration) {
        self.channel.timeout = timeout;
    }

    /// The node's handshake response.
    pub const fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Sends one request and waits for the response.
    pub async fn ask(&mut self, request: &ControlRequest) -> Result<ControlReply, OperatorError> {
        self.ask_for_bytes(request).await.map(|(reply, _)| reply)
    }

    /// Like `ask`, and also returns the response's binary payload.
    pub async fn ask_for_bytes(&mut self, request: &ControlRequest) -> Result<(ControlReply, Vec<u8>), OperatorError> {
        let id = self.next_id;
        self.next_id += 1;
        let mut out = Vec::new();
        put_numbered(&mut out, Kind::Control, id, &json(request));
        let payload = self.channel.exchange(&out, Kind::ControlReply).await?;
        let target = &self.channel.target;
        let (answered, body) = split_numbered(&payload).map_err(|e| target.refused(e))?;
        if answered != id {
            return Err(target.refused("a response to a different request"));
        }
        let (json, bytes) = memchr::memchr(0, body).map_or((body, &[][..]), |at| (&body[..at], &body[at + 1..]));
        match serde_json::from_slice(json).map_err(|e| target.refused(format!("an unrecognized response: {e}")))? {
            ControlReply::Error(reason) => Err(target.refused(reason)),
            reply => Ok((reply, bytes.to_vec())),
        }
    }

    /// Sends one message and waits for the next of its kind.
    pub async fn exchange(&mut self, kind: Kind, payload: &[u8]) -> Result<Vec<u8>, OperatorError> {
        let mut out = Vec::new();
        put_message(&mut out, kind, |out| out.extend_from_slice(payload));
        self.channel.exchange(&out, kind).await
    }
}

#[derive(Debug)]
struct Channel {
    stream: Stream,
    target: Target,
    received: Received,
    timeout: Duration,
}

impl Channel {
    /// Sends `out`, and waits for a message of this kind.
    async fn exchange(&mut self, out: &[u8], kind: Kind) -> Result<Vec<u8>, OperatorError> {
        match timeout(self.timeout, self.write_all(out)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(self.target.unreachable(os_reason(&error))),
            Err(_) => return Err(self.target.unreachable("it does not read the request")),
        }
        match timeout(self.timeout, self.await_message(kind)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(self.target.unreachable(format!("no answer within {} s", self.timeout.as_secs()))),
        }
    }

    async fn write_all(&mut self, mut out: &[u8]) -> std::io::Result<()> {
        while !out.is_empty() {
            match self.stream.try_write(out) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.stream.writable().await?,
                sent => out = &out[sent?..],
            }
        }
        Ok(())
    }

    /// Waits for a message of this kind, and skips others, some of which a node sends unsolicited.
    async fn await_message(&mut self, kind: Kind) -> Result<Vec<u8>, OperatorError> {
        loop {
            while let Some((found, payload)) = self.received.next().map_err(|e| self.target.refused(e))? {
                match found {
                    found if found == kind => return Ok(payload),
                    Kind::Goodbye => return Err(self.target.refused(String::from_utf8_lossy(&payload))),
                    _ => {}
                }
            }
            match self.received.read(&mut self.stream).await {
                Ok(0) => return Err(self.target.unreachable("it closed the connection")),
                Ok(_) => {}
                Err(error) => return Err(self.target.unreachable(os_reason(&error))),
            }
        }
    }
}

/// The receive buffer and message reassembly.
#[derive(Debug)]
struct Received {
    buffer: Vec<u8>,
    assembler: Assembler,
}

impl Received {
    const fn new() -> Self {
        Self { buffer: Vec::new(), assembler: Assembler::new(ANSWER_BYTES_MAX) }
    }

    /// Waits for more bytes. Returns zero at EOF.
    async fn read(&mut self, stream: &mut Stream) -> std::io::Result<usize> {
        self.buffer.reserve(READ_BYTES);
        loop {
            match stream.try_read_buf(&mut self.buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => stream.readable().await?,
                read => return read,
            }
        }
    }

    fn next(&mut self) -> Result<Option<(Kind, Vec<u8>)>, FrameError> {
        while let Some(frame) = split_frame(&self.buffer)? {
            let consumed = frame.consumed;
            let message = self.assembler.push(frame)?.map(|message| (message.kind, message.payload.to_vec()));
            self.assembler.release();
            self.buffer.drain(..consumed);
            if message.is_some() {
                return Ok(message);
            }
        }
        Ok(None)
    }
}

fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("names and numbers are JSON")
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// A node that answers each connection with these messages, one per message received, and then closes it.
    async fn node(name: &str, answers: Vec<(Kind, Vec<u8>)>) -> Target {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Target::at(NodeName::new(name), listener.local_addr().unwrap().to_string());
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut received = Received::new();
                let mut preamble = [0; PREAMBLE.len()];
                stream.read_exact(&mut preamble).await.unwrap();
                assert_eq!(preamble, PREAMBLE);
                for (kind, payload) in &answers {
                    while received.next().unwrap().is_none() {
                        if stream.read_buf(&mut received.buffer).await.unwrap() == 0 {
                            break;
                        }
                    }
                    let mut out = Vec::new();
                    put_message(&mut out, *kind, |out| out.extend_from_slice(payload));
                    stream.write_all(&out).await.unwrap();
                }
            }
        });
        target
    }

    fn welcome(name: &str) -> (Kind, Vec<u8>) {
        let (node, incarnation) = (NodeName::new(name), Incarnation(1));
        let welcome =
            Welcome { cluster: None, node, incarnation, keeps_leases: false, start: None, release: Release::own() };
        (Kind::Welcome, json(&welcome))
    }

    fn reply(reply: &ControlReply) -> (Kind, Vec<u8>) {
        (Kind::ControlReply, [&1_u64.to_le_bytes()[..], &json(reply)].concat())
    }

    fn operator() -> Operator {
        Operator::new("test")
    }

    #[tokio::test]
    async fn each_question_gets_its_answer_or_the_nodes_reason() {
        let decided = ControlReply::Decided(CatalogOutcome::Same { version: 3 });
        let target = node("n1", vec![welcome("n1"), reply(&decided)]).await;
        assert_eq!(operator().ask(&target, &ControlRequest::Status).await, Ok(decided));
        for (answers, complaint) in [
            (vec![(Kind::Goodbye, b"this is cluster 7".to_vec())], "refused: this is cluster 7"),
            (vec![welcome("n2")], "refused: node `n2` listens there"),
            (vec![welcome("n1"), reply(&ControlReply::Error("no".to_owned()))], "refused: no"),
            (vec![welcome("n1"), (Kind::ControlReply, vec![0; 4])], "refused: malformed numbered frame"),
            (vec![welcome("n1"), (Kind::ControlReply, vec![9; 12])], "refused: a response to a different request"),
            (
                vec![welcome("n1"), (Kind::ControlReply, b"\x01\0\0\0\0\0\0\0{}".to_vec())],
                "refused: an unrecognized response",
            ),
            (vec![welcome("n1")], "it closed the connection"),
        ] {
            let target = node("n1", answers).await;
            let error = operator().ask(&target, &ControlRequest::Status).await.unwrap_err().to_string();
            assert!(error.contains(complaint), "{complaint}: {error}");
        }
    }

    #[tokio::test]
    async fn a_node_that_is_not_there_is_named() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        drop(listener);
        let target = Target::at(NodeName::new("n1"), addr.clone());
        let error = operator().ask(&target, &ControlRequest::Status).await.unwrap_err();
        assert_eq!(error.to_string(), format!("node `n1` at {addr}: connection refused"));
    }

    #[tokio::test]
    async fn the_leader_is_found_through_hints_and_past_dead_nodes() {
        let accepted = CatalogOutcome::Accepted { version: 2 };
        let leader = node("n3", vec![welcome("n3"), reply(&ControlReply::Decided(accepted.clone()))]).await;
        let hint = ControlReply::NotLeader { leader: Some(NodeName::new("n3")) };
        let follower = node("n2", vec![welcome("n2"), reply(&hint)]).await;
        let dead = Target::at(NodeName::new("n1"), "127.0.0.1:1".to_owned());
        let targets = [dead.clone(), follower.clone(), leader];
        assert_eq!(operator().propose(&targets, "version = 2", "f").await, Ok(accepted));
        let error = operator().propose(&[dead, follower], "version = 2", "f").await.unwrap_err();
        assert_eq!(error.to_string(), "no leader of the catalog was found: node `n2` knows of no leader");
    }

    #[tokio::test]
    async fn a_command_waits_for_an_election_but_not_for_ever() {
        let no_leader = || OperatorError::NoLeader("none".to_owned());
        let mut results = [Err(no_leader()), Err(no_leader()), Ok(7)].into_iter();
        assert_eq!(awaiting_election(|| std::future::ready(results.next().unwrap())).await, Ok(7));
        let clock = Clock::system();
        let began = clock.now();
        assert_eq!(awaiting_election(|| async { Err::<(), _>(no_leader()) }).await, Err(no_leader()));
        assert!(clock.now().since(began) >= ELECTION_TIMEOUT);
    }

    #[tokio::test]
    async fn a_node_is_found_where_the_file_has_it_and_a_stranger_is_not_taken_for_it() {
        let done = || vec![welcome("n1"), reply(&ControlReply::Done)];
        let (stranger, moved) = (node("n1", done()).await, node("n1", done()).await);
        let found = operator().ask(&stranger, &ControlRequest::Status).await;
        assert_eq!(found, Ok(ControlReply::Done));
        // The catalog knows it by another data directory, and this one belongs to no cluster.
        let stranger = Target { incarnation: Some(Incarnation(2)), ..stranger };
        let error = operator().ask(&stranger, &ControlRequest::Status).await.unwrap_err().to_string();
        assert!(error.contains("a node with an uninitialized data directory answers there"), "{error}");
        for accepted in [node("n2", vec![welcome("n2")]).await.addr, "127.0.0.1:1".to_owned()] {
            let target = Target { addr: accepted, elsewhere: Some(moved.addr.clone()), ..moved.clone() };
            assert_eq!(operator().ask(&target, &ControlRequest::Status).await, Ok(ControlReply::Done));
        }
        let nowhere = Target { addr: "127.0.0.1:1".to_owned(), elsewhere: Some("127.0.0.1:2".to_owned()), ..moved };
        let error = operator().ask(&nowhere, &ControlRequest::Status).await.unwrap_err();
        assert_eq!(error.reason(), "connection refused; at 127.0.0.1:2: connection refused");
    }

    #[tokio::test]
    async fn the_first_of_two_is_preferred_and_the_second_does_not_wait_for_it_for_ever() {
        let silent = std::future::pending::<Result<u8, u8>>;
        assert_eq!(either(async { Ok::<u8, u8>(1) }, silent()).await, Ok(1));
        assert_eq!(either(silent(), async { Ok(2) }).await, Ok(2));
        assert_eq!(either(async { Err(1) }, async { Ok::<u8, u8>(2) }).await, Ok(2));
        assert_eq!(either(async { Err::<u8, u8>(1) }, async { Err(2) }).await, Err((1, 2)));
        let late = async {
            tokio::time::sleep(HEAD_START * 2).await;
            Ok::<u8, u8>(1)
        };
        assert_eq!(either(late, async { Err(2) }).await, Ok(1));
    }
}
