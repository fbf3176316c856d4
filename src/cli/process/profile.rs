//! Tells users that they run a build of the `quick` profile, so that they do not judge Pontoon by its speed.

/// Builds for tests may lack optimization too, but they have assertions.
const IS_QUICK: bool = cfg!(all(unoptimized, not(debug_assertions)));

/// What `--version` prints after the program's name. The benchmarks refuse a program with the remark.
pub const VERSION: &str =
    if IS_QUICK { concat!(env!("CARGO_PKG_VERSION"), " (unoptimized build)") } else { env!("CARGO_PKG_VERSION") };

pub fn warn_if_slow() {
    if IS_QUICK {
        tracing::warn!("this build is unoptimized and slow: for real use, run `cargo build --release`");
    }
}
