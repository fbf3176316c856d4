//! LPOS: finds the indexes of matching elements.

use super::super::arguments::count_from;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Word, integer, meter};
use crate::keyspace::value::List;
use crate::protocol::errors;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("lpos", Read(lpos))];

const RANK_ZERO: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
    negative to start from the end of the list";
const COUNT_NEGATIVE: &str = "ERR COUNT can't be negative";
const MAXLEN_NEGATIVE: &str = "ERR MAXLEN can't be negative";

#[derive(Clone, Copy, Debug)]
struct Options {
    /// The first match to return, counting from 1.
    rank: usize,
    from_tail: bool,
    /// How many matches to return, or 0 for all.
    count: Option<usize>,
    /// How many elements to examine, or 0 for all.
    elements_max: usize,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, ErrorReply> {
        let mut options = Self { rank: 1, from_tail: false, count: None, elements_max: 0 };
        let mut position = 3;
        while position < args.len() {
            if position + 1 == args.len() {
                return Err(errors::SYNTAX.into());
            }
            let value = args.get(position + 1);
            match Word::of(args.get(position)).as_slice() {
                b"RANK" => options.set_rank(integer(args, position + 1)?)?,
                b"COUNT" => options.count = Some(count_from(value, 0, COUNT_NEGATIVE)?),
                b"MAXLEN" => options.elements_max = count_from(value, 0, MAXLEN_NEGATIVE)?,
                _ => return Err(errors::SYNTAX.into()),
            }
            position += 2;
        }
        Ok(options)
    }

    fn set_rank(&mut self, rank: i64) -> CommandResult {
        match rank {
            i64::MIN => return Err(errors::COUNT_OUT_OF_RANGE.into()),
            0 => return Err(RANK_ZERO.into()),
            rank => (self.rank, self.from_tail) = (rank.unsigned_abs() as usize, rank < 0),
        }
        Ok(())
    }

    /// The offset of each requested match from the start of the search.
    fn distances<'l>(self, elements: impl Iterator<Item = &'l [u8]>, wanted: &[u8]) -> Result<Vec<usize>, ErrorReply> {
        let or_all = |number: usize| if number == 0 { usize::MAX } else { number };
        let matches = offsets_of(elements.take(or_all(self.elements_max)), wanted).skip(self.rank - 1);
        matches
            .take(or_all(self.count.unwrap_or(1)))
            .map(|at| meter::hold(2 * size_of::<usize>()).map(|()| at))
            .collect()
    }
}

/// The offsets of the elements that equal `wanted`. The search is lazy, so a script pays only for the elements that it passes.
pub fn offsets_of<'l>(elements: impl Iterator<Item = &'l [u8]>, wanted: &[u8]) -> impl Iterator<Item = usize> {
    let examined = elements.take_while(move |element| meter::spend_on_comparison(element, wanted));
    examined.enumerate().filter(move |(_, element)| *element == wanted).map(|(offset, _)| offset)
}

fn lpos(call: &mut ReadCall<'_>) -> CommandResult {
    let (options, wanted) = (Options::parse(call.args)?, call.args.get(2));
    let found: Vec<usize> = match call.collection::<List>(call.args.get(1))? {
        None => Vec::new(),
        Some(list) if options.from_tail => {
            let distances = options.distances(list.iter().rev(), wanted)?;
            distances.into_iter().map(|distance| list.len() - 1 - distance).collect()
        }
        Some(list) => options.distances(list.iter(), wanted)?,
    };
    if options.count.is_some() {
        call.reply.array(found.len());
        found.iter().for_each(|&index| call.reply.integer(index as i64));
    } else {
        match found.first() {
            Some(&index) => call.reply.integer(index as i64),
            None => call.reply.null(),
        }
    }
    Ok(())
}
