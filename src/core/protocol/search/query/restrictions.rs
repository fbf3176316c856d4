//! `FILTER`, `GEOFILTER`, `INFIELDS` and `INKEYS`: options that restrict a query, and become part of it.

use super::parser::Parser;
use super::scanner::Scanner;
use super::{Clause, Scope};
use crate::protocol::search::FieldType;
use crate::protocol::search::arguments::Arguments;
use crate::protocol::search::errors::{self, SearchResult};

#[derive(Debug, Default)]
pub struct Restrictions<'a> {
    filters: Vec<FieldFilter<'a>>,
    fields: &'a [&'a [u8]],
    keys: Option<&'a [&'a [u8]]>,
}

#[derive(Debug)]
struct FieldFilter<'a> {
    option: &'static str,
    kind: FieldType,
    field: &'a [u8],
    /// What would follow `@field:[` in a query.
    text: Vec<u8>,
}

impl<'a> Restrictions<'a> {
    /// Reads what follows one of the four options.
    pub fn take(&mut self, name: &[u8], arguments: &mut Arguments<'a>) -> SearchResult {
        let (option, kind, count) = match name {
            b"INFIELDS" => return arguments.list("INFIELDS").map(|list| self.fields = list.0),
            b"INKEYS" => return arguments.list("INKEYS").map(|list| self.keys = Some(list.0)),
            b"FILTER" => ("FILTER", FieldType::Numeric, 2),
            _ => ("GEOFILTER", FieldType::Geo, 4),
        };
        let field = arguments.value(option)?;
        let values: SearchResult<Vec<_>> = (0..count).map(|_| arguments.value(option)).collect();
        let mut text = values?.join(&b',');
        text.push(b']');
        self.filters.push(FieldFilter { option, kind, field, text });
        Ok(())
    }
}

impl Parser<'_> {
    /// The text fields that words are looked for in.
    pub fn outer_scope(&self) -> Scope {
        let names = self.syntax.restrictions.fields;
        let mut listed = Vec::from_iter(names.iter().filter_map(|name| self.definition.number_of(name)));
        listed.sort_unstable();
        let all = self.definition.text_fields().map(|(field, _)| field);
        all.filter(|field| names.is_empty() || listed.binary_search(field).is_ok()).collect()
    }

    /// Adds the other restrictions to the finished query.
    pub fn restrict(&mut self) -> SearchResult {
        let Restrictions { filters, keys, .. } = &self.syntax.restrictions;
        for FieldFilter { option, kind, field, text } in filters {
            let Some(field) = self.definition.number_of(field).filter(|it| self.definition.fields[*it].kind == *kind)
            else {
                if self.syntax.is_second_dialect {
                    return Err(errors::bad_argument(
                        option,
                        format_args!("a field of its type instead of `{}`", errors::shown(field)),
                    ));
                }
                self.count_clause()?;
                self.require(Clause::Nothing);
                continue;
            };
            self.scanner = Scanner::new(text);
            let (clause, expected) = match kind {
                FieldType::Numeric => (self.number_range(field), "a lower and an upper bound"),
                _ => (self.circle(field), "a longitude, a latitude, a positive radius and a unit"),
            };
            let clause = clause.ok().filter(|_| self.scanner.peek().is_none());
            self.require(self.if_indexed(field, clause.ok_or_else(|| errors::bad_argument(option, expected))?));
        }
        if let Some(keys) = keys {
            self.query.keys = Some(keys.iter().map(|key| key.to_vec()).collect());
            self.require(Clause::Keys);
        }
        Ok(())
    }

    fn require(&mut self, clause: Clause) {
        match &mut self.query.filter {
            Clause::And(clauses) => clauses.push(clause),
            filter => *filter = Clause::And(vec![std::mem::take(filter), clause]),
        }
    }
}
