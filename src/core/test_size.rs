//! How much the tests do. `cargo test` runs a sample of their seeds, faults and rounds, and `tests/long-runs exhaustive` runs all.
//!
//! Each test program includes this file as a module.

/// Whether `PONTOON_EXHAUSTIVE` is set.
pub fn is_exhaustive() -> bool {
    std::env::var_os("PONTOON_EXHAUSTIVE").is_some()
}

/// Chooses between the size of a sample and that of an exhaustive run.
pub fn sampled_or<T>(sampled: T, exhaustive: T) -> T {
    if is_exhaustive() { exhaustive } else { sampled }
}
