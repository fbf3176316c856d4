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

/// Returns and prints the seed of a random test: `PONTOON_SEED`, or else 1 in a sample and a new one in an exhaustive run.
#[allow(dead_code, reason = "not every test program has such a test")]
pub fn seed() -> u64 {
    let chosen = std::env::var("PONTOON_SEED").ok().map(|text| text.parse().expect("PONTOON_SEED is a number"));
    let seed = chosen.unwrap_or_else(|| sampled_or(1, rand::random()));
    println!("PONTOON_SEED={seed}");
    seed
}
