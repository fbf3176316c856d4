//! The requests for a *lull*, in which leaders start no cross-shard work, so that a read over all keys can succeed
//! (docs/internals/order.md). Each is one RESP array, and its reply is the number of milliseconds that the lull has left.

use std::time::Duration;

use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, Span, parse_array, request_of};

/// A leader grants no more, whatever it is asked for.
pub const LULL_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LullRequest {
    /// Asks the leader that keeps the schedule for a lull of this length. It answers when the lull has begun.
    Begin(Duration),
    /// Asks any leader to keep a lull for this long. It answers when its work has finished, or after half of the time.
    Hold(Duration),
    /// Says that the client needs its lull no longer.
    End,
}

impl LullRequest {
    pub fn encode(self) -> Vec<u8> {
        let (name, length) = match self {
            Self::Begin(length) => ("BEGIN", length),
            Self::Hold(length) => ("HOLD", length),
            Self::End => ("END", Duration::ZERO),
        };
        request_of(&[b"LULL", name.as_bytes(), length.as_millis().to_string().as_bytes()])
    }

    pub fn decode(body: &[u8], spans: &mut Vec<Span>) -> Option<Self> {
        spans.clear();
        parse_array(body, spans).ok().filter(|_| spans.len() == 3)?;
        let args = Args::new(body, spans);
        let length = Duration::from_millis(parse_i64(args.get(2))?.try_into().ok()?).min(LULL_MAX);
        match args.get(1) {
            b"BEGIN" => Some(Self::Begin(length)),
            b"HOLD" => Some(Self::Hold(length)),
            b"END" => Some(Self::End),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_read_back_within_the_limit() {
        let decode = |body: &[u8]| LullRequest::decode(body, &mut Vec::new());
        let length = Duration::from_millis(50);
        for request in [LullRequest::Begin(length), LullRequest::Hold(length), LullRequest::End] {
            let body = request.encode();
            assert_eq!(decode(&body), Some(request));
            assert!((0..body.len()).all(|cut| decode(&body[..cut]).is_none()));
        }
        assert_eq!(decode(&LullRequest::Hold(LULL_MAX * 2).encode()), Some(LullRequest::Hold(LULL_MAX)));
    }
}
