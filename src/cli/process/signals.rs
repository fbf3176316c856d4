//! Which signals end a process that serves: Ctrl-C, and SIGTERM as service managers send it.

use tokio::signal::unix::{SignalKind, signal};

/// Signals that would end or stop a process for a reason that does not concern its clients.
const HARMLESS: [libc::c_int; 3] = [
    // The terminal was closed, or somebody wants the configuration read again: `shards.toml` is watched in any case.
    libc::SIGHUP,
    // It writes to its terminal from the background.
    libc::SIGTTOU,
    // A file is as long as the process may make it; then the write fails, and who wrote knows what that means.
    libc::SIGXFSZ,
];

/// Lets the process live on through these signals.
pub fn live_on() {
    for number in HARMLESS {
        // SAFETY: no handler is installed, the signal is ignored.
        unsafe { libc::signal(number, libc::SIG_IGN) };
    }
}

/// Waits for the first signal to stop.
pub async fn stop() {
    match signal(SignalKind::terminate()) {
        Ok(mut terminate) => {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
        }
        Err(_) => drop(tokio::signal::ctrl_c().await),
    }
}
