//! Reads the options of `FT.SEARCH` and `FT.AGGREGATE`, and decides what to load from each document.

use std::collections::BTreeMap;
use std::time::Duration;

use super::arguments::{Arguments, keyword};
use super::errors::{self, SearchResult};
use super::query::{Query, Syntax};
use super::steps::{Aggregation, Step};
use super::text::Language;
use super::{Definition, Fusion, Markup, RESULTS_MAX, Ranking, Scorer};
use crate::protocol::resp::request::Args;

/// The most work of one search in one shard: about ten seconds.
pub const STEPS_MAX: u64 = 500_000_000;
const STEPS_PER_MS: u64 = 50_000;
pub(super) const DEFAULT_LIMIT: usize = 10;
/// Twice the fields of the largest index.
pub(super) const COLUMNS_MAX: usize = 2048;

#[derive(Debug)]
pub struct Plan {
    pub query: Query,
    /// The rest of `FT.HYBRID`, whose text search is the query.
    pub fusion: Option<Box<Fusion>>,
    pub output: Output,
    pub projection: Projection,
    /// Whether scores matter, so that the statistics of all shards are needed first.
    pub needs_scores: bool,
    pub scorer: Scorer,
    pub steps_max: u64,
}

#[derive(Debug)]
pub enum Output {
    Hits(Page),
    Rows(Aggregation),
}

/// Which hits `FT.SEARCH` returns.
#[derive(Debug, Default)]
pub struct Page {
    pub offset: usize,
    pub limit: usize,
    pub sort: Option<Source>,
    pub is_descending: bool,
    pub has_scores: bool,
    pub has_content: bool,
    pub markup: Box<Markup>,
}

/// Where a column's value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Key,
    Score,
    /// The distance from the vector of `KNN`.
    Nearest,
    /// The distance from the centre of this vector range.
    Range(usize),
    /// A field of the index, as the document has it.
    Field(usize),
    /// The same, as it sorts.
    Sortable(usize),
    /// A hash field or a JSON path.
    Path(Vec<u8>),
    /// A score of `FT.HYBRID`, which the proxy sets.
    Hybrid(Ranking),
    /// A later step sets it.
    Computed,
}

/// The columns of a row.
#[derive(Clone, Debug, Default)]
pub struct Projection {
    pub names: Vec<Vec<u8>>,
    pub sources: Vec<Source>,
    /// Whether the rest of the document follows them.
    pub has_rest: bool,
    /// Whether a JSON value is shown as the array of all matches of its path, as from dialect 3 on.
    pub has_all_matches: bool,
    numbers: BTreeMap<Vec<u8>, usize>,
}

#[derive(Clone, Copy, Debug)]
pub struct CursorOptions {
    pub count: usize,
    pub idle_max: Duration,
}

impl CursorOptions {
    pub const DEFAULT: Self = Self { count: 1000, idle_max: Duration::from_secs(300) };

    fn take(mut self, arguments: &mut Arguments<'_>) -> SearchResult<Self> {
        loop {
            if arguments.accept("COUNT") {
                self.count = Some(arguments.count("COUNT")?).filter(|count| *count > 0).unwrap_or(self.count);
            } else if arguments.accept("MAXIDLE") {
                let idle = Duration::from_millis(arguments.amount("MAXIDLE")? as u64);
                if !idle.is_zero() {
                    self.idle_max = idle.min(Self::DEFAULT.idle_max);
                }
            } else {
                return Ok(self);
            }
        }
    }

    /// These options, changed by those of `FT.CURSOR READ`.
    pub fn with(self, words: &[&[u8]]) -> SearchResult<Self> {
        let mut arguments = Arguments(words);
        let options = self.take(&mut arguments)?;
        arguments.pop().map_or(Ok(options), |word| Err(errors::unsupported(word)))
    }
}

impl Projection {
    pub fn number_of(&self, name: &[u8]) -> Option<usize> {
        self.numbers.get(name).copied()
    }

    /// Adds a column, unless there is one with this name. Returns its position.
    pub(super) fn add(&mut self, name: &[u8], source: Source) -> SearchResult<usize> {
        if let Some(number) = self.number_of(name) {
            return Ok(number);
        }
        let number = self.names.len();
        errors::check_limit(number + 1, COLUMNS_MAX, "columns in a result")?;
        self.numbers.insert(name.to_vec(), number);
        self.names.push(name.to_vec());
        self.sources.push(source);
        Ok(number)
    }

    /// Adds the columns that `RETURN` or `LOAD` lists.
    pub(super) fn load(&mut self, mut list: Arguments<'_>, definition: &Definition, distances: &Self) -> SearchResult {
        while let Some(word) = list.pop() {
            let path = property(word);
            let source = match (distances.number_of(path), definition.number_of(path)) {
                (Some(number), _) => distances.sources[number].clone(),
                (None, Some(field)) => Source::Field(field),
                (None, None) if path == b"__key" => Source::Key,
                (None, None) => Source::Path(path.to_vec()),
            };
            self.add(list.alias()?.unwrap_or(path), source)?;
        }
        Ok(())
    }

    /// The distances that a query yields.
    pub(super) fn of_distances(query: &Query) -> SearchResult<Self> {
        let mut projection = Self::default();
        let ranges = query.ranges.iter().enumerate().map(|(number, probe)| (probe, Source::Range(number)));
        for (probe, source) in ranges.chain(query.nearest.iter().map(|nearest| (&nearest.probe, Source::Nearest))) {
            if let Some(name) = &probe.name {
                projection.add(name, source)?;
            }
        }
        Ok(projection)
    }
}

/// A column's name without its optional `@`.
pub(super) fn property(word: &[u8]) -> &[u8] {
    word.strip_prefix(b"@").unwrap_or(word)
}

/// Reads the offset and the count of `LIMIT`.
pub(super) fn take_limit(arguments: &mut Arguments<'_>) -> SearchResult<(usize, usize)> {
    let offset = arguments.count("LIMIT")?;
    let limit = arguments.count("LIMIT")?;
    errors::check_limit(offset.saturating_add(limit), RESULTS_MAX, "results, including those that LIMIT skips")?;
    if limit == 0 && offset > 0 {
        return Err(errors::bad_argument("LIMIT", "the offset 0 with the count 0"));
    }
    Ok((offset, limit))
}

/// The options as they were given. They can be resolved only after the query, whose parameters may come last.
struct Options<'a> {
    syntax: Syntax<'a>,
    page: Page,
    timeout_ms: usize,
    has_all_matches: bool,
    sort: Option<&'a [u8]>,
    returned: Option<Arguments<'a>>,
    steps: Vec<Step<'a>>,
    cursor: Option<CursorOptions>,
}

impl<'a> Options<'a> {
    fn parse(mut arguments: Arguments<'a>, is_aggregation: bool, definition: &Definition) -> SearchResult<Self> {
        let mut options = Self {
            syntax: Syntax::new(definition.language),
            page: Page { limit: DEFAULT_LIMIT, has_content: true, ..Page::default() },
            timeout_ms: 0,
            has_all_matches: false,
            sort: None,
            returned: None,
            steps: Vec::new(),
            cursor: None,
        };
        let words = arguments.0;
        let mut scorer = None;
        while let Some(word) = arguments.pop() {
            match (&keyword(word)[..], is_aggregation) {
                (b"PARAMS", _) => options.syntax.add_parameters(arguments.list("PARAMS")?)?,
                (b"VERBATIM", _) => options.syntax.is_verbatim = true,
                (b"LANGUAGE", _) => options.syntax.language = Language::parse(&mut arguments)?,
                (b"DIALECT", _) => {
                    // Dialect 4 only lets Redis stop counting early.
                    const DIALECTS: &[(&str, u8)] = &[("1", 1), ("2", 2), ("3", 3), ("4", 3)];
                    let dialect = arguments.choice("DIALECT", DIALECTS)?;
                    options.syntax.is_second_dialect = dialect >= 2;
                    options.has_all_matches = dialect >= 3 && definition.is_json;
                }
                (name @ (b"INFIELDS" | b"INKEYS"), _) | (name @ (b"FILTER" | b"GEOFILTER"), false) => {
                    options.syntax.restrictions.take(name, &mut arguments)?
                }
                (b"TIMEOUT", _) => options.timeout_ms = arguments.count("TIMEOUT")?,
                (b"SCORER", _) => scorer = Some(arguments.value("SCORER")?),
                (b"HIGHLIGHT", false) => options.page.markup.take_highlight(&mut arguments, definition)?,
                (b"SUMMARIZE", false) => options.page.markup.take_summary(&mut arguments, definition)?,
                (b"WITHSCORES", false) | (b"ADDSCORES", true) => options.page.has_scores = true,
                (b"WITHCOUNT" | b"WITHOUTCOUNT", _) => {}
                (b"NOCONTENT", false) => options.page.has_content = false,
                (b"RETURN", false) if options.returned.is_some() => {
                    return Err(errors::bad_argument("RETURN", "only one list"));
                }
                (b"RETURN", false) => options.returned = Some(arguments.list("RETURN")?),
                (b"LIMIT", false) => (options.page.offset, options.page.limit) = take_limit(&mut arguments)?,
                (b"SORTBY", false) if options.sort.is_some() => {
                    return Err(errors::bad_argument("SORTBY", "only one field"));
                }
                (b"SORTBY", false) => {
                    options.sort = Some(property(arguments.value("SORTBY")?));
                    options.page.is_descending = arguments.direction();
                }
                (b"WITHCURSOR", true) => options.cursor = Some(CursorOptions::DEFAULT.take(&mut arguments)?),
                (name, true) => options.steps.push(Step::parse(name, &mut arguments)?),
                (_, false) => return Err(errors::unsupported(word)),
            }
        }
        options.syntax.check_size(words)?;
        if let Some(name) = scorer.filter(|_| !is_aggregation || options.page.has_scores) {
            options.syntax.scorer = Scorer::named(name)?;
        }
        // The proxy would not learn the best score.
        if options.syntax.scorer == Scorer::RelativeBm25 && options.page.has_scores {
            if is_aggregation {
                return Err(errors::bad_argument("ADDSCORES", "a SCORER other than BM25STD.NORM in an aggregation"));
            }
            if options.sort.is_some() {
                return Err(errors::bad_argument("BM25STD.NORM", "a search without SORTBY, or without WITHSCORES"));
            }
        }
        Ok(options)
    }

    fn into_page(self, query: &Query, definition: &Definition) -> SearchResult<(Page, Projection)> {
        let mut page = self.page;
        let mut projection = Projection::of_distances(query)?;
        if let Some(name) = self.sort {
            let distance = projection.number_of(name).map(|number| projection.sources[number].clone());
            let source = distance.or_else(|| definition.number_of(name).map(Source::Sortable));
            page.sort = Some(source.ok_or_else(|| errors::unknown_property(name))?);
        }
        if let Some(list) = self.returned {
            page.has_content &= !list.0.is_empty();
            let distances = std::mem::take(&mut projection);
            projection.load(list, definition, &distances)?;
        } else {
            projection.has_rest = true;
            if let Some(Source::Sortable(number)) = page.sort {
                let field = &definition.fields[number];
                // A whole hash is returned with its numbers as they were written.
                let source =
                    if field.name == field.path { Source::Path(field.path.clone()) } else { Source::Field(number) };
                projection.add(&field.name, source)?;
            }
        }
        projection.has_all_matches = self.has_all_matches;
        Ok((page, projection))
    }
}

/// The work that a `TIMEOUT` allows.
pub(super) fn steps_within(timeout_ms: usize) -> u64 {
    if timeout_ms == 0 { STEPS_MAX } else { (timeout_ms as u64).saturating_mul(STEPS_PER_MS).min(STEPS_MAX) }
}

/// At least the length of a request's queries, which determines the cost of parsing them.
pub fn query_bytes(args: Args<'_>) -> usize {
    if !args.is(0, "ft.hybrid") {
        // Each key of `INKEYS` costs about as much as one byte.
        return args.from(0).nth(2).map_or(0, <[u8]>::len) + args.len();
    }
    let is_query = |at: &usize| args.is(at - 1, "search") || args.is(at - 1, "filter") || args.is(at - 2, "filter");
    (2..args.len()).filter(is_query).map(|at| args.get(at).len()).sum()
}

impl Plan {
    /// Reads the arguments of `FT.SEARCH`, `FT.AGGREGATE` or `FT.HYBRID` that follow the index's name.
    pub fn of_command(name: &[u8], words: &[&[u8]], definition: &Definition) -> SearchResult<Self> {
        if name.eq_ignore_ascii_case(b"ft.hybrid") {
            return super::hybrid::plan(words, definition);
        }
        Self::parse(words, name.eq_ignore_ascii_case(b"ft.aggregate"), definition)
    }

    /// The same for the first two.
    pub fn parse(words: &[&[u8]], is_aggregation: bool, definition: &Definition) -> SearchResult<Self> {
        let mut arguments = Arguments(words);
        let text = arguments.value("the query")?;
        let options = Options::parse(arguments, is_aggregation, definition)?;
        let query = Query::parse(text, definition, &options.syntax)?;
        let steps_max = steps_within(options.timeout_ms);
        let scorer = options.syntax.scorer;
        let is_ranked = !is_aggregation && options.sort.is_none();
        let shows_scores = options.page.has_scores && query.is_scored(&query.filter);
        let needs_scores = options.page.limit > 0 && (shows_scores || is_ranked && query.scores_differ(&query.filter));
        let (output, projection) = if is_aggregation {
            let distances = Projection::of_distances(&query)?;
            let mut columns = Projection { has_all_matches: options.has_all_matches, ..distances.clone() };
            if options.page.has_scores {
                columns.add(b"__score", Source::Score)?;
            }
            let (aggregation, projection) = Aggregation::plan(options.steps, columns, distances, definition)?;
            (Output::Rows(Aggregation { cursor: options.cursor, ..aggregation }), projection)
        } else {
            let (page, projection) = options.into_page(&query, definition)?;
            (Output::Hits(page), projection)
        };
        Ok(Self { query, fusion: None, output, projection, needs_scores, scorer, steps_max })
    }
}
