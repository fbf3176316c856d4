//! The reducers of `GROUPBY`. Their states can be merged in any order, so no result depends on the shards.

use std::collections::BTreeSet;

use super::arguments::{Arguments, keyword};
use super::cell::order_numbers;
use super::errors::{self, SearchResult};
use super::plan::property;
use super::{Allowance, Cell, ResultRow};
use crate::protocol::wire::Wire;

/// The cost of keeping a value, and its memory apart from its bytes.
const KEPT_STEPS: usize = 8;
const KEPT_BYTES: usize = 96;
/// The first value of a set allocates a whole leaf.
const LEAF_BYTES: usize = 320;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Reducer {
    Count,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    Quantile(f64),
    CountDistinct,
    List,
    /// It may have a second input to sort by.
    First {
        is_descending: bool,
    },
}

impl Reducer {
    /// Also returns the names of its inputs.
    pub fn parse<'a>(name: &[u8], mut list: Arguments<'a>) -> SearchResult<(Self, Vec<&'a [u8]>)> {
        let mut inputs = Vec::from_iter(list.pop().map(property));
        let reducer = match &keyword(name)[..] {
            b"COUNT" => Self::Count,
            b"SUM" => Self::Sum,
            b"MIN" => Self::Min,
            b"MAX" => Self::Max,
            b"AVG" => Self::Average,
            b"STDDEV" => Self::Deviation,
            b"QUANTILE" => match list.amount("QUANTILE")? {
                share @ ..=1.0 => Self::Quantile(share),
                _ => return Err(errors::bad_argument("QUANTILE", "a number from 0 to 1")),
            },
            b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" => Self::CountDistinct,
            b"TOLIST" => Self::List,
            b"FIRST_VALUE" if list.accept("BY") => {
                inputs.push(property(list.value("BY")?));
                Self::First { is_descending: list.direction() }
            }
            b"FIRST_VALUE" => Self::First { is_descending: false },
            _ => return Err(errors::unsupported(name)),
        };
        if !list.0.is_empty() || inputs.is_empty() != (reducer == Self::Count) {
            return Err(errors::bad_argument("REDUCE", "no argument for COUNT, and one for the others"));
        }
        Ok((reducer, inputs))
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Sums {
    count: u64,
    value: f64,
    /// What rounding has lost of a sum (Neumaier, 1974). With it, the order of the rows hardly affects the result.
    /// For a deviation, `value` is the mean, and this is the sum of the squared differences from it.
    residue: f64,
}

impl Sums {
    fn merge(&mut self, other: Self, reducer: Reducer) {
        match reducer {
            _ if other.count == 0 => {}
            _ if self.count == 0 => return *self = other,
            Reducer::Min => self.value = self.value.min(other.value),
            Reducer::Max => self.value = self.value.max(other.value),
            Reducer::Sum | Reducer::Average => {
                let sum = self.value + other.value;
                let lost = if self.value.abs() >= other.value.abs() {
                    self.value - sum + other.value
                } else {
                    other.value - sum + self.value
                };
                self.residue += other.residue + lost;
                self.value = sum;
            }
            // Chan, Golub and LeVeque, 1979.
            Reducer::Deviation => {
                let difference = other.value - self.value;
                let share = other.count as f64 / (self.count + other.count) as f64;
                self.residue += other.residue + difference * difference * share * self.count as f64;
                self.value += difference * share;
            }
            _ => {}
        }
        self.count += other.count;
    }

    fn result(self, reducer: Reducer) -> f64 {
        let value = if self.value.is_finite() { self.value + self.residue } else { self.value };
        match (reducer, self.count) {
            (Reducer::Count, count) => count as f64,
            (Reducer::Min, 0) => f64::INFINITY,
            (Reducer::Max, 0) => f64::NEG_INFINITY,
            (Reducer::Deviation, 0 | 1) => 0.0,
            // After an infinite value, the order of the rows decides whether the residue is infinite or NaN.
            (Reducer::Deviation, _) if !self.value.is_finite() => f64::NAN,
            (Reducer::Deviation, count) => (self.residue / (count - 1) as f64).sqrt(),
            (_, 0) => f64::NAN,
            (Reducer::Average, count) => value / count as f64,
            _ => value,
        }
    }
}

impl Wire<'_> for Sums {
    fn put(&self, out: &mut Vec<u8>) {
        self.count.put(out);
        self.value.put(out);
        self.residue.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { count: Wire::take(rest)?, value: Wire::take(rest)?, residue: Wire::take(rest)? })
    }
}

/// A row, as far as `FIRST_VALUE` needs it.
#[derive(Debug)]
pub struct FirstRow {
    value: Cell<'static>,
    sort: Cell<'static>,
    position: usize,
    key: Vec<u8>,
}

impl FirstRow {
    /// It is copied once more, into a part or a row.
    fn bytes_of(cells: [&Cell<'_>; 2], key: &[u8]) -> usize {
        KEPT_BYTES + 2 * (cells[0].encoded_bytes() + cells[1].encoded_bytes() + key.len())
    }

    fn offer(
        first: &mut Option<Box<Self>>,
        [value, sort]: [&Cell<'_>; 2],
        (position, key): (usize, &[u8]),
        reducer: Reducer,
        allowance: &mut Allowance,
    ) -> SearchResult {
        if let Some(old) = first {
            let order = sort.order(&old.sort, reducer == Reducer::First { is_descending: true });
            if order.then_with(|| (position, key).cmp(&(old.position, &old.key))).is_ge() {
                return Ok(());
            }
        }
        allowance.add(Self::bytes_of([value, sort], key))?;
        let [value, sort] = [value, sort].map(|cell| cell.clone().into_owned());
        if let Some(old) = first.replace(Self { value, sort, position, key: key.to_vec() }.into()) {
            allowance.release(Self::bytes_of([&old.value, &old.sort], &old.key));
        }
        Ok(())
    }
}

/// What one reducer knows of one group.
#[derive(Debug)]
pub enum State {
    Sums(Sums),
    Numbers(Vec<f64>),
    /// The encoded values.
    Distinct(BTreeSet<Vec<u8>>),
    First(Option<Box<FirstRow>>),
}

impl State {
    pub fn new(reducer: Reducer) -> Self {
        match reducer {
            Reducer::Quantile(_) => Self::Numbers(Vec::new()),
            Reducer::CountDistinct | Reducer::List => Self::Distinct(BTreeSet::new()),
            Reducer::First { .. } => Self::First(None),
            _ => Self::Sums(Sums::default()),
        }
    }

    #[inline]
    pub fn add_row(
        &mut self,
        reducer: Reducer,
        inputs: &[usize],
        row: &ResultRow<'_>,
        allowance: &mut Allowance,
    ) -> SearchResult {
        let value = inputs.first().map_or(&Cell::Number(0.0), |column| &row.cells[*column]);
        match (self, reducer) {
            (Self::First(first), _) => {
                let sort = inputs.get(1).map(|column| &row.cells[*column]).filter(|cell| !cell.is_absent());
                FirstRow::offer(
                    first,
                    [value, sort.unwrap_or(&Cell::Missing)],
                    (row.position, &row.key),
                    reducer,
                    allowance,
                )
            }
            (state, Reducer::Deviation | Reducer::Quantile(_) | Reducer::List) => {
                value.elements().iter().try_for_each(|element| state.add(reducer, element, allowance))
            }
            (state, _) => state.add(reducer, value.value(), allowance),
        }
    }

    #[inline]
    fn add(&mut self, reducer: Reducer, value: &Cell<'_>, allowance: &mut Allowance) -> SearchResult {
        match (self, value.as_number()) {
            (Self::Sums(sums), Some(value)) => sums.merge(Sums { count: 1, value, residue: 0.0 }, reducer),
            (Self::Numbers(numbers), Some(number)) => {
                allowance.spend(1)?;
                allowance.add(4 * size_of::<f64>())?;
                numbers.push(number);
            }
            (Self::Distinct(values), _) if !value.is_absent() => {
                let leaf_bytes = if values.is_empty() { LEAF_BYTES } else { 0 };
                let bytes = leaf_bytes + KEPT_BYTES + 2 * value.encoded_bytes();
                allowance.spend(KEPT_STEPS + (values.len() + 1).ilog2() as usize * value.steps())?;
                allowance.add(bytes)?;
                if !values.insert(value.encoded()) {
                    allowance.release(bytes);
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Sums(sums) => sums.put(out),
            Self::Numbers(numbers) => {
                (numbers.len() as u32).put(out);
                numbers.iter().for_each(|number| Cell::Number(*number).put(out));
            }
            Self::Distinct(values) => {
                (values.len() as u32).put(out);
                values.iter().for_each(|value| out.extend_from_slice(value));
            }
            Self::First(first) => {
                first.is_some().put(out);
                if let Some(first) = first {
                    first.value.put(out);
                    first.sort.put(out);
                    (&first.key[..]).put(out);
                }
            }
        }
    }

    /// Merges what a shard has [put](Self::put).
    pub fn add_encoded<'a>(
        &mut self,
        reducer: Reducer,
        rest: &mut &'a [u8],
        allowance: &mut Allowance,
    ) -> SearchResult {
        fn take<'a, T: Wire<'a>>(rest: &mut &'a [u8]) -> SearchResult<T> {
            Ok(T::take(rest).ok_or(errors::MALFORMED)?)
        }
        match self {
            Self::Sums(sums) => take(rest).map(|other| sums.merge(other, reducer)),
            Self::Numbers(_) | Self::Distinct(_) => {
                (0..take::<u32>(rest)?).try_for_each(|_| self.add(reducer, &take::<Cell<'a>>(rest)?, allowance))
            }
            Self::First(_) if !take::<bool>(rest)? => Ok(()),
            Self::First(first) => {
                // The rows of a first stage have no order but that of their keys.
                let position = 0;
                FirstRow::offer(first, [&take(rest)?, &take(rest)?], (position, take(rest)?), reducer, allowance)
            }
        }
    }

    pub fn into_result(self, reducer: Reducer) -> Cell<'static> {
        match (self, reducer) {
            (Self::Sums(sums), _) => Cell::Number(sums.result(reducer)),
            (Self::Numbers(mut numbers), Reducer::Quantile(share)) if !numbers.is_empty() => {
                // 0.07 * 100 is slightly above 7.
                let exact_rank = share * numbers.len() as f64 * (1.0 - 2.0 * f64::EPSILON);
                let rank = (exact_rank.ceil() as usize).saturating_sub(1);
                Cell::Number(*numbers.select_nth_unstable_by(rank, |one, other| order_numbers(*one, *other)).1)
            }
            (Self::Numbers(_), _) => Cell::Number(f64::NAN),
            (Self::Distinct(values), Reducer::List) => {
                let mut cells =
                    Vec::from_iter(values.into_iter().filter_map(|it| Some(Cell::decoded(&it)?.into_owned())));
                cells.sort_by(|one, other| one.order(other, false));
                Cell::List(cells.into())
            }
            (Self::Distinct(values), _) => Cell::Number(values.len() as f64),
            (Self::First(first), _) => first.map(|it| it.value).filter(|it| !it.is_absent()).unwrap_or(Cell::Null),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rank_of_a_quantile_does_not_depend_on_rounding() {
        for percent in 1..=100 {
            let reducer = Reducer::Quantile(format!("{percent}e-2").parse().unwrap());
            let state = State::Numbers((1..=100).map(f64::from).collect());
            assert_eq!(state.into_result(reducer).as_number(), Some(percent.into()));
        }
    }
}
