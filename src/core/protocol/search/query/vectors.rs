//! Parses the clauses about vectors.

use super::parser::Parser;
use super::{Clause, Nearest, Probe};
use crate::protocol::search::arguments::{Arguments, amount_of, count_of, keyword};
use crate::protocol::search::errors::{self, SearchResult};
use crate::protocol::search::text::unescape;
use crate::protocol::search::{FieldType, RESULTS_MAX, VectorOptions};
use crate::topology::history::APPROXIMATE_INDEXES_FROM;

impl Probe {
    pub fn of(field: usize, options: VectorOptions, blob: &[u8]) -> SearchResult<Self> {
        let mut vector = Vec::new();
        options.put_blob(blob, &mut vector).ok_or_else(|| {
            errors::bad_argument(
                "the query vector",
                format_args!("{} bytes instead of {}", options.blob_bytes(), blob.len()),
            )
        })?;
        Ok(Self { field, options, vector, name: None })
    }

    fn set(&mut self, option: &[u8], value: &[u8]) -> SearchResult {
        match &keyword(option)[..] {
            b"AS" | b"YIELD_DISTANCE_AS" => self.name = Some(unescape(value).into_owned()),
            b"EF_RUNTIME" => self.options.effort = count_of(value, "EF_RUNTIME")?,
            // These only trade accuracy for speed.
            b"EPSILON" | b"BATCH_SIZE" | b"SHARD_K_RATIO" => _ = amount_of(value, &errors::shown(option))?,
            b"HYBRID_POLICY" => {
                let is_exact =
                    Arguments(&[value]).choice("HYBRID_POLICY", &[("BATCHES", false), ("ADHOC_BF", true)])?;
                self.options.is_approximate &= !is_exact;
            }
            _ => return Err(errors::unsupported(option)),
        }
        Ok(())
    }
}

impl Parser<'_> {
    /// Reads what follows `[KNN`.
    pub fn nearest(&mut self) -> SearchResult<Nearest> {
        let count = count_of(self.value()?, "KNN")?;
        errors::check_limit(count, RESULTS_MAX, "neighbours")?;
        self.scanner.expect("@")?;
        let field = self.field()?;
        let name = [b"__", &self.definition.fields[field].name[..], b"_score"].concat();
        Ok(Nearest { count, probe: self.probe(field, Some(name))? })
    }

    /// Reads what follows `[VECTOR_RANGE`.
    pub fn vector_range(&mut self, field: usize) -> SearchResult<Clause> {
        self.count_clause()?;
        let radius = self.number()?;
        if radius < 0.0 {
            return Err(errors::bad_argument("VECTOR_RANGE", "a radius that is not negative"));
        }
        let mut probe = self.probe(field, None)?;
        probe.options.is_approximate &= self.definition.level >= APPROXIMATE_INDEXES_FROM;
        self.query.ranges.push(probe);
        Ok(Clause::Near { range: self.query.ranges.len() - 1, radius: radius as f32 })
    }

    fn probe(&mut self, field: usize, name: Option<Vec<u8>>) -> SearchResult<Probe> {
        let FieldType::Vector(options) = self.definition.fields[field].kind else { return Err(self.wrong_type(field)) };
        self.scanner.skip_spaces();
        let blob = self.parameter()?.ok_or_else(|| self.scanner.error())?;
        let mut probe = Probe { name, ..Probe::of(field, options, blob)? };
        while !self.scanner.accept("]") {
            let option = self.value()?;
            probe.set(option, self.value()?)?;
        }
        self.attributes(&mut |option, value| probe.set(option, value))?;
        if let Some(name) = &probe.name
            && (self.definition.number_of(name).is_some() || self.query.ranges.iter().any(|it| it.name == probe.name))
        {
            return Err(format!("Property `{}` already exists in schema", errors::shown(name)));
        }
        Ok(probe)
    }
}
