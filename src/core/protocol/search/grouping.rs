//! `GROUPBY` and its reducers, whose states can be merged in any order.

use std::collections::BTreeMap;

use super::errors::{self, SearchResult};
use super::{Allowance, Cell, ResultRow};
use crate::protocol::wire::Wire;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reducer {
    Count,
    Sum,
    Min,
    Max,
    Average,
}

pub const REDUCERS: &[(&str, Reducer)] = &[
    ("COUNT", Reducer::Count),
    ("SUM", Reducer::Sum),
    ("MIN", Reducer::Min),
    ("MAX", Reducer::Max),
    ("AVG", Reducer::Average),
];

/// The memory of a group, apart from its key and its states.
const GROUP_BYTES: usize = 128;

#[derive(Debug, Default)]
pub struct Grouping {
    pub keys: Vec<usize>,
    /// Each with the column that it reads.
    pub reducers: Vec<(Reducer, Option<usize>)>,
    /// The number of columns in its rows, including those that later steps set.
    pub width: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    count: u64,
    value: f64,
    /// What rounding has lost of a sum (Neumaier, 1974). With it, the order of the rows hardly affects the result.
    lost: f64,
}

impl State {
    fn merge(&mut self, other: Self, reducer: Reducer) {
        match reducer {
            _ if other.count == 0 => {}
            _ if self.count == 0 => return *self = other,
            Reducer::Count => {}
            Reducer::Min => self.value = self.value.min(other.value),
            Reducer::Max => self.value = self.value.max(other.value),
            Reducer::Sum | Reducer::Average => {
                let sum = self.value + other.value;
                let lost = if self.value.abs() >= other.value.abs() {
                    self.value - sum + other.value
                } else {
                    other.value - sum + self.value
                };
                self.lost += other.lost + lost;
                self.value = sum;
            }
        }
        self.count += other.count;
    }

    fn result(self, reducer: Reducer) -> f64 {
        let value = if self.value.is_finite() { self.value + self.lost } else { self.value };
        match (reducer, self.count) {
            (Reducer::Count, count) => count as f64,
            (Reducer::Min, 0) => f64::INFINITY,
            (Reducer::Max, 0) => f64::NEG_INFINITY,
            (_, 0) => f64::NAN,
            (Reducer::Average, count) => value / count as f64,
            _ => value,
        }
    }
}

impl Wire<'_> for State {
    fn put(&self, out: &mut Vec<u8>) {
        self.count.put(out);
        self.value.put(out);
        self.lost.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { count: Wire::take(rest)?, value: Wire::take(rest)?, lost: Wire::take(rest)? })
    }
}

#[derive(Debug)]
pub struct Groups<'p> {
    grouping: &'p Grouping,
    /// By their encoded keys.
    states: BTreeMap<Vec<u8>, Vec<State>>,
    /// A buffer for the key of the current row.
    key: Vec<u8>,
}

impl<'p> Groups<'p> {
    pub const fn new(grouping: &'p Grouping) -> Self {
        Self { grouping, states: BTreeMap::new(), key: Vec::new() }
    }

    pub fn add_row(&mut self, cells: &[Cell<'_>], allowance: &mut Allowance) -> SearchResult {
        let Grouping { keys, reducers, .. } = self.grouping;
        allowance.borrow(keys.iter().map(|column| cells[*column].encoded_bytes()).sum())?;
        let mut key = std::mem::take(&mut self.key);
        key.clear();
        for column in keys {
            match &cells[*column] {
                Cell::Missing => Cell::Null.put(&mut key),
                cell => cell.put(&mut key),
            }
        }
        let values = reducers.iter().map(|(_, input)| input.map_or(Some(0.0), |column| cells[column].as_number()));
        self.merge(
            &key,
            values.map(|value| value.map_or_else(State::default, |value| State { count: 1, value, lost: 0.0 })),
            allowance,
        )?;
        self.key = key;
        Ok(())
    }

    /// Adds one group of a shard's part.
    pub fn add_encoded(&mut self, rest: &mut &[u8], allowance: &mut Allowance) -> SearchResult {
        let (key, states) = <(&[u8], Vec<State>)>::take(rest).ok_or(errors::MALFORMED)?;
        self.merge(key, states.into_iter(), allowance)
    }

    fn merge(&mut self, key: &[u8], added: impl Iterator<Item = State>, allowance: &mut Allowance) -> SearchResult {
        let reducers = &self.grouping.reducers;
        if let Some(states) = self.states.get_mut(key) {
            for ((state, added), (reducer, _)) in states.iter_mut().zip(added).zip(reducers) {
                state.merge(added, *reducer);
            }
        } else {
            // It is copied once more, into a part or a row.
            allowance.add(GROUP_BYTES + 2 * (key.len() + reducers.len() * size_of::<State>()))?;
            self.states.insert(key.to_vec(), added.collect());
        }
        Ok(())
    }

    pub fn put(self, out: &mut Vec<u8>) {
        for (key, states) in self.states {
            (&key[..], states).put(out);
        }
    }

    pub fn into_rows<'a>(self) -> impl Iterator<Item = ResultRow<'a>> {
        self.states.into_iter().map(move |(key, states)| {
            let mut cells = Vec::from_iter(Cell::all_in(&key).map(Cell::into_owned));
            cells.extend(
                states
                    .iter()
                    .zip(&self.grouping.reducers)
                    .map(|(state, (reducer, _))| Cell::Number(state.result(*reducer))),
            );
            cells.resize(self.grouping.width, Cell::Missing);
            ResultRow { key: key.into(), cells, ..ResultRow::default() }
        })
    }
}
