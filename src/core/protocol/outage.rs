//! Recognizes the errors of an outage, `TIMEOUT` and `UNAVAILABLE`, and what they say about a request's effect.

use memchr::memmem;

use super::errors::{EXEC_ABORTED, NO_OWNER, OUTCOME_UNKNOWN};

/// How a proxy reports an outage to Redis clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum OutageErrors {
    /// UNAVAILABLE if a request was not executed, and TIMEOUT if that is unknown
    #[default]
    Pontoon,
    /// As a restarting Redis: LOADING if a request was not executed, and a closed connection if that is unknown
    Redis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage<'a> {
    /// The request changed nothing. This is the error after its code, with the line end.
    NoEffect(&'a [u8]),
    /// It may have taken effect, wholly or in part.
    Unknown,
}

impl<'a> Outage<'a> {
    /// Classifies a reply. A script can return any error code, so for scripts only Pontoon's own wording counts.
    pub fn of(reply: &'a [u8], is_of_script: bool) -> Option<Self> {
        let error = reply.strip_prefix(b"-")?;
        let error = error.strip_prefix(EXEC_ABORTED.as_bytes()).unwrap_or(error);
        let has = |words: &str| memmem::find(error, words.as_bytes()).is_some();
        let is_read = has("this read was not ");
        if is_of_script && !(is_read || has("this request was not ") || has(OUTCOME_UNKNOWN) || has(NO_OWNER)) {
            return None;
        }
        let (code, reason) = error.split_at(memchr::memchr(b' ', error)?);
        match code {
            b"UNAVAILABLE" | b"TIMEOUT" if has("took effect") => Some(Self::Unknown),
            b"UNAVAILABLE" => Some(Self::NoEffect(reason)),
            b"TIMEOUT" if is_read || has("slots could not be asked") => Some(Self::NoEffect(reason)),
            b"TIMEOUT" => Some(Self::Unknown),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::errors::{self, Cause};
    use super::*;

    fn may_have_effect(error: &str, is_of_script: bool) -> Option<bool> {
        Outage::of(format!("-{error}\r\n").as_bytes(), is_of_script).map(|outage| outage == Outage::Unknown)
    }

    #[test]
    fn only_errors_that_rule_out_any_effect_invite_a_retry() {
        for error in [
            errors::NOT_SENT,
            errors::READ_TIMED_OUT,
            errors::READ_NOT_RETRIED,
            errors::NO_LEADER_TO_READ,
            &Cause::Locks.not_executed(),
            &Cause::Locks.read_timed_out(),
            &errors::exec_abort(NO_OWNER),
            &errors::part_failed("a", errors::NOT_SENT),
        ] {
            assert_eq!(may_have_effect(error, true), Some(false), "{error}");
        }
        for error in [OUTCOME_UNKNOWN, errors::CONFIG_TIMEOUT, &errors::part_failed("a", OUTCOME_UNKNOWN)] {
            assert_eq!(may_have_effect(error, false), Some(true), "{error}");
        }
        assert_eq!(may_have_effect(errors::DISK_FULL, false), None);
        assert_eq!(may_have_effect("TIMEOUT of the application", true), None);
    }
}
