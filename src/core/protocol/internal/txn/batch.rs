//! A batch: consecutive requests of one client, its *items*, that travel as one cross-shard request with one write ID.
//!
//! The body is a [transaction] without watched keys, in which a header precedes the commands of each item. No client can queue a header.
//! So the code that validates a transaction, finds its slots or adds script sources to it serves batches too. From feature level 7, a
//! `SELECT` between two items applies to all later ones. No item contains one.
//!
//! The reply is `& | u8 pace`, and then `u32 length | reply` (little endian) for each item of the prefix that has committed.

use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::request::Args;
use crate::topology::Selection;

/// The start of a transaction that watches no key.
const UNWATCHED: &[u8] = &[0; 4];
const COMMAND_HEADER: &[u8] = b"*1\r\n$1\r\n&\r\n";
const TRANSACTION_HEADER: &[u8] = b"*1\r\n$2\r\n&&\r\n";
const REPLY_MARK: u8 = b'&';

/// One request of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub is_transaction: bool,
    pub selection: Selection,
    /// The body that it would have on its own.
    pub body: Vec<u8>,
}

/// Whether a transaction can be an item.
pub fn watches_nothing(transaction: &[u8]) -> bool {
    transaction.starts_with(UNWATCHED)
}

/// Appends an item to the body of a batch, which starts out empty.
pub fn put_item(batch: &mut Vec<u8>, is_transaction: bool, body: &[u8]) {
    if batch.is_empty() {
        transaction::put(batch, std::iter::empty(), &[]);
    }
    if is_transaction {
        batch.extend_from_slice(TRANSACTION_HEADER);
        batch.extend_from_slice(body.strip_prefix(UNWATCHED).expect("an item watches no key"));
    } else {
        batch.extend_from_slice(COMMAND_HEADER);
        batch.extend_from_slice(body);
    }
}

/// The items of a cross-shard request. There are none if it is not a batch. `selection` is that of the first.
pub fn items(body: &[u8], mut selection: Selection) -> Vec<Item> {
    let mut rest = body.strip_prefix(UNWATCHED).unwrap_or_default();
    let mut items: Vec<Item> = Vec::new();
    let mut spans = Vec::new();
    while let Some(request) = next_request(&mut rest, &mut spans) {
        match (request, items.last_mut()) {
            (COMMAND_HEADER, _) => items.push(Item { is_transaction: false, selection, body: Vec::new() }),
            (TRANSACTION_HEADER, _) => items.push(Item { is_transaction: true, selection, body: UNWATCHED.into() }),
            (_, Some(item)) => match transaction::selected(Args::new(request, &spans), selection) {
                Some(selected) => selection = selected,
                None => item.body.extend_from_slice(request),
            },
            (_, None) => break,
        }
    }
    items
}

/// What the coordinator advises for the client's next requests. The discriminants are the wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Pace {
    /// The batch got its locks without waiting.
    Grow = 0,
    /// It met a lock conflict.
    Shrink = 1,
    /// Its items could not run together, and the next ones are probably alike.
    Singly = 2,
}

pub fn encode_reply(pace: Pace, replies: &[Vec<u8>]) -> Vec<u8> {
    let mut out = vec![REPLY_MARK, pace as u8];
    for reply in replies {
        out.extend_from_slice(&(reply.len() as u32).to_le_bytes());
        out.extend_from_slice(reply);
    }
    out
}

/// Returns `None` for anything but a well-formed reply to a batch, such as an error.
pub fn decode_reply(bytes: &[u8]) -> Option<(Pace, Vec<&[u8]>)> {
    let (&[REPLY_MARK, pace], mut rest) = bytes.split_first_chunk()? else { return None };
    let pace = [Pace::Grow, Pace::Shrink, Pace::Singly].into_iter().find(|known| *known as u8 == pace)?;
    let mut replies = Vec::new();
    while !rest.is_empty() {
        let (length, tail) = rest.split_first_chunk()?;
        let (reply, tail) = tail.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        replies.push(reply);
        rest = tail;
    }
    Some((pace, replies))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::request_of;

    #[test]
    fn a_batch_is_a_valid_transaction_that_yields_its_items() {
        let command = request_of(&[b"SET", b"&", COMMAND_HEADER]);
        let mut multi = Vec::new();
        transaction::put(&mut multi, std::iter::empty(), &command.repeat(2));
        let first = Selection::DEFAULT;
        let second = first.select(3).unwrap();
        assert!(items(&command, first).is_empty() && items(&multi, first).is_empty());
        let sent = [
            Item { is_transaction: true, selection: first, body: multi },
            Item { is_transaction: false, selection: second, body: command.clone() },
            Item { is_transaction: false, selection: second, body: command },
        ];
        let mut batch = Vec::new();
        for item in &sent {
            put_item(&mut batch, item.is_transaction, &item.body);
            if item.selection == first {
                transaction::put_select(&mut batch, second.database);
            }
        }
        assert!(transaction::split(&batch, &mut Vec::new()).is_ok());
        assert_eq!(items(&batch, first), sent);
    }

    #[test]
    fn a_truncated_reply_is_rejected() {
        let reply = encode_reply(Pace::Shrink, &[b"+OK\r\n".into()]);
        assert_eq!(decode_reply(&reply), Some((Pace::Shrink, vec![&b"+OK\r\n"[..]])));
        assert!((3..reply.len()).all(|length| decode_reply(&reply[..length]).is_none()));
        assert_eq!(decode_reply(b"-TIMEOUT\r\n"), None);
    }
}
