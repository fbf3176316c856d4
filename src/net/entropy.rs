//! Injectable randomness: IDs and seeds come from a handle, so that a simulation can replay them.

use std::sync::{Arc, Mutex};

use crate::random::Random;

/// A source of random numbers. Cheap to clone; clones share the source.
#[derive(Clone)]
pub struct Entropy(Arc<Mutex<State>>);

enum State {
    System,
    Seeded(Random),
}

impl Entropy {
    pub fn system() -> Self {
        Self(Arc::new(Mutex::new(State::System)))
    }

    /// A deterministic sequence for this seed.
    pub fn seeded(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State::Seeded(Random::new(seed)))))
    }

    #[allow(clippy::disallowed_methods, reason = "this is the seam")]
    pub fn next(&self) -> u64 {
        match &mut *self.0.lock().expect("no panic while holding the lock") {
            State::System => {
                let mut bytes = [0; 8];
                getrandom::fill(&mut bytes).expect("the operating system gives random bytes");
                u64::from_le_bytes(bytes)
            }
            State::Seeded(random) => random.next(),
        }
    }

    /// At least `bits` random bits, as hexadecimal digits.
    pub fn hex(&self, bits: usize) -> String {
        let words: Vec<String> = (0..bits.div_ceil(64)).map(|_| format!("{:016x}", self.next())).collect();
        words.concat()[..bits.div_ceil(4)].to_owned()
    }

    pub fn next_u128(&self) -> u128 {
        u128::from(self.next()) << 64 | u128::from(self.next())
    }
}

impl std::fmt::Debug for Entropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy")
    }
}
