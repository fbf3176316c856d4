//! An operator's requests for a standby's takeover, and what each of them waits for.
//!
//! SIGUSR1 takes over with whatever can be read. SIGUSR2 takes over only at a given position. Separate signals keep a misplaced file from
//! turning a planned takeover into a lossy one, and a forgotten file from blocking an emergency.
//!
//! A standby rereads its `shards.toml` at a takeover, and acts on an early signal once it has caught up. It can take
//! over even after its replay has failed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use tokio::signal::unix::{SignalKind, signal};

use super::args::RestoreArgs;
use crate::net::{Clock, Moment, lock};
use crate::storage::small_file::read_small;
use crate::storage::text_file;
use crate::tools::backup::follow::CutPosition;
use crate::tools::backup::follow::standby::{Shortfall, Standby};

/// For this long after SIGUSR1, a takeover tries to read the end of the backup. It is also the limit for the store's silence.
pub const LAST_READS: Duration = Duration::from_secs(10);
const POSITION_FILE: &str = "takeover-position";

/// The latest signal that the standby has not acted on, and when it arrived.
pub struct TakeoverRequests {
    clock: Clock,
    latest: Mutex<Option<(SignalKind, Moment)>>,
}

impl TakeoverRequests {
    /// Handles both signals on the current runtime.
    pub fn listen() -> std::io::Result<Arc<Self>> {
        let requests = Arc::new(Self { clock: Clock::system(), latest: Mutex::default() });
        for kind in [SignalKind::user_defined1(), SignalKind::user_defined2()] {
            let mut signals = signal(kind)?;
            let requests = Arc::clone(&requests);
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    *lock(&requests.latest) = Some((kind, requests.clock.now()));
                }
            });
        }
        Ok(requests)
    }

    /// Takes the new request, if there is one. Fails if that needs a position, and its file has none.
    pub fn take(&self, args: &RestoreArgs) -> anyhow::Result<Option<Takeover>> {
        let Some((kind, arrived)) = lock(&self.latest).take() else { return Ok(None) };
        let clock = self.clock.clone();
        if kind == SignalKind::user_defined1() {
            return Ok(Some(Takeover { position: None, deadline: arrived + LAST_READS, clock }));
        }
        let position = read_position(args)?;
        tracing::info!("the takeover waits for position {position}");
        Ok(Some(Takeover { position: Some(position), deadline: arrived + args.position_timeout, clock }))
    }
}

/// The file may hold the position alone, or the backup's whole output. The last position counts.
fn read_position(args: &RestoreArgs) -> anyhow::Result<CutPosition> {
    let path = args.position_file.clone().unwrap_or_else(|| args.files.config.with_file_name(POSITION_FILE));
    let wrong = |what: &str| {
        anyhow!("{}: {what}: write the position that the stopped backup has printed there", path.display())
    };
    let file = read_small(&path);
    let text = file.bytes().and_then(text_file::decode_text).map_err(wrong)?;
    let mut words = text.rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    words.find_map(|word| word.parse().ok()).ok_or_else(|| wrong("it has no whole position"))
}

/// A takeover that was requested, and has not happened yet.
pub struct Takeover {
    position: Option<CutPosition>,
    deadline: Moment,
    clock: Clock,
}

impl Takeover {
    /// Whether to take over now. The standby must have read the store since the request. Fails if the position is overdue or outdated.
    pub fn is_due(&self, standby: &Standby<'_>) -> anyhow::Result<bool> {
        let is_late = self.clock.now() >= self.deadline;
        let Some(position) = self.position else {
            return Ok(is_late || !matches!(standby.shortfall(), Some(Shortfall::Unread(_))));
        };
        let has_reached = standby.has_reached(position);
        ensure!(
            !has_reached || standby.newest().is_some_and(|cut| cut.mark.position == position),
            "the backup continues after position {position}: stop it, and give the position that it prints"
        );
        ensure!(has_reached || !is_late, "position {position} has not reached its store within --position-timeout");
        Ok(has_reached)
    }

    /// Why the standby's cut may lack acknowledged writes.
    pub fn doubt(&self, standby: &Standby<'_>) -> Option<String> {
        // The mark may arrive after the last segment, and the operator's position says the same.
        let is_at_end = standby.is_at_end_mark() || standby.newest().map(|cut| cut.mark.position) == self.position;
        match standby.shortfall() {
            Some(shortfall) => Some(shortfall.to_string()),
            None if is_at_end => None,
            None => Some(
                "the backup has no end mark: it has not stopped cleanly, or its last objects have not arrived".into(),
            ),
        }
    }
}
