//! Validation of writes before they are logged. An entry that apply cannot decode stops every replica of its shard, again after each
//! restart, so a frame that would produce one is treated as its sender's error.

use crate::protocol::command::resolve;
use crate::protocol::internal::request_kind::{RequestKind, WriteKind};
use crate::protocol::internal::round::{RoundRequest, Stage};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::Wire;

/// Whether a request is a read, or produces an entry that can be applied. `spans` is a scratch buffer.
pub fn can_be_logged(kind: &RequestKind, body: &[u8], spans: &mut Vec<Span>) -> bool {
    let kind = match kind {
        RequestKind::Read(_) | RequestKind::Listen | RequestKind::Lull => return true,
        // A leader checks each item before it logs it.
        RequestKind::Stage => return Stage::decoded(body).is_some(),
        RequestKind::Round => return RoundRequest::decoded(body).is_some(),
        RequestKind::CrossShard(kind) => return kind.body(body).is_whole(spans),
        RequestKind::Write(kind) => kind,
    };
    match kind {
        WriteKind::Command(_) | WriteKind::Transaction(_) | WriteKind::Cover(_) | WriteKind::Split(_) => {
            kind.body(body).is_whole(spans)
        }
        // An unknown command gets an error reply, as it does anywhere else.
        WriteKind::Block(_) => {
            parse_array(body, spans).is_ok() && resolve(Args::new(body, spans)).map_or(true, |spec| spec.is_blocking())
        }
        WriteKind::Cancel { .. } => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{Entry, Keyspace};
    use crate::protocol::internal::identity::Identity;
    use crate::protocol::internal::request_kind::{Named, ReadKind};
    use crate::topology::{LogTime, Selection, SessionId, WriteId};

    #[test]
    fn what_is_let_in_can_be_applied_and_what_is_kept_out_cannot() {
        let id = WriteId { session: SessionId(1), sequence: 1 };
        let named = Named { identity: Identity { id, low: 1, born: LogTime(0) }, retried: false, after: None };
        let (wait, plain) = (WriteKind::Block(named), WriteKind::Command(Some(named)));
        for (kind, body, expected) in [
            (wait, &b"*3\r\n$5\r\nBLPOP\r\n$1\r\nk\r\n$1\r\n0\r\n"[..], true),
            (wait, b"*1\r\n$5\r\nBLPOP\r\n", true),
            (wait, b"*1\r\n$7\r\nUNKNOWN\r\n", true),
            (wait, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", false),
            (wait, b"", false),
            (plain, b"*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n", true),
            (plain, b"*2\r\n$4\r\nINCR\r\n", false),
            (plain, b"INCR k\r\n", false),
            (plain, b"", false),
            (WriteKind::Transaction(None), b"*1\r\n", false),
            (WriteKind::Cover(None), b"\0\0*1\r\n$8\r\nFLUSHALL\r\n", true),
            (WriteKind::Cover(None), b"*1\r\n$8\r\nFLUSHALL\r\n", false),
        ] {
            let is_let_in = can_be_logged(&RequestKind::Write(kind), body, &mut Vec::new());
            assert_eq!(is_let_in, expected, "{kind:?} {}", body.escape_ascii());
            let entry = Entry::of_write(&kind, body, LogTime(1), 0, false, 0, Selection::DEFAULT);
            assert_eq!(Keyspace::new(1).apply(&entry, &mut Vec::new()).is_ok(), expected);
        }
        let read = RequestKind::Read(ReadKind::default());
        assert!(can_be_logged(&read, b"", &mut Vec::new()), "reads are not logged");
    }
}
