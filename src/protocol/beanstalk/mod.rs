//! beanstalkd's protocol, as its version 1.13 speaks it: what clients say (`parser`), and what they read (`reply`).
//!
//! A *tube* is a queue whose key begins with that of a *space*, `{name}`, and a *job* is a task there. So all tubes of a space lie in one
//! slot. Requests about jobs become the commands `BS.*`, which only this protocol may use.

mod parser;
pub mod reply;

pub use parser::{BeanstalkParser, JobDemand, JobVerb};

/// The tube that a connection uses and watches at first.
pub const DEFAULT_TUBE: &str = "default";
/// The longest job that a proxy can be told to take.
pub const JOB_BYTES_MAX: usize = 64 << 20;

/// Whether this is the key of a space: whatever begins with it lies in its slot.
pub fn is_space(key: &[u8]) -> bool {
    matches!(key, [b'{', name @ .., b'}'] if !name.is_empty() && !name.contains(&b'}'))
}

/// The name of a tube, if these bytes are one.
pub fn tube_name(bytes: &[u8]) -> Option<&str> {
    let is_valid = (1..=200).contains(&bytes.len()) && bytes[0] != b'-' && bytes.iter().all(is_of_name);
    std::str::from_utf8(bytes).ok().filter(|_| is_valid)
}

fn is_of_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-+/;.$_()".contains(byte)
}
