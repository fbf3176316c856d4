//! One value of a result: its order, its text and its encoding between a shard and a proxy.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::Weigh;
use crate::protocol::numbers::parse_double;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::wire::Wire;

/// Redis prints a fraction with this many significant digits.
const DIGITS: i32 = 12;

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Cell<'a> {
    /// It is left out of replies.
    #[default]
    Missing,
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    /// No element is a list itself.
    List(Box<[Self]>),
    /// The matches of a JSON path: the first scalar, which is its value, and the text of all, which replies show.
    Matches(Box<[Self; 2]>),
}

impl Cell<'_> {
    /// What it counts as in comparisons and computations.
    #[inline]
    pub fn value(&self) -> &Self {
        if let Self::Matches(pair) = self { &pair[0] } else { self }
    }

    pub fn as_number(&self) -> Option<f64> {
        match self.value() {
            Self::Number(number) => Some(*number),
            Self::Text(text) => parse_double(text),
            _ => None,
        }
    }

    pub fn is_absent(&self) -> bool {
        matches!(self.value(), Self::Missing | Self::Null)
    }

    /// Those of a list, or else the value itself.
    pub fn elements(&self) -> &[Self] {
        if let Self::List(elements) = self { elements } else { std::slice::from_ref(self) }
    }

    pub fn into_owned(self) -> Cell<'static> {
        match self {
            Self::Missing => Cell::Missing,
            Self::Null => Cell::Null,
            Self::Number(number) => Cell::Number(number),
            Self::Text(text) => Cell::Text(text.into_owned().into()),
            Self::List(elements) => Cell::List(elements.into_iter().map(Cell::into_owned).collect()),
            Self::Matches(pair) => Cell::Matches(pair.map(Cell::into_owned).into()),
        }
    }

    const fn is_last(&self) -> bool {
        matches!(self, Self::Missing) || matches!(self, Self::Number(number) if number.is_nan())
    }

    /// Null comes before numbers, strings and lists. Missing values and NaN come last in both directions.
    pub fn order(&self, other: &Self, is_descending: bool) -> Ordering {
        if self.is_last() || other.is_last() {
            return self.is_last().cmp(&other.is_last());
        }
        let order = match (self.value(), other.value()) {
            (Self::Number(one), Self::Number(other)) => order_numbers(*one, *other),
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
            (Self::Null, Self::Null) => Ordering::Equal,
            (Self::List(one), Self::List(other)) => {
                let mut orders = one.iter().zip(other).map(|(one, other)| one.order(other, false));
                orders.find(|order| order.is_ne()).unwrap_or_else(|| one.len().cmp(&other.len()))
            }
            (Self::Null, _) | (Self::Number(_), Self::Text(_)) | (_, Self::List(_)) => Ordering::Less,
            _ => Ordering::Greater,
        };
        directed(order, is_descending)
    }

    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Missing | Self::Null => reply.null(),
            Self::Number(number) => reply.bulk(format_number(*number).as_bytes()),
            Self::Text(text) => reply.bulk(text),
            Self::Matches(pair) => pair[1].write(reply),
            Self::List(elements) => {
                reply.array(elements.len());
                elements.iter().for_each(|element| element.write(reply));
            }
        }
    }

    /// The cost of comparing, copying or parsing it.
    #[inline]
    pub fn steps(&self) -> usize {
        const BYTES_PER_STEP: usize = 64;
        self.encoded_bytes().div_ceil(BYTES_PER_STEP)
    }

    /// About how long it is in a part or a reply.
    #[inline]
    pub fn encoded_bytes(&self) -> usize {
        match self {
            Self::Missing | Self::Null | Self::Number(_) => size_of::<Self>(),
            Self::Text(text) => size_of::<Self>() + text.len(),
            Self::List(elements) => size_of::<Self>() + Self::bytes_of_all(elements),
            Self::Matches(pair) => size_of::<Self>() + Self::bytes_of_all(&pair[..]),
        }
    }

    #[inline(never)]
    fn bytes_of_all(cells: &[Self]) -> usize {
        cells.iter().map(Self::encoded_bytes).sum()
    }
}

impl Weigh for Cell<'_> {
    fn heap_bytes(&self) -> usize {
        match self {
            Self::Text(Cow::Owned(text)) => text.capacity(),
            Self::List(_) | Self::Matches(_) => self.encoded_bytes(),
            _ => 0,
        }
    }
}

impl<'a> Wire<'a> for Cell<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Missing => out.push(0),
            Self::Null => out.push(1),
            Self::Number(number) => {
                out.push(2);
                // Equal numbers must have equal bytes, because groups are keyed by them.
                let canonical = if number.is_nan() { f64::NAN } else { number + 0.0 };
                canonical.put(out);
            }
            Self::Text(text) => {
                out.push(3);
                (&text[..]).put(out);
            }
            Self::List(elements) => {
                out.push(4);
                (elements.len() as u32).put(out);
                elements.iter().for_each(|element| element.put(out));
            }
            Self::Matches(pair) => {
                out.push(5);
                pair.iter().for_each(|cell| cell.put(out));
            }
        }
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        match u8::take(rest)? {
            0 => Some(Self::Missing),
            1 => Some(Self::Null),
            2 => f64::take(rest).map(Self::Number),
            3 => <&[u8]>::take(rest).map(|text| Self::Text(text.into())),
            4 => Vec::take(rest).map(|elements| Self::List(elements.into())),
            5 => Some(Self::Matches([Self::take(rest)?, Self::take(rest)?].into())),
            _ => None,
        }
    }
}

pub const fn directed(order: Ordering, is_descending: bool) -> Ordering {
    if is_descending { order.reverse() } else { order }
}

/// Ascending, with NaN last.
pub fn order_numbers(one: f64, other: f64) -> Ordering {
    one.partial_cmp(&other).unwrap_or_else(|| one.is_nan().cmp(&other.is_nan()))
}

/// A 64-bit integer in full, and any other number as C's `%.12g` prints it.
pub fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", DIGITS as usize - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.to_lowercase() };
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..DIGITS).contains(&exponent) {
        without_trailing_zeros(&format!("{number:.*}", (DIGITS - 1 - exponent) as usize)).to_owned()
    } else {
        format!("{}e{exponent:+03}", without_trailing_zeros(mantissa))
    }
}

fn without_trailing_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}
