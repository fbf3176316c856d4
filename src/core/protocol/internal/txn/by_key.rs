//! Rewrites multi-key pops, moves and stream reads as one request per key, so that no list or stream has to be sent between shards.

use crate::protocol::command::{CommandId, CommandSpec, KeyPlace, TakeRequest};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::resp::request::{Args, write_array};

/// The length of the RESP header of a one-element array or map.
pub const HEAD_OF_ONE: usize = 4;

/// Whether a reply says that there was nothing to take.
pub fn is_nothing(reply: &[u8]) -> bool {
    is_null(reply) || reply == b"*0\r\n"
}

/// Rewrites a request to use only the key at `position`. Returns `None` if its key count, ID count or arity is wrong.
pub fn for_one_key(spec: &CommandSpec, args: Args<'_>, position: usize) -> Option<Vec<u8>> {
    let (first, count) = (spec.key_positions(args).next()?, spec.key_positions(args).count());
    let mut words: Vec<&[u8]> = args.from(0).take(first).chain([args.get(position)]).collect();
    match spec.keys.first()?.place {
        _ if spec.id == CommandId::TaskTake => words.extend(TakeRequest::parse(args).ok()?.options(args)),
        KeyPlace::Streams if args.len() != first + 2 * count => return None,
        KeyPlace::Streams => words.push(args.get(position + count)),
        KeyPlace::Counted { .. } if first + count == args.len() => return None,
        KeyPlace::Counted { .. } if parse_i64(args.get(first - 1)) != Some(count as i64) => return None,
        KeyPlace::Counted { .. } => {
            words[first - 1] = b"1";
            words.extend(args.from(first + count));
        }
        _ => words.extend(args.from(first + count)),
    }
    let mut request = Vec::new();
    spec.accepts(words.len()).then(|| {
        write_array(&mut request, words.into_iter());
        request
    })
}

/// Appends the reply to a read of several streams, given the reply for each stream alone. The first error wins.
pub fn merge_streams(replies: &[&[u8]], resp3: bool, out: &mut Vec<u8>) {
    let mut writer = ReplyWriter::new(out, resp3);
    if let Some(error) = replies.iter().find(|reply| is_error(reply)) {
        return writer.raw(error);
    }
    let found = replies.iter().filter(|reply| !is_null(reply));
    match found.clone().count() {
        0 => writer.null_array(),
        count if resp3 => writer.map(count),
        count => writer.array(count),
    }
    found.for_each(|reply| writer.raw(reply.get(HEAD_OF_ONE..).unwrap_or_default()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::resolve_with_foreign;
    use crate::protocol::resp::request::parse_array;

    fn request(line: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_array(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
        bytes
    }

    #[test]
    fn the_other_keys_go_with_their_ids_and_their_number() {
        for (line, position, expected) in [
            ("BLPOP a b c 0", 2, Some("BLPOP b 0")),
            ("BZMPOP 1.5 2 a b MIN COUNT 3", 4, Some("BZMPOP 1.5 1 b MIN COUNT 3")),
            ("XREAD COUNT 2 STREAMS a b 1 2", 5, Some("XREAD COUNT 2 STREAMS b 2")),
            ("XREADGROUP a b STREAMS c d 1 2", 4, None),
            ("LMPOP 3 a b", 2, None),
            ("LMPOP 2 a b", 2, None),
            ("XREAD STREAMS a b 1 2 3", 2, None),
        ] {
            let (bytes, mut spans) = (request(line), Vec::new());
            parse_array(&bytes, &mut spans).unwrap();
            let args = Args::new(&bytes, &spans);
            let spec = resolve_with_foreign(args).unwrap();
            assert_eq!(for_one_key(spec, args, position), expected.map(request), "{line}");
        }
    }
}
