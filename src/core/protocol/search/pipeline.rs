//! Runs the stages of an aggregation. Shards run the first one, and the proxy merges their results and runs the rest.

use std::cmp::Ordering;

use super::cell::directed;
use super::errors::{self, SearchResult};
use super::grouping::Groups;
use super::hits::nearest_hits;
use super::steps::{Aggregation, Sink, Stage, Transform};
use super::{Allowance, Cell, Plan, ResultRow, ResultRows, Source, TopN, Weigh};
use crate::protocol::wire::Wire;

/// The cost of passing a row on.
const ROW_STEPS: usize = 8;

/// The input of one stage so far.
#[derive(Debug)]
pub struct Collector<'a> {
    stage: &'a Stage,
    /// The rows that have passed the filters.
    count: u64,
    kept: Kept<'a>,
}

#[derive(Debug)]
enum Kept<'a> {
    Rows(TopN<ResultRow<'a>>),
    Groups(Groups<'a>),
}

impl Stage {
    fn sink_steps(&self, row: &ResultRow<'_>) -> usize {
        let steps_of = |column: usize| row.cells[column].steps();
        let steps: usize = match &self.sink {
            Sink::All => 0,
            Sink::Window(window) => {
                (window.offset + window.limit + 1).ilog2() as usize
                    * window.keys.iter().map(|(column, _)| steps_of(*column)).sum::<usize>()
                    / 2
            }
            Sink::Groups(grouping) => {
                let keys =
                    grouping.keys.iter().map(|it| row.cells[*it].elements().iter().map(Cell::steps).max().unwrap_or(1));
                let inputs =
                    grouping.reducers.iter().map(|(_, inputs)| inputs.iter().copied().map(steps_of).sum::<usize>());
                let steps = ROW_STEPS / 2 + grouping.reducers.len() + keys.sum::<usize>() + inputs.sum::<usize>();
                steps.saturating_mul(grouping.combinations(&row.cells))
            }
        };
        steps.saturating_add(ROW_STEPS + row.cells.len() / 4)
    }

    /// Returns whether the row passes all filters. Its computed values stay in the allowance.
    #[inline]
    fn transform(&self, row: &mut ResultRow<'_>, allowance: &mut Allowance) -> SearchResult<bool> {
        for transform in &self.transforms {
            let (Transform::Filter(expression) | Transform::Apply(expression, _)) = transform;
            allowance.spend(expression.steps(&row.cells))?;
            if let Transform::Apply(_, column) = transform {
                let cell = allowance.scoped(|allowance| expression.evaluate(&row.cells, allowance))?.into_owned();
                allowance.add(cell.heap_bytes())?;
                row.cells[*column] = cell;
            } else if !allowance.scoped(|allowance| expression.holds(&row.cells, allowance))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn order(&self, one: &ResultRow<'_>, other: &ResultRow<'_>) -> Ordering {
        let keys = if let Sink::Window(window) = &self.sink { &window.keys[..] } else { &[] };
        let Some(&(_, is_last_descending)) = keys.last() else {
            return (one.position, &one.key).cmp(&(other.position, &other.key));
        };
        let mut orders =
            keys.iter().map(|&(column, is_descending)| one.cells[column].order(&other.cells[column], is_descending));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| directed(one.key.cmp(&other.key), is_last_descending))
    }
}

impl<'a> Collector<'a> {
    pub fn first_of(aggregation: &'a Aggregation) -> Self {
        Self::new(&aggregation.stages[0])
    }

    fn new(stage: &'a Stage) -> Self {
        let kept = match &stage.sink {
            Sink::All => Kept::Rows(TopN::new(usize::MAX)),
            Sink::Window(window) => Kept::Rows(TopN::new(window.offset + window.limit)),
            Sink::Groups(grouping) => Kept::Groups(Groups::new(grouping)),
        };
        Self { stage, count: 0, kept }
    }

    /// Whether each of so many columns must be loaded before a row is pushed. The others can wait until it is known to be kept.
    pub fn needed_columns(&self, count: usize) -> Vec<bool> {
        let mut is_needed = vec![false; count];
        for transform in &self.stage.transforms {
            let (Transform::Filter(expression) | Transform::Apply(expression, _)) = transform;
            expression.mark_columns(&mut is_needed);
            if let Transform::Apply(_, column) = transform {
                is_needed[*column] = true;
            }
        }
        match &self.stage.sink {
            Sink::All => {}
            Sink::Window(window) => window.keys.iter().for_each(|(column, _)| is_needed[*column] = true),
            Sink::Groups(grouping) => grouping.inputs().for_each(|column| is_needed[column] = true),
        }
        is_needed
    }

    /// It takes the row if it keeps it. Otherwise the caller can reuse its memory.
    pub fn push(&mut self, row: &mut ResultRow<'a>, allowance: &mut Allowance) -> SearchResult {
        if !allowance.scoped(|allowance| self.stage.transform(row, allowance))? {
            return Ok(());
        }
        self.count += 1;
        allowance.spend(self.stage.sink_steps(row))?;
        match &mut self.kept {
            Kept::Rows(rows) if rows.bound().is_some_and(|bound| self.stage.order(row, bound).is_ge()) => Ok(()),
            Kept::Rows(rows) => rows.push(std::mem::take(row), |one, other| self.stage.order(one, other), allowance),
            Kept::Groups(groups) => groups.add_row(row, allowance),
        }
    }

    /// Appends a shard's part. `complete` loads the rest of each row.
    pub fn put(
        self,
        complete: impl Fn(&mut ResultRow<'a>, &mut Allowance) -> SearchResult,
        out: &mut Vec<u8>,
        allowance: &mut Allowance,
    ) -> SearchResult {
        self.count.put(out);
        match self.kept {
            Kept::Groups(groups) => groups.put(out),
            Kept::Rows(rows) => {
                for mut row in rows.into_sorted(&|one, other| self.stage.order(one, other)) {
                    complete(&mut row, allowance)?;
                    allowance.add(2 * row.encoded_bytes())?;
                    row.put(out);
                }
            }
        }
        Ok(())
    }

    fn add_part(&mut self, mut part: &'a [u8], plan: &Plan, allowance: &mut Allowance) -> SearchResult {
        self.count += u64::take(&mut part).ok_or(errors::MALFORMED)?;
        while !part.is_empty() {
            match &mut self.kept {
                Kept::Groups(groups) => groups.add_encoded(&mut part, allowance)?,
                Kept::Rows(rows) => {
                    let row = take_row(&mut part, plan)?;
                    allowance.spend(self.stage.sink_steps(&row))?;
                    rows.push(row, |one, other| self.stage.order(one, other), allowance)?;
                }
            }
        }
        Ok(())
    }

    fn into_rows(self) -> Box<dyn Iterator<Item = ResultRow<'a>> + 'a> {
        let offset = if let Sink::Window(window) = &self.stage.sink { window.offset } else { 0 };
        match self.kept {
            Kept::Groups(groups) => Box::new(groups.into_rows()),
            Kept::Rows(rows) => {
                Box::new(rows.into_sorted(&|one, other| self.stage.order(one, other)).into_iter().skip(offset))
            }
        }
    }
}

fn take_row<'a>(rest: &mut &'a [u8], plan: &Plan) -> SearchResult<ResultRow<'a>> {
    Ok(ResultRow::take(rest).filter(|row| row.cells.len() == plan.projection.names.len()).ok_or(errors::MALFORMED)?)
}

/// Finishes an aggregation, given the parts of all shards.
pub fn merge_rows<'a>(
    plan: &Plan,
    aggregation: &'a Aggregation,
    parts: &[&'a [u8]],
    allowance: &mut Allowance,
) -> SearchResult<ResultRows> {
    let mut collector = Collector::first_of(aggregation);
    if let Some(fusion) = &plan.fusion {
        for (position, mut hit) in fusion.fuse(parts, plan.scorer, allowance)?.into_iter().enumerate() {
            let mut row = ResultRow { position, ..take_row(&mut hit.content, plan)? };
            for (cell, source) in row.cells.iter_mut().zip(&plan.projection.sources) {
                if let Source::Hybrid(ranking) = source {
                    *cell = hit.score(*ranking).map_or(Cell::Missing, Cell::Number);
                }
            }
            collector.push(&mut row, allowance)?;
        }
    } else if let Some(nearest) = &plan.query.nearest {
        let hits = nearest_hits(parts, nearest.count, allowance)?;

        for (position, mut hit) in hits.into_iter().enumerate() {
            collector.push(&mut ResultRow { position, ..take_row(&mut hit.content, plan)? }, allowance)?;
        }
    } else {
        parts.iter().try_for_each(|part| collector.add_part(part, plan, allowance))?;
    }
    let mut before_limit = None;
    for stage in &aggregation.stages[1..] {
        before_limit = matches!(collector.stage.sink, Sink::Window(_)).then_some(collector.count);
        for (position, row) in std::mem::replace(&mut collector, Collector::new(stage)).into_rows().enumerate() {
            collector.push(&mut ResultRow { position, ..row }, allowance)?;
        }
    }
    ResultRows::new(&aggregation.names, before_limit.unwrap_or(collector.count), collector.into_rows(), allowance)
}
