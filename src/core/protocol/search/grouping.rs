//! `GROUPBY`: the groups of a stage, with the states of their reducers.

use std::collections::HashMap;

use super::errors::{self, SearchResult};
use super::reducers::{Reducer, State};
use super::{Allowance, Cell, ResultRow};
use crate::protocol::wire::Wire;

/// The memory of a group, apart from its key and its states.
const GROUP_BYTES: usize = 176;

#[derive(Debug, Default)]
pub struct Grouping {
    pub keys: Vec<usize>,
    /// Each with the columns that it reads.
    pub reducers: Vec<(Reducer, Vec<usize>)>,
    /// The number of columns in its rows, including those that later steps set.
    pub width: usize,
    /// Whether the reducers end with one for each key, which keeps the [`Cell::Matches`] of the group's first row.
    pub shows_matches: bool,
}

impl Grouping {
    /// All columns that it reads.
    pub fn inputs(&self) -> impl Iterator<Item = usize> {
        self.keys.iter().chain(self.reducers.iter().flat_map(|(_, inputs)| inputs)).copied()
    }

    /// How many groups a row joins: one for each combination of the elements of its lists.
    #[inline]
    pub fn combinations(&self, cells: &[Cell<'_>]) -> usize {
        self.keys.iter().fold(1, |count, column| count.saturating_mul(cells[*column].elements().len().max(1)))
    }
}

#[derive(Debug)]
pub struct Groups<'p> {
    grouping: &'p Grouping,
    /// By their encoded keys.
    states: HashMap<Vec<u8>, Vec<State>>,
    /// A buffer for the key of the current row.
    key: Vec<u8>,
}

impl<'p> Groups<'p> {
    pub fn new(grouping: &'p Grouping) -> Self {
        Self { grouping, states: HashMap::new(), key: Vec::new() }
    }

    pub fn add_row(&mut self, row: &ResultRow<'_>, allowance: &mut Allowance) -> SearchResult {
        let keys = &self.grouping.keys;
        allowance.borrow(keys.iter().map(|column| row.cells[*column].encoded_bytes()).sum())?;
        for mut combination in 0..self.grouping.combinations(&row.cells) {
            self.key.clear();
            for column in keys {
                let element = match row.cells[*column].elements() {
                    [] | [Cell::Missing] => &Cell::Null,
                    [only] => only,
                    elements => {
                        let chosen = combination % elements.len();
                        combination /= elements.len();
                        &elements[chosen]
                    }
                };
                element.value().put(&mut self.key);
            }
            self.update(allowance, |state, reducer, inputs, allowance| state.add_row(reducer, inputs, row, allowance))?;
        }
        Ok(())
    }

    /// Adds one group of a shard's part.
    pub fn add_encoded(&mut self, rest: &mut &[u8], allowance: &mut Allowance) -> SearchResult {
        let head = <(&[u8], u32)>::take(rest).filter(|(_, count)| *count as usize == self.grouping.reducers.len());
        head.ok_or(errors::MALFORMED)?.0.clone_into(&mut self.key);
        self.update(allowance, |state, reducer, _, allowance| state.add_encoded(reducer, rest, allowance))
    }

    /// Changes each state of the group with the current key.
    #[inline]
    fn update(
        &mut self,
        allowance: &mut Allowance,
        mut change: impl FnMut(&mut State, Reducer, &[usize], &mut Allowance) -> SearchResult,
    ) -> SearchResult {
        let reducers = &self.grouping.reducers;
        let states = if let Some(states) = self.states.get_mut(&self.key) {
            states
        } else {
            // It is copied once more, into a part or a row.
            allowance.add(GROUP_BYTES + 2 * (self.key.len() + reducers.len() * size_of::<State>()))?;
            let states = reducers.iter().map(|(reducer, _)| State::new(*reducer)).collect();
            self.states.entry(self.key.clone()).or_insert(states)
        };
        states
            .iter_mut()
            .zip(reducers)
            .try_for_each(|(state, (reducer, inputs))| change(state, *reducer, inputs, allowance))
    }

    fn into_sorted(self) -> Vec<(Vec<u8>, Vec<State>)> {
        let mut groups = Vec::from_iter(self.states);
        groups.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        groups
    }

    pub fn put(self, out: &mut Vec<u8>) {
        for (key, states) in self.into_sorted() {
            (&key[..], states.len() as u32).put(out);
            states.iter().for_each(|state| state.put(out));
        }
    }

    pub fn into_rows<'a>(self) -> impl Iterator<Item = ResultRow<'a>> {
        let grouping = self.grouping;
        self.into_sorted().into_iter().map(move |(key, states)| {
            let mut cells = Vec::from_iter(Cell::all_in(&key).map(Cell::into_owned));
            let states = states.into_iter().zip(&grouping.reducers);
            cells.extend(states.map(|(state, (reducer, _))| state.into_result(*reducer)));
            if grouping.shows_matches {
                let shown = cells.split_off(cells.len() - grouping.keys.len());
                for (key, shown) in cells.iter_mut().zip(shown).filter(|(_, it)| matches!(it, Cell::Matches(_))) {
                    *key = shown;
                }
            }
            cells.resize(grouping.width, Cell::Missing);
            ResultRow { key: key.into(), cells, ..ResultRow::default() }
        })
    }
}
