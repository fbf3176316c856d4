//! Streams an RDB file to a client that runs `SYNC`. A separate thread reads it from the nodes, and sends it to the client's worker.
//!
//! Invariant (backpressure): the proxy holds at most `PIECES_MAX` pieces. The next is read once one has been written to the client's
//! socket.

use std::io::{Error, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::{Mail, MailSender, Worker};
use crate::cluster::client::export::{ExportError, Exporter, FrozenCluster};
use crate::cluster::client::operator::{Operator, Target};
use crate::net::Entropy;
use crate::protocol::internal::export::{ExportCounts, LoadedModules};
use crate::proxy::clients::SyncWish;
use crate::proxy::frontend::SyncNews;
use crate::proxy::process::ClientRef;
use crate::proxy::server::links::BackendLinks;

const PIECES_MAX: usize = 4;
/// The maximum number of concurrent exports per process. Each makes the nodes retain a snapshot.
const EXPORTS_MAX: usize = 2;
/// How long to wait for leader elections.
const CUT_PATIENCE: Duration = Duration::from_secs(10);
/// How long a client may go without reading. Nodes retain their snapshots for longer.
const UNREAD_MAX: Duration = Duration::from_secs(30);

/// The route of an export to a client. The worker closes `room` when the client disconnects.
#[derive(Clone, Debug)]
pub struct SyncRoute {
    pub(super) client: ClientRef,
    pub(super) room: Arc<Semaphore>,
    home: MailSender,
}

/// A piece of the file. Its permit is released once the bytes are sent.
struct HeldPiece {
    bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for HeldPiece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<B: BackendLinks> Worker<B> {
    pub(super) fn export(&mut self, client: ClientRef, wish: SyncWish) {
        let home = self.peers[self.number].clone();
        let route = SyncRoute { client, room: Arc::new(Semaphore::new(PIECES_MAX)), home };
        let Some(catalog) = self.catalog.load_full() else { return route.refuse("no cluster is known yet") };
        let state = Arc::clone(&self.shared.server_state);
        if state.exports.try_update(Relaxed, Relaxed, |count| (count < EXPORTS_MAX).then_some(count + 1)).is_err() {
            return route.refuse("this proxy is sending two files already");
        }
        let (cluster, keyring) = (Some(catalog.cluster), self.shared.process.keyring.clone());
        let exporter = Exporter {
            operator: Operator { cluster, keyring, ..Operator::new("proxy") },
            targets: catalog.nodes.iter().map(|(node, it)| Target::at(node.clone(), it.addr.clone())).collect(),
            dialect: None,
            // The client could not be told that keys are missing, and a Redis 8 server would send them too.
            modules: LoadedModules::ALL,
            functions_only: wish.functions_only,
            databases: None,
            skips_lost: false,
            clock: self.clock.clone(),
            entropy: Entropy::system(),
        };
        let (its_route, its_state) = (route.clone(), Arc::clone(&state));
        let send = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let end = match runtime {
                Ok(runtime) => runtime.block_on(its_route.send(&exporter, wish)),
                Err(error) => SyncNews::Refused(error.to_string()),
            };
            its_state.exports.fetch_sub(1, Relaxed);
            its_route.post(end);
        };
        if let Err(error) = std::thread::Builder::new().name("pontoon-sync".to_owned()).spawn(send) {
            state.exports.fetch_sub(1, Relaxed);
            route.refuse(&error.to_string());
        }
    }
}

impl SyncRoute {
    /// Sends the file, and returns the final status message without sending it.
    async fn send(&self, exporter: &Exporter, wish: SyncWish) -> SyncNews {
        let mut frozen = match exporter.freeze(CUT_PATIENCE).await {
            Ok(frozen) => frozen,
            Err(error) => return SyncNews::Refused(error.to_string()),
        };
        let mark = format!("{:032x}{:08x}", exporter.entropy.next_u128(), exporter.entropy.next() as u32);
        let sent = self.send_file(&mut frozen, wish.takes_mark.then_some(mark)).await;
        frozen.end().await;
        match sent {
            Ok(counts) if counts.omissions().next().is_none() => {
                tracing::info!(client = self.client.serial, keys = counts.keys, "an RDB file was sent");
            }
            Ok(counts) => tracing::warn!(client = self.client.serial, ?counts, "sent an RDB file that omits some data"),
            Err(error) => {
                tracing::warn!(client = self.client.serial, "RDB file transfer did not complete: {error}");
                return SyncNews::Broken;
            }
        }
        SyncNews::Done
    }

    /// Without an end-of-file marker, the file is read twice, first to find its length.
    async fn send_file(&self, frozen: &mut FrozenCluster, mark: Option<String>) -> Result<ExportCounts, ExportError> {
        let mut length = 0;
        if mark.is_none() {
            let measure = async |piece: Vec<u8>| {
                length += piece.len();
                if self.room.is_closed() { Err(ErrorKind::BrokenPipe.into()) } else { Ok(()) }
            };
            frozen.write(true, measure).await?;
        }
        let head = mark.as_ref().map_or_else(|| format!("${length}\r\n"), |mark| format!("$EOF:{mark}\r\n"));
        self.send_piece(head.into_bytes()).await?;
        let counts = frozen.write(false, async |piece| self.send_piece(piece).await).await?;
        // A trailing CRLF makes it a valid bulk string for any client.
        self.send_piece(mark.unwrap_or_else(|| "\r\n".to_owned()).into_bytes()).await?;
        Ok(counts)
    }

    async fn send_piece(&self, bytes: Vec<u8>) -> std::io::Result<()> {
        let room = timeout(UNREAD_MAX, Arc::clone(&self.room).acquire_owned()).await;
        let room = room.map_err(|_| Error::other("the client does not read"))?;
        let piece = HeldPiece { bytes, _room: room.map_err(|_| Error::other("the client is gone"))? };
        if self.post(SyncNews::Bytes(Bytes::from_owner(piece))) { Ok(()) } else { Err(Error::other("the proxy ends")) }
    }

    fn refuse(&self, reason: &str) {
        self.post(SyncNews::Refused(reason.to_owned()));
    }

    fn post(&self, news: SyncNews) -> bool {
        self.home.send(Mail::Sync(self.clone(), news))
    }
}
