//! Combines clauses. `-`, `~` and `@field:` bind tighter than a space, and a space tighter than `|`.
//!
//! Redis groups some shapes differently, depending on the kinds of their operands. Two of them are read as
//! in Redis, because object mappers generate them, and the others are refused.

use std::collections::BTreeMap;

use super::scanner::Scanner;
use super::{Clause, Query, Scope, Syntax, Term};
use crate::protocol::search::arguments::amount_of;
use crate::protocol::search::errors::{self, SearchResult};
use crate::protocol::search::text::{starts_with_escape, unescape};
use crate::protocol::search::{Definition, FieldFlag, FieldType, QUERY_BYTES_MAX};

const CLAUSES_MAX: usize = 10_000;
/// Object mappers put parentheses around each pair of conditions, so a list of values takes a level for each.
const DEPTH_MAX: usize = 256;

pub struct Parser<'a> {
    pub scanner: Scanner<'a>,
    pub definition: &'a Definition,
    pub syntax: &'a Syntax<'a>,
    pub query: Query,
    /// The position in `query.terms` of each spelling, with and without stemming.
    pub word_numbers: BTreeMap<(Vec<u8>, bool), usize>,
    clauses: usize,
    bytes: usize,
}

#[derive(Default)]
struct Operand {
    /// `None` if it has only stop words.
    clause: Option<Clause>,
    /// The `-` or `~` that it starts with, perhaps after a field.
    sign: Option<u8>,
    start: Start,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Start {
    #[default]
    Other,
    TextField,
    TagField,
    Pattern,
}

impl From<Option<Clause>> for Operand {
    fn from(clause: Option<Clause>) -> Self {
        Self { clause, ..Self::default() }
    }
}

pub fn combine(mut clauses: Vec<Clause>, join: fn(Vec<Clause>) -> Clause) -> Option<Clause> {
    if clauses.len() > 1 { Some(join(clauses)) } else { clauses.pop() }
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a [u8], definition: &'a Definition, syntax: &'a Syntax<'a>) -> SearchResult<Self> {
        let mut parser = Self {
            scanner: Scanner::new(text),
            definition,
            syntax,
            query: Query::default(),
            word_numbers: BTreeMap::new(),
            clauses: 0,
            bytes: 0,
        };
        parser.count_bytes(text.len())?;
        Ok(parser)
    }

    pub fn parse(mut self) -> SearchResult<Query> {
        self.skip_separators();
        if self.scanner.peek().is_some() {
            let scope = self.outer_scope();
            self.query.filter = self.level(&scope, 0)?.unwrap_or_default();
        }
        if self.syntax.is_second_dialect && self.scanner.accept_all(&["=>", "[", "KNN"]) {
            self.query.nearest = Some(self.nearest()?);
        }
        // A filter must not take neighbours out of the order of their distances.
        let has_vectors = self.query.nearest.is_some() || !self.query.ranges.is_empty();
        self.query.scores_patterns = !has_vectors;
        self.query.scores_tags = self.query.scores_patterns;
        self.query.has_classic_scores = self.syntax.scorer.is_classic();
        self.skip_separators();
        if self.scanner.peek().is_some() {
            return Err(self.scanner.error());
        }
        self.restrict()?;
        Ok(self.query)
    }

    fn count_bytes(&mut self, bytes: usize) -> SearchResult {
        self.bytes += bytes;
        errors::check_limit(self.bytes, QUERY_BYTES_MAX, "bytes in a query and its parameters")
    }

    pub fn count_clause(&mut self) -> SearchResult {
        self.clauses += 1;
        errors::check_limit(self.clauses, CLAUSES_MAX, "clauses in a query")
    }

    /// Skips white space, and the punctuation that has no meaning between words.
    pub fn skip_separators(&mut self) {
        loop {
            let mut ahead = self.scanner;
            let is_separator = match self.scanner.rest() {
                [] | [b'=', b'>', ..] => false,
                [b'=' | b'!', b'=', ..] | [b'<' | b'>', ..] => !self.syntax.is_second_dialect,
                [b'\'', ..] => !self.syntax.is_second_dialect || ahead.quoted(b'\'').is_none(),
                rest @ [b'\\', ..] => !starts_with_escape(rest),
                [byte, ..] => byte.is_ascii_control() || b" .,/?!+&#^`=".contains(byte),
            };
            if !is_separator {
                return;
            }
            self.scanner.take(1);
        }
    }

    fn is_at_end_of_level(&mut self) -> bool {
        self.skip_separators();
        matches!(self.scanner.rest(), [] | [b')', ..] | [b'=', b'>', ..])
    }

    /// Reads the operands within one pair of parentheses.
    fn level(&mut self, scope: &Scope, depth: usize) -> SearchResult<Option<Clause>> {
        let start = self.scanner;
        if self.scanner.accept("*") && self.is_at_end_of_level() {
            self.count_clause()?;
            return Ok(Some(Clause::All));
        }
        self.scanner = start;
        self.sequence(scope, depth, Self::is_at_end_of_level)
    }

    /// Whether a text field extends over a `|`, and a `-` over further operands, as they do in dialect 1.
    fn has_wide_prefixes(&self) -> bool {
        !self.syntax.is_second_dialect
    }

    fn peek_sign(&self) -> Option<u8> {
        self.scanner.peek().filter(|byte| b"-~".contains(byte) && self.scanner.number_length() == 0)
    }

    fn is_at_end_of_negation(&mut self) -> bool {
        if self.is_at_end_of_level() || self.peek_sign().is_some() || self.scanner.peek() == Some(b'"') {
            return true;
        }
        // `-a @t:-b` has always been two negations.
        let start = self.scanner;
        if self.scanner.accept("@") {
            while self.scanner.name().is_ok() && self.scanner.accept("|") {}
            self.scanner.accept(":");
            self.skip_separators();
        }
        let is_negation = self.peek_sign() == Some(b'-');
        self.scanner = start;
        is_negation
    }

    /// Reads operands that are joined by spaces or `|`.
    fn sequence(
        &mut self,
        scope: &Scope,
        depth: usize,
        is_at_end: fn(&mut Self) -> bool,
    ) -> SearchResult<Option<Clause>> {
        let mut alternatives = Vec::new();
        let mut required = Vec::new();
        let mut first_is_union = None;
        let mut operand = self.operand(scope, depth)?;
        loop {
            required.extend(operand.clause.take());
            if is_at_end(self) {
                alternatives.extend(combine(required, Clause::And));
                return Ok(combine(alternatives, Clause::Or));
            }
            let offset = self.scanner.offset();
            let is_union = self.scanner.accept("|");
            if is_union {
                alternatives.extend(combine(std::mem::take(&mut required), Clause::And));
            }
            let next = self.operand(scope, depth)?;
            let is_mixed = *first_is_union.get_or_insert(is_union) != is_union;
            let has_sign = operand.sign.is_some();
            let is_irregular = match (self.syntax.is_second_dialect, is_union) {
                (true, true) => false,
                (true, false) => (has_sign || operand.start == Start::TextField) && next.start == Start::Pattern,
                (false, true) => is_mixed || has_sign || matches!(operand.start, Start::TextField | Start::TagField),
                (false, false) => is_mixed || has_sign && operand.sign != next.sign,
            };
            if is_irregular {
                return Err(format!("Syntax error at offset {offset}: add parentheses"));
            }
            operand = next;
        }
    }

    fn operand(&mut self, scope: &Scope, depth: usize) -> SearchResult<Operand> {
        errors::check_limit(depth, DEPTH_MAX, "levels in a query")?;
        self.skip_separators();
        let mut operand = if let Some(sign) = self.peek_sign() {
            self.scanner.take(1);
            let wrap = if sign == b'-' { Clause::Not } else { Clause::Optional };
            let inner = if sign == b'-' && self.has_wide_prefixes() {
                self.sequence(scope, depth + 1, Self::is_at_end_of_negation)?
            } else {
                self.operand(scope, depth + 1)?.clause
            };
            Operand { clause: inner.map(Box::new).map(wrap), sign: Some(sign), start: Start::Other }
        } else if self.scanner.accept("(") {
            let clause = self.level(scope, depth + 1)?;
            self.scanner.expect(")")?;
            clause.into()
        } else if self.scanner.accept("@") {
            self.field_operand(scope, depth)?
        } else if self.syntax.is_second_dialect && self.scanner.accept_all(&["ismissing", "(", "@"]) {
            self.count_clause()?;
            let field = self.field()?;
            self.scanner.expect(")")?;
            self.require_flag(field, FieldFlag::IndexMissing, "INDEXMISSING")?;
            Some(self.if_indexed(field, Clause::Missing { field })).into()
        } else {
            let clause = self.text(scope)?;
            let start = match clause {
                Some(Clause::Text { term, .. }) if matches!(self.query.terms[term], Term::Pattern(_)) => Start::Pattern,
                _ => Start::Other,
            };
            Operand { clause, sign: None, start }
        };
        let mut weight = None;
        self.attributes(&mut |name, value| {
            if !name.eq_ignore_ascii_case(b"weight") {
                return Err(errors::unsupported(name));
            }
            weight = Some(amount_of(value, "$weight")?);
            Ok(())
        })?;
        if let Some(weight) = weight {
            operand.clause = operand.clause.map(|clause| Clause::Weighted(weight, clause.into()));
        }
        Ok(operand)
    }

    /// Reads what follows an `@`.
    fn field_operand(&mut self, scope: &Scope, depth: usize) -> SearchResult<Operand> {
        let field = self.field()?;
        let kind = self.definition.fields[field].kind;
        let clause = match kind {
            FieldType::Text { .. } => return self.text_operand(field, scope, depth),
            FieldType::Tag { .. } if self.scanner.accept_all(&[":", "{"]) => self.tags(field)?,
            FieldType::Numeric if self.scanner.accept_all(&[":", "["]) => self.number_range(field)?,
            FieldType::Numeric if self.syntax.is_second_dialect => return Ok(Some(self.comparison(field)?).into()),
            FieldType::Geo if self.scanner.accept_all(&[":", "["]) => self.circle(field)?,
            FieldType::Vector(_)
                if self.syntax.is_second_dialect && self.scanner.accept_all(&[":", "[", "VECTOR_RANGE"]) =>
            {
                self.vector_range(field)?
            }
            _ => return Err(self.wrong_type(field)),
        };
        let start = if matches!(kind, FieldType::Tag { .. }) { Start::TagField } else { Start::Other };
        Ok(Operand { clause: Some(self.if_indexed(field, clause)), sign: None, start })
    }

    fn text_operand(&mut self, first: usize, outer: &Scope, depth: usize) -> SearchResult<Operand> {
        let mut fields = vec![first];
        while self.scanner.accept("|") {
            self.scanner.skip_spaces();
            let field = self.field()?;
            if !matches!(self.definition.fields[field].kind, FieldType::Text { .. }) {
                return Err(self.wrong_type(field));
            }
            fields.push(field);
        }
        self.scanner.expect(":")?;
        if self.scanner.accept("{") || self.scanner.accept("[") {
            return Err(self.wrong_type(first));
        }
        fields.retain(|field| outer.binary_search(field).is_ok());
        fields.sort_unstable();
        fields.dedup();
        let scope = fields.into();
        let mut last = self.operand(&scope, depth + 1)?;
        let mut alternatives = Vec::from_iter(last.clause.take());
        while self.has_wide_prefixes()
            && last.sign.is_none()
            && last.start != Start::TagField
            && self.accept_alternative()
        {
            last = self.operand(&scope, depth + 1)?;
            alternatives.extend(last.clause.take());
        }
        Ok(Operand { clause: combine(alternatives, Clause::Or), sign: last.sign, start: Start::TextField })
    }

    /// Takes a `|`, unless a field follows. Redis would look for that field's words in both fields, and so find nothing.
    fn accept_alternative(&mut self) -> bool {
        self.skip_separators();
        !{ self.scanner }.accept_all(&["|", "@"]) && self.scanner.accept("|")
    }

    /// Reads a field's name, and returns its position.
    pub fn field(&mut self) -> SearchResult<usize> {
        let offset = self.scanner.offset() - 1;
        let name = unescape(self.scanner.name()?);
        self.definition
            .number_of(&name)
            .ok_or_else(|| format!("Unknown field at offset {offset} near {}", errors::shown(&name)))
    }

    pub fn wrong_type(&self, field: usize) -> String {
        let field = &self.definition.fields[field];
        format!("{}: `{}` is a {} field", self.scanner.error(), errors::shown(&field.name), field.type_name())
    }

    pub fn if_indexed(&self, field: usize, clause: Clause) -> Clause {
        if self.definition.fields[field].has(FieldFlag::NoIndex) { Clause::Nothing } else { clause }
    }

    pub fn require_flag(&self, field: usize, flag: FieldFlag, option: &str) -> SearchResult {
        let field = &self.definition.fields[field];
        if field.has(flag) {
            return Ok(());
        }
        Err(format!("Use `{option}` in field creation to search `{}` for such values", errors::shown(&field.name)))
    }

    /// Reads a `$name`, if one follows, and returns its value.
    pub fn parameter(&mut self) -> SearchResult<Option<&'a [u8]>> {
        if !self.syntax.is_second_dialect || !self.scanner.accept_adjacent("$") {
            return Ok(None);
        }
        let name = self.scanner.name()?;
        let value = self.syntax.parameter(name)?;
        self.count_bytes(value.len())?;
        Ok(Some(value))
    }

    /// Reads a word or a parameter.
    pub fn value(&mut self) -> SearchResult<&'a [u8]> {
        self.scanner.skip_spaces();
        self.parameter()?.or_else(|| self.scanner.word()).ok_or_else(|| self.scanner.error())
    }

    /// Reads an optional `=>{$name: value; ...}`.
    pub fn attributes(&mut self, set: &mut impl FnMut(&[u8], &[u8]) -> SearchResult) -> SearchResult {
        if !self.scanner.accept_all(&["=>", "{"]) {
            return Ok(());
        }
        while self.scanner.accept("$") {
            let name = self.scanner.name()?;
            self.scanner.expect(":")?;
            set(name, self.value()?)?;
            if !self.scanner.accept(";") {
                break;
            }
        }
        self.scanner.expect("}")
    }
}
