//! Signal handling for servers, which stop only on Ctrl-C or SIGTERM.

use tokio::signal::unix::{SignalKind, signal};

/// Signals to ignore: by default they would kill or suspend a server for reasons that do not concern its clients.
const HARMLESS: [libc::c_int; 3] = [
    // The terminal was closed, or a reload was requested. `shards.toml` is watched anyway.
    libc::SIGHUP,
    // The process wrote to its terminal from the background.
    libc::SIGTTOU,
    // A file reached the size limit. The write then fails, and the caller handles the error.
    libc::SIGXFSZ,
];

pub fn ignore_harmless() {
    for number in HARMLESS {
        // SAFETY: no handler is installed, the signal is ignored.
        unsafe { libc::signal(number, libc::SIG_IGN) };
    }
}

/// Waits for Ctrl-C or SIGTERM.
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
