//! Parses the clauses about text and tags.

use super::parser::{Parser, combine};
use super::scanner::syntax_error;
use super::{Clause, Form, Needle, Pattern, Scope, Term, Wild, Word};
use crate::protocol::search::text::{self, STEMMED_BYTES_MIN, TERM_END};
use crate::protocol::search::{FieldFlag, SearchResult};

const FUZZY_DISTANCE_MAX: usize = 3;

/// A word with the stars around it.
struct Token {
    term: Vec<u8>,
    has_star_before: bool,
    has_star_after: bool,
}

impl Token {
    /// Returns the term if there is no star.
    fn into_pattern(self) -> Result<Pattern, Vec<u8>> {
        match (self.has_star_before, self.has_star_after) {
            (false, false) => Err(self.term),
            (false, true) => Ok(Pattern::Prefix(self.term)),
            (true, false) => Ok(Pattern::Suffix(self.term)),
            (true, true) => Ok(Pattern::Infix(self.term)),
        }
    }
}

impl<'a> Parser<'a> {
    /// Reads a phrase, a pattern or a word. In dialect 1, it reads all consecutive plain words.
    pub fn text(&mut self, scope: &Scope) -> SearchResult<Option<Clause>> {
        let offset = self.scanner.offset();
        if let Some(inside) = self.quoted() {
            return self.phrase(inside, offset + 1, scope).map(Some);
        }
        self.count_clause()?;
        if self.scanner.peek() == Some(b'%') {
            let pattern = self.fuzzy()?;
            return Ok(Some(self.pattern_clause(pattern, scope)));
        }
        if let Some(pattern) = self.wildcard(false)? {
            return Ok(Some(self.pattern_clause(pattern, scope)));
        }
        let is_parameter = self.scanner.peek() == Some(b'$');
        let mut next = match self.token(false)?.into_pattern() {
            Ok(pattern) => return Ok(Some(self.pattern_clause(pattern, scope))),
            Err(word) if word.is_empty() => return self.phrase(b"", offset, scope).map(Some),
            Err(word) => Some(word),
        };
        let mut clauses = Vec::new();
        while let Some(word) = next {
            if is_parameter || !self.definition.is_stop_word(&word) {
                clauses.extend(self.word_clause(word, scope));
            }
            next = if self.syntax.is_second_dialect { None } else { self.next_plain_word()? };
        }
        Ok(combine(clauses, Clause::And))
    }

    /// BM25 takes the mean of the scores for the stem and for the exact spelling, so that the word outranks others with its stem.
    /// A classic scorer counts a word, the words with its stem, and the stem itself as separate terms.
    fn word_clause(&mut self, spelling: Vec<u8>, scope: &Scope) -> Option<Clause> {
        let clause_of = |term| Clause::Text { scope: scope.clone(), term };
        if self.syntax.is_verbatim {
            return Some(clause_of(self.word_number(spelling, false)));
        }
        if !self.syntax.scorer.is_classic() {
            let stemmed = clause_of(self.word_number(spelling.clone(), true));
            let has_stems = scope.iter().any(|field| !self.definition.fields[*field].has(FieldFlag::NoStem));
            if !has_stems {
                return Some(stemmed);
            }
            let exact = Clause::Optional(clause_of(self.word_number(spelling, false)).into());
            return Some(Clause::Weighted(0.5, Clause::And(vec![stemmed, exact]).into()));
        }
        let stem = self.syntax.language.stem(&spelling);
        let needle = Needle::of(stem.as_ref().unwrap_or(&spelling));
        let word = Word { spelling: needle.clone(), stem: Some(needle), is_found_by_stem: true, only_form: None };
        let mut clauses = vec![clause_of(self.word_number(spelling, false))];
        for form in std::iter::once(Form::Stem).chain(stem.map(|_| Form::Spelling)) {
            clauses.push(clause_of(self.query.terms.len()));
            self.query.terms.push(Term::Word(Word { only_form: Some(form), ..word.clone() }));
        }
        combine(clauses, Clause::Or)
    }

    fn pattern_clause(&mut self, pattern: Pattern, scope: &Scope) -> Clause {
        self.query.terms.push(Term::Pattern(pattern));
        Clause::Text { scope: scope.clone(), term: self.query.terms.len() - 1 }
    }

    fn next_plain_word(&mut self) -> SearchResult<Option<Vec<u8>>> {
        self.skip_separators();
        let mut ahead = self.scanner;
        if ahead.rest().starts_with(b"w'") || ahead.word().is_none() || ahead.peek() == Some(b'*') {
            return Ok(None);
        }
        self.count_clause()?;
        Ok(Some(self.token(false)?.term))
    }

    fn quoted(&mut self) -> Option<&'a [u8]> {
        let quote = if self.syntax.is_second_dialect && self.scanner.peek() == Some(b'\'') { b'\'' } else { b'"' };
        self.scanner.quoted(quote)
    }

    fn token(&mut self, keeps_case: bool) -> SearchResult<Token> {
        let has_star_before = self.scanner.accept_adjacent("*");
        let mut spelled = self.parameter()?.or_else(|| self.scanner.word());
        if spelled.is_none() && self.syntax.is_second_dialect {
            spelled = self.quoted();
        }
        let term = text::term(&text::unescape_tag(spelled.ok_or_else(|| self.scanner.error())?), keeps_case);
        Ok(Token { term, has_star_before, has_star_after: self.scanner.accept_adjacent("*") })
    }

    fn word_number(&mut self, spelling: Vec<u8>, is_stemmed: bool) -> usize {
        *self.word_numbers.entry((spelling, is_stemmed)).or_insert_with_key(|(spelling, _)| {
            let stem = self.syntax.language.stem(spelling);
            let is_found_by_stem = stem.is_none()
                || spelling.len() >= STEMMED_BYTES_MIN
                    && (self.definition.language == self.syntax.language
                        || self.definition.language.stem(spelling) == stem);
            let stem = is_stemmed.then(|| Needle::of(stem.as_ref().unwrap_or(spelling)));
            self.query.terms.push(Term::Word(Word {
                spelling: Needle::of(spelling),
                stem,
                is_found_by_stem,
                only_form: None,
            }));
            self.query.terms.len() - 1
        })
    }

    fn phrase(&mut self, inside: &[u8], offset: usize, scope: &Scope) -> SearchResult<Clause> {
        let mut terms = Vec::new();
        for (start, word) in text::words(inside) {
            self.count_clause()?;
            let term = text::term(&text::unescape(word), false);
            if !self.syntax.is_second_dialect && self.definition.is_stop_word(&term) {
                return Err(syntax_error(offset + start, word));
            }
            terms.push(term);
        }
        if terms.is_empty() {
            self.count_clause()?;
            if !self.syntax.is_second_dialect {
                return Err(syntax_error(offset, inside));
            }
            if !inside.is_empty() {
                return Ok(Clause::Nothing);
            }
            let indexing = scope.iter().find(|field| self.definition.fields[**field].has(FieldFlag::IndexEmpty));
            if let Some(field) = indexing.or(scope.first()) {
                self.require_flag(*field, FieldFlag::IndexEmpty, "INDEXEMPTY")?;
            }
        }
        let needle = Needle::of(&terms.join(&TERM_END));
        let words = terms.into_iter().map(|term| self.word_number(term, false)).collect();
        Ok(Clause::Phrase { scope: scope.clone(), words, needle })
    }

    fn fuzzy(&mut self) -> SearchResult<Pattern> {
        let distance = (0..FUZZY_DISTANCE_MAX).take_while(|_| self.scanner.accept("%")).count();
        let word = text::term(&text::unescape_tag(self.value()?), false);
        (0..distance).try_for_each(|_| self.scanner.expect("%"))?;
        Ok(Pattern::Fuzzy { word: String::from_utf8_lossy(&word).into_owned(), distance })
    }

    /// Reads a `w'...'`, if one follows.
    fn wildcard(&mut self, keeps_case: bool) -> SearchResult<Option<Pattern>> {
        let mut ahead = self.scanner;
        let has_mark = ahead.peek() == Some(b'w') && ahead.accept_adjacent("w");
        let Some(mut inside) = has_mark.then(|| ahead.quoted(b'\'')).flatten() else { return Ok(None) };
        if !self.syntax.is_second_dialect {
            return Err(self.scanner.error());
        }
        self.scanner.accept_adjacent("w'");
        if let Some(value) = self.parameter()? {
            self.scanner.expect("'")?;
            inside = value;
        }
        self.scanner = ahead;
        let mut bytes = text::term(inside, keeps_case).into_iter();
        let next = || match bytes.next()? {
            b'*' => Some(Wild::Any),
            b'?' => Some(Wild::One),
            b'\\' => bytes.next().map(Wild::Byte),
            byte => Some(Wild::Byte(byte)),
        };
        Ok(Some(Pattern::Wildcard(std::iter::from_fn(next).collect())))
    }

    /// Reads what follows a `{`.
    pub fn tags(&mut self, field: usize) -> SearchResult<Clause> {
        let keeps_case = self.definition.fields[field].has(FieldFlag::CaseSensitive);
        let mut exact = Vec::new();
        let mut patterns = Vec::new();
        loop {
            self.count_clause()?;
            self.scanner.skip_spaces();
            if let Some(pattern) = self.wildcard(keeps_case)? {
                patterns.push(pattern);
            } else {
                match self.token(keeps_case)?.into_pattern() {
                    Ok(pattern) => patterns.push(pattern),
                    Err(first) => exact.push(self.rest_of_tag(first, keeps_case)),
                }
            }
            if !self.scanner.accept("|") {
                break;
            }
        }
        self.scanner.expect("}").map_err(|error| error + ": escape the punctuation in a tag with a backslash")?;
        if exact.iter().any(Vec::is_empty) {
            self.require_flag(field, FieldFlag::IndexEmpty, "INDEXEMPTY")?;
        }
        exact.sort_unstable();
        exact.dedup();
        let terms = &mut self.query.terms;
        let first = terms.len();
        terms.extend(exact.into_iter().map(|tag| Term::Tag { field, tag }));
        terms.extend(patterns.into_iter().map(|pattern| Term::TagPattern { field, pattern }));
        Ok(Clause::Tags { field, terms: first..terms.len() })
    }

    fn rest_of_tag(&mut self, mut tag: Vec<u8>, keeps_case: bool) -> Vec<u8> {
        while self.scanner.skip_spaces()
            && let Some(word) = self.scanner.word()
        {
            tag.push(b' ');
            text::put_term(&text::unescape_tag(word), keeps_case, &mut tag);
        }
        tag
    }
}
