//! Turns the steps of `FT.AGGREGATE` into stages, whose columns have numbers instead of names.

use super::arguments::Arguments;
use super::errors::{self, SearchResult};
use super::expression::Expression;
use super::grouping::Grouping;
use super::plan::{COLUMNS_MAX, DEFAULT_LIMIT, property, take_limit};
use super::reducers::Reducer;
use super::{CursorOptions, Definition, Projection, RESULTS_MAX, Source};

const AGGREGATION_STEPS_MAX: usize = 1024;

/// A step as the request has it.
pub enum Step<'a> {
    LoadAll,
    Load(Arguments<'a>),
    Apply { text: &'a [u8], name: &'a [u8] },
    Filter(&'a [u8]),
    Sort { keys: Vec<(&'a [u8], bool)>, most: usize },
    Limit((usize, usize)),
    Group { keys: Arguments<'a>, reductions: Vec<Reduction<'a>> },
}

pub struct Reduction<'a> {
    reducer: Reducer,
    inputs: Vec<&'a [u8]>,
    name: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Aggregation {
    /// Each takes the rows of the one before. The last one has no sink of its own.
    pub(super) stages: Vec<Stage>,
    /// The names of the final columns.
    pub(super) names: Vec<Vec<u8>>,

    pub cursor: Option<CursorOptions>,
}

/// The steps that handle one row at a time, and then one that needs all rows.
#[derive(Debug, Default)]
pub struct Stage {
    pub transforms: Vec<Transform>,
    pub sink: Sink,
}

#[derive(Debug)]
pub enum Transform {
    Apply(Expression, usize),
    Filter(Expression),
}

#[derive(Debug, Default)]
pub enum Sink {
    #[default]
    All,
    Window(Window),
    Groups(Grouping),
}

/// A `SORTBY`, a `LIMIT`, or both.
#[derive(Debug)]
pub struct Window {
    /// Each column, with whether it is descending.
    pub keys: Vec<(usize, bool)>,
    pub offset: usize,
    pub limit: usize,
}

impl<'a> Step<'a> {
    pub fn parse(name: &[u8], arguments: &mut Arguments<'a>) -> SearchResult<Self> {
        Ok(match name {
            b"LOAD" if arguments.accept("*") => Self::LoadAll,
            b"LOAD" => Self::Load(arguments.list("LOAD")?),
            b"APPLY" => {
                let text = arguments.value("APPLY")?;
                Self::Apply { text, name: arguments.alias()?.unwrap_or(text) }
            }
            b"FILTER" => Self::Filter(arguments.value("FILTER")?),
            b"LIMIT" => Self::Limit(take_limit(arguments)?),
            b"SORTBY" => {
                let mut list = arguments.list("SORTBY")?;
                let mut keys = Vec::new();
                while !list.is(0, "MAX")
                    && let Some(word) = list.pop()
                {
                    keys.push((property(word), list.direction()));
                }
                // node-redis counts `MAX` among the keys.
                let rest = if list.0.len() == 2 { &mut list } else { arguments };
                let most = if rest.accept("MAX") { rest.count("MAX")? } else { 0 };
                if !list.0.is_empty() {
                    return Err(errors::bad_argument("SORTBY", "MAX after all fields"));
                }
                errors::check_limit(most, RESULTS_MAX, "results")?;
                Self::Sort { keys, most }
            }
            b"GROUPBY" => {
                let keys = arguments.list("GROUPBY")?;
                let mut reductions = Vec::new();
                while arguments.accept("REDUCE") {
                    reductions.push(Reduction::parse(arguments)?);
                }
                Self::Group { keys, reductions }
            }
            _ => return Err(errors::unsupported(name)),
        })
    }
}

impl<'a> Reduction<'a> {
    fn parse(arguments: &mut Arguments<'a>) -> SearchResult<Self> {
        let function = arguments.value("REDUCE")?;
        let list = arguments.list("REDUCE")?;
        let (reducer, inputs) = Reducer::parse(function, list)?;
        let listed = Vec::from_iter(list.0.iter().map(|word| property(word))).join(&b',');
        let generated = || [b"__generated_alias", function, &listed].concat().to_ascii_lowercase();
        Ok(Self { reducer, inputs, name: arguments.alias()?.map_or_else(generated, <[u8]>::to_vec) })
    }
}

struct Planner<'a> {
    definition: &'a Definition,
    distances: Projection,
    /// The columns of the rows at this point.
    columns: Projection,
    /// After a `GROUPBY`, the columns that are loaded from documents.
    loaded: Option<Projection>,
    transforms: Vec<Transform>,
    aggregation: Aggregation,
}

impl Aggregation {
    /// Rows start with `columns`, and `LOAD` can also name `distances`. Also returns what to load from each document.
    pub(super) fn plan(
        steps: Vec<Step<'_>>,
        columns: Projection,
        distances: Projection,
        definition: &Definition,
    ) -> SearchResult<(Self, Projection)> {
        errors::check_limit(steps.len(), AGGREGATION_STEPS_MAX, "steps in an aggregation")?;
        let mut planner = Planner {
            definition,
            distances,
            columns,
            loaded: None,
            transforms: Vec::new(),
            aggregation: Self::default(),
        };
        steps.into_iter().try_for_each(|step| planner.add(step))?;
        planner.end_stage(Sink::All);
        planner.set_width();
        planner.aggregation.names.clone_from(&planner.columns.names);
        Ok((planner.aggregation, planner.loaded.unwrap_or(planner.columns)))
    }
}

impl Planner<'_> {
    fn add(&mut self, step: Step<'_>) -> SearchResult {
        match step {
            Step::LoadAll | Step::Load(_) if self.loaded.is_some() => {
                return Err(errors::bad_argument("LOAD", "it before GROUPBY"));
            }
            Step::LoadAll => self.columns.has_rest = true,
            Step::Load(list) => self.columns.load(list, self.definition, &self.distances)?,
            Step::Apply { text, name } => {
                let expression = self.expression(text)?;
                self.transforms.push(Transform::Apply(expression, self.columns.add(name, Source::Computed)?));
            }
            Step::Filter(text) => {
                let expression = self.expression(text)?;
                self.transforms.push(Transform::Filter(expression));
            }
            Step::Limit((offset, limit)) => {
                let window = self.window();
                window.offset = offset;
                window.limit = limit;
            }
            Step::Sort { keys, most } => {
                errors::check_limit(keys.len(), COLUMNS_MAX, "fields in SORTBY")?;
                if !self.window().keys.is_empty() || !self.transforms.is_empty() {
                    return Err(errors::bad_argument("SORTBY", "it only once, and before LIMIT"));
                }
                for (name, is_descending) in keys {
                    let column = self.column(name)?;
                    self.window().keys.push((column, is_descending));
                }
                if most > 0 {
                    self.window().limit = most;
                }
            }
            Step::Group { keys, reductions } => self.group(keys, &reductions)?,
        }
        Ok(())
    }

    /// Finds a column. Before any `GROUPBY`, a field of the index is loaded when it is first named.
    fn column(&mut self, name: &[u8]) -> SearchResult<usize> {
        if let Some(number) = self.columns.number_of(name) {
            return Ok(number);
        }
        if let Some(number) = self.distances.number_of(name).filter(|_| self.loaded.is_none()) {
            return self.columns.add(name, self.distances.sources[number].clone());
        }
        let source = match (self.definition.number_of(name).filter(|_| self.loaded.is_none()), self.columns.has_rest) {
            (Some(field), false) => Source::Sortable(field),
            (Some(field), true) => Source::Field(field),
            (None, true) => Source::Path(name.to_vec()),
            (None, false) => return Err(errors::unknown_property(name)),
        };
        self.columns.add(name, source)
    }

    fn expression(&mut self, text: &[u8]) -> SearchResult<Expression> {
        Expression::parse(text, &mut |name| self.column(name))
    }

    fn end_stage(&mut self, sink: Sink) {
        self.aggregation.stages.push(Stage { transforms: std::mem::take(&mut self.transforms), sink });
    }

    /// As in Redis, all `SORTBY` and `LIMIT` between two groupings are one step, at the place of the first.
    fn window(&mut self) -> &mut Window {
        if !matches!(self.aggregation.stages.last(), Some(Stage { sink: Sink::Window(_), .. })) {
            self.end_stage(Sink::Window(Window { keys: Vec::new(), offset: 0, limit: DEFAULT_LIMIT }));
        }
        let Some(Stage { sink: Sink::Window(window), .. }) = self.aggregation.stages.last_mut() else {
            unreachable!("the last stage has a window")
        };
        window
    }

    /// Tells the last grouping how many columns its rows have come to need.
    fn set_width(&mut self) {
        for stage in self.aggregation.stages.iter_mut().rev() {
            if let Sink::Groups(grouping) = &mut stage.sink {
                grouping.width = self.columns.names.len();
                return;
            }
        }
    }

    fn group(&mut self, keys: Arguments<'_>, reductions: &[Reduction<'_>]) -> SearchResult {
        let mut grouping = Grouping::default();
        let mut columns = Projection::default();
        for name in keys.0.iter().map(|word| property(word)) {
            grouping.keys.push(self.column(name)?);
            columns.add(name, Source::Computed)?;
        }
        for Reduction { reducer, inputs, name } in reductions {
            grouping
                .reducers
                .push((*reducer, inputs.iter().map(|name| self.column(name)).collect::<SearchResult<_>>()?));
            columns.add(name, Source::Computed)?;
        }
        if columns.names.len() < keys.0.len() + reductions.len() {
            return Err(errors::bad_argument("GROUPBY", "a different name for each result"));
        }
        if self.columns.has_all_matches {
            columns.has_all_matches = true;
            grouping.shows_matches = true;
            grouping
                .reducers
                .extend(grouping.keys.iter().map(|key| (Reducer::First { is_descending: false }, vec![*key])));
        }
        self.set_width();
        self.end_stage(Sink::Groups(grouping));
        self.loaded.get_or_insert(std::mem::replace(&mut self.columns, columns));
        Ok(())
    }
}
