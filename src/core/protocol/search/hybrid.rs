//! Reads the arguments of `FT.HYBRID`: a text search, a vector search, how to fuse them, and the steps of an aggregation.

use super::arguments::{Arguments, count_of, keyword};
use super::errors::{self, SearchResult};
use super::fusion::Method;
use super::plan::{DEFAULT_LIMIT, steps_within};
use super::query::{Nearest, Probe, Query, Syntax};
use super::steps::{Aggregation, Step};
use super::{Definition, FieldType, Fusion, Output, Plan, Projection, RESULTS_MAX, Ranking, Scorer, Source};
use crate::topology::history::APPROXIMATE_INDEXES_FROM;

const ALIAS: &str = "YIELD_SCORE_AS";

fn take_positive(arguments: &mut Arguments<'_>, option: &str) -> SearchResult<usize> {
    Some(arguments.count(option)?)
        .filter(|it| *it > 0)
        .ok_or_else(|| errors::bad_argument(option, "a positive integer"))
}

/// Takes an optional name for a score.
fn take_alias(arguments: &mut Arguments<'_>, ranking: Ranking, aliases: &mut Projection) -> SearchResult<bool> {
    if !arguments.accept(ALIAS) {
        return Ok(false);
    }
    let name = arguments.value(ALIAS)?;
    if aliases.number_of(name).is_some() {
        return Err(errors::bad_argument(ALIAS, "a different name for each score"));
    }
    aliases.add(name, Source::Hybrid(ranking)).map(|_| true)
}

fn plain_query(text: &[u8], definition: &Definition, syntax: &Syntax<'_>) -> SearchResult<Query> {
    let query = Query::parse(text, definition, syntax)?;
    if query.nearest.is_some() || !query.ranges.is_empty() {
        return Err(errors::bad_argument("FT.HYBRID", "queries without vector clauses"));
    }
    Ok(query)
}

/// What follows `VSIM`.
#[derive(Default)]
struct VectorSearch<'a> {
    field: &'a [u8],
    parameter: &'a [u8],
    count: Option<usize>,
    radius: Option<f64>,
    effort: Option<usize>,
    filter: Option<&'a [u8]>,
    is_exact: bool,
}

impl<'a> VectorSearch<'a> {
    fn parse(arguments: &mut Arguments<'a>) -> SearchResult<Self> {
        let ([b'@', field @ ..], [b'$', parameter @ ..]) = (arguments.value("VSIM")?, arguments.value("VSIM")?) else {
            return Err(errors::bad_argument("VSIM", "`@field` and `$parameter`"));
        };
        let mut search = Self { field, parameter, ..Self::default() };
        if let Some(kind) = ["KNN", "RANGE"].into_iter().find(|kind| arguments.accept(kind)) {
            search.take_options(kind, arguments.list(kind)?)?;
            if search.count.is_none() && search.radius.is_none() {
                return Err(errors::bad_argument("VSIM", "K after KNN, or RADIUS after RANGE"));
            }
        }
        if arguments.accept("FILTER") {
            if arguments.0.first().is_some_and(|word| count_of(word, "FILTER").is_ok()) {
                let mut list = arguments.list("FILTER")?;
                search.filter = Some(list.value("FILTER")?);
                search.take_options("FILTER", list)?;
            } else {
                search.filter = Some(arguments.value("FILTER")?);
            }
        }
        Ok(search)
    }

    fn take_options(&mut self, clause: &str, mut list: Arguments<'_>) -> SearchResult {
        while let Some(word) = list.pop() {
            match (clause, &keyword(word)[..]) {
                ("KNN", b"K") => self.count = Some(take_positive(&mut list, "K")?),
                ("KNN", b"EF_RUNTIME") => self.effort = Some(take_positive(&mut list, "EF_RUNTIME")?),
                ("RANGE", b"RADIUS") => self.radius = Some((list.amount("RADIUS")? as f32).into()),
                ("FILTER", b"POLICY") => {
                    self.is_exact = list.choice("POLICY", &[("BATCHES", false), ("ADHOC", true)])?
                }
                // These only trade accuracy for speed.
                ("KNN", b"SHARD_K_RATIO") | ("RANGE", b"EPSILON") | ("FILTER", b"BATCH_SIZE") => {
                    _ = list.amount(clause)?
                }
                _ => return Err(errors::unsupported_value(clause, word)),
            }
        }
        Ok(())
    }

    /// A range is cut to the window anyway, so it is a search for that many neighbours too.
    fn query(&self, window: usize, definition: &Definition, syntax: &Syntax<'_>) -> SearchResult<Query> {
        let found = definition.number_of(self.field).map(|field| (field, definition.fields[field].kind));
        let Some((field, FieldType::Vector(mut options))) = found else {
            return Err(errors::bad_argument("VSIM", "a VECTOR field"));
        };
        options.effort = self.effort.unwrap_or(options.effort);
        options.is_approximate &=
            !self.is_exact && (self.radius.is_none() || definition.level >= APPROXIMATE_INDEXES_FROM);
        let count = if self.radius.is_some() { window } else { self.count.unwrap_or(DEFAULT_LIMIT).min(window) };
        let mut query = plain_query(self.filter.unwrap_or(b"*"), definition, syntax)?;
        query.nearest = Some(Nearest { count, probe: Probe::of(field, options, syntax.parameter(self.parameter)?)? });
        Ok(query)
    }
}

/// What follows `COMBINE`.
struct Combination {
    method: Method,
    window: usize,
}

impl Combination {
    const DEFAULT: Self = Self { method: Method::ReciprocalRank { constant: 60.0 }, window: 20 };

    fn parse(arguments: &mut Arguments<'_>, aliases: &mut Projection) -> SearchResult<Self> {
        let Self { mut method, mut window } = Self::DEFAULT;
        let is_linear = arguments.choice("COMBINE", &[("RRF", false), ("LINEAR", true)])?;
        let mut list = arguments.list("COMBINE")?;
        let mut weights = [None; 2];
        while !list.0.is_empty() {
            if take_alias(&mut list, Ranking::Fused, aliases)? {
                continue;
            }
            match &keyword(list.value("COMBINE")?)[..] {
                b"WINDOW" => window = take_positive(&mut list, "WINDOW")?,
                b"CONSTANT" if !is_linear => method = Method::ReciprocalRank { constant: list.amount("CONSTANT")? },
                b"ALPHA" if is_linear => weights[0] = Some(list.amount("ALPHA")?),
                b"BETA" if is_linear => weights[1] = Some(list.amount("BETA")?),
                other => return Err(errors::unsupported_value("COMBINE", other)),
            }
        }
        take_alias(arguments, Ranking::Fused, aliases)?;
        errors::check_limit(window, RESULTS_MAX, "results in a window")?;
        match weights {
            [None, None] if !is_linear => {}
            [None, None] => method = Method::Linear { weights: [0.3, 0.7] },
            [Some(text), Some(vector)] => method = Method::Linear { weights: [text, vector] },
            _ => return Err(errors::bad_argument("LINEAR", "both ALPHA and BETA")),
        }
        Ok(Self { method, window })
    }
}

pub fn plan(words: &[&[u8]], definition: &Definition) -> SearchResult<Plan> {
    let arguments = &mut Arguments(words);
    let mut syntax = Syntax { is_second_dialect: true, ..Syntax::new(definition.language) };
    let mut aliases = Projection::default();
    // The number of searches is optional.
    arguments.accept("2");
    if !arguments.accept("SEARCH") {
        return Err(errors::bad_argument("FT.HYBRID", "SEARCH after the index"));
    }
    let text = arguments.value("SEARCH")?;
    while !arguments.accept("VSIM") {
        if arguments.accept("SCORER") {
            syntax.scorer = Scorer::named(arguments.value("SCORER")?)?;
        } else if !take_alias(arguments, Ranking::Text, &mut aliases)? {
            return Err(errors::bad_argument("FT.HYBRID", "SCORER, YIELD_SCORE_AS or VSIM after the query"));
        }
    }
    let vector = VectorSearch::parse(arguments)?;
    take_alias(arguments, Ranking::Vector, &mut aliases)?;
    let mut combination = Combination::DEFAULT;
    let mut steps = Vec::new();
    let mut timeout_ms = 0;
    while let Some(word) = arguments.pop() {
        match &keyword(word)[..] {
            b"COMBINE" => combination = Combination::parse(arguments, &mut aliases)?,
            b"PARAMS" => syntax.add_parameters(arguments.list("PARAMS")?)?,
            b"TIMEOUT" => timeout_ms = arguments.count("TIMEOUT")?,
            // It allows any order.
            b"NOSORT" => {}
            name => steps.push(Step::parse(name, arguments)?),
        }
    }
    syntax.check_size(words)?;
    let mut query = plain_query(text, definition, &syntax)?;
    query.scores_tags = false;
    let Combination { method, window } = combination;
    let fusion =
        Fusion { vector_query: vector.query(window, definition, &syntax)?, radius: vector.radius, method, window };
    let (aggregation, projection) = plan_steps(steps, aliases, definition)?;
    Ok(Plan {
        needs_scores: query.is_scored(&query.filter),
        scorer: syntax.scorer,
        query,
        fusion: Some(fusion.into()),
        output: Output::Rows(aggregation),
        projection,
        steps_max: steps_within(timeout_ms),
    })
}

fn plan_steps(
    mut steps: Vec<Step<'_>>,
    mut aliases: Projection,
    definition: &Definition,
) -> SearchResult<(Aggregation, Projection)> {
    const FUSED: Source = Source::Hybrid(Ranking::Fused);
    for (name, source) in aliases.names.iter().zip(&aliases.sources) {
        if definition.number_of(name).is_some() || name == b"__key" || name == b"__score" && *source != FUSED {
            return Err(format!("Property `{}` already exists in schema", errors::shown(name)));
        }
    }
    let mut columns = Projection::default();
    if !steps.iter().any(|step| matches!(step, Step::Load(_) | Step::LoadAll)) {
        columns.add(b"__key", Source::Key)?;
        if !aliases.sources.contains(&FUSED) {
            columns.add(b"__score", FUSED)?;
        }
    }
    for (name, source) in aliases.names.iter().zip(&aliases.sources) {
        columns.add(name, source.clone())?;
    }
    aliases.add(b"__score", FUSED)?;
    let mut last_steps = steps.iter().rev().take_while(|step| !matches!(step, Step::Group { .. }));
    if !last_steps.any(|step| matches!(step, Step::Limit(_) | Step::Sort { .. })) {
        steps.push(Step::Limit((0, DEFAULT_LIMIT)));
    }
    Aggregation::plan(steps, columns, aliases, definition)
}
