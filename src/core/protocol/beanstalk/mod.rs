//! The beanstalkd 1.13 protocol: requests (`parser`) and responses (`reply`).
//!
//! A *tube* is a queue whose key starts with the key of a *space*, `{name}`, and a *job* is a task in it. All tubes of a space are
//! therefore in one slot. Job requests translate to the `BS.*` commands, which only this protocol may use.

mod parser;
pub mod reply;

pub use parser::{BeanstalkParser, JobDemand, JobInput, JobVerb};

/// The tube that a connection uses and watches at first.
pub const DEFAULT_TUBE: &str = "default";
/// The upper bound for a proxy's configurable job size limit.
pub const JOB_BYTES_MAX: usize = 64 << 20;

/// Whether the key names a space: a hash tag, so that every key with this prefix is in the same slot.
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
