//! Replication IDs that name their cluster. A replica remembers its ID, so a restarted mirror can tell whose data the replica has.

use crate::net::Entropy;
use crate::topology::ClusterId;

/// Distinguishes them from the random IDs of other masters.
const PREFIX: &str = "706f6e74";
/// With the prefix and half of the cluster's ID, this makes the 40 hexadecimal digits that Redis expects.
const RANDOM_BITS: usize = 64;

fn start_for(cluster: ClusterId) -> String {
    format!("{PREFIX}{:016x}", cluster.0 >> 64)
}

pub fn generate(cluster: ClusterId, entropy: &Entropy) -> String {
    start_for(cluster) + &entropy.hex(RANDOM_BITS)
}

pub fn names_other_than(id: &[u8], cluster: ClusterId) -> bool {
    id.starts_with(PREFIX.as_bytes()) && !id.starts_with(start_for(cluster).as_bytes())
}
