//! Parses the clauses about numbers and places.

use super::Clause;
use super::parser::Parser;
use crate::protocol::numbers::parse_double;
use crate::protocol::search::arguments::Arguments;
use crate::protocol::search::errors::{self, SearchResult};

const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

#[derive(Clone, Copy)]
struct Bound {
    number: f64,
    is_excluded: bool,
}

impl Bound {
    const LOWEST: Self = Self { number: f64::NEG_INFINITY, is_excluded: false };
    const HIGHEST: Self = Self { number: f64::INFINITY, is_excluded: false };
}

fn between(field: usize, low: Bound, high: Bound) -> Clause {
    if low.number == high.number && (low.is_excluded || high.is_excluded) {
        return Clause::Nothing;
    }
    let first = if low.is_excluded { low.number.next_up() } else { low.number };
    let last = if high.is_excluded { high.number.next_down() } else { high.number };
    if first <= last { Clause::Numbers { field, range: first..=last } } else { Clause::Nothing }
}

impl Parser<'_> {
    fn bound(&mut self) -> SearchResult<Bound> {
        self.scanner.accept(",");
        let mut is_excluded = self.scanner.accept("(");
        let is_negative = !self.scanner.accept("+") && self.scanner.accept("-");
        self.scanner.skip_spaces();
        let start = self.scanner;
        let text = match self.parameter()? {
            Some([b'(', text @ ..]) => {
                is_excluded = true;
                text
            }
            Some(text) => text,
            None => {
                if self.syntax.is_second_dialect {
                    self.scanner.accept_adjacent(".");
                }
                self.scanner.word();
                &start.rest()[..self.scanner.offset() - start.offset()]
            }
        };
        let number = parse_double(text).ok_or_else(|| start.error() + ": expected a number")?;
        Ok(Bound { number: if is_negative { -number } else { number }, is_excluded })
    }

    pub fn number(&mut self) -> SearchResult<f64> {
        let start = self.scanner;
        let bound = self.bound()?;
        if bound.is_excluded { Err(start.error()) } else { Ok(bound.number) }
    }

    /// Reads what follows a `[`.
    pub fn number_range(&mut self, field: usize) -> SearchResult<Clause> {
        self.count_clause()?;
        let start = self.scanner;
        let low = self.bound()?;
        if self.syntax.is_second_dialect && !low.is_excluded && self.scanner.accept("]") {
            return Ok(between(field, low, low));
        }
        let high = self.bound()?;
        self.scanner.expect("]")?;
        if low.number > high.number {
            return Err(start.error() + ": a range starts with its lower bound");
        }
        Ok(between(field, low, high))
    }

    pub fn comparison(&mut self, field: usize) -> SearchResult<Clause> {
        self.count_clause()?;
        let operator = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.scanner.accept(operator));
        let operator = operator.ok_or_else(|| self.wrong_type(field))?;
        let bound = Bound { number: self.number()?, is_excluded: !operator.ends_with('=') };
        let low = if operator.starts_with('<') { Bound::LOWEST } else { bound };
        let high = if operator.starts_with('>') { Bound::HIGHEST } else { bound };
        let clause = self.if_indexed(field, between(field, low, high));
        Ok(if operator == "!=" { Clause::Not(clause.into()) } else { clause })
    }

    /// Reads what follows a `[`.
    pub fn circle(&mut self, field: usize) -> SearchResult<Clause> {
        self.count_clause()?;
        let longitude = self.number()?;
        let latitude = self.number()?;
        let radius = self.number()?;
        self.scanner.accept(",");
        let unit_m = Arguments(&[self.value()?]).choice("UNIT", UNITS)?;
        self.scanner.expect("]")?;
        if longitude.abs() > 180.0 || latitude.abs() > 90.0 || radius <= 0.0 {
            return Err(errors::bad_argument("a GEO field", "a longitude, a latitude and a positive radius"));
        }
        Ok(Clause::Circle { field, longitude, latitude, radius_m: radius * unit_m })
    }
}
