//! The syntax of paths: JSONPath (RFC 9535) without functions, and the extensions of Redis.
//!
//! As in Redis, a name after a dot may start with a digit or contain some punctuation, a dot may precede a bracket, a path in a comparison may
//! match several values, and a *legacy* path has no leading `$`.

use std::borrow::Cow;
use std::num::IntErrorKind;

use super::{Budget, DEPTH_MAX, JsonError, Node, Number, number, select, string};

const PATH_BYTES_MAX: usize = 1 << 20;
const NAME_PUNCTUATION: &[u8] = b"_-+#%$^/:~";

#[derive(Debug)]
pub struct Path<'p> {
    query: Query<'p>,
    is_legacy: bool,
}

#[derive(Debug)]
pub(super) struct Segment<'p> {
    /// Whether it follows `..`.
    pub is_descendant: bool,
    pub selectors: Vec<Selector<'p>>,
}

#[derive(Debug)]
pub(super) enum Selector<'p> {
    /// In its canonical spelling.
    Name(Cow<'p, [u8]>),
    Index(i64),
    Slice(Slice),
    Wildcard,
    Filter(Box<Test<'p>>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Slice {
    pub start: Option<i64>,
    pub end: Option<i64>,
    pub step: i64,
}

#[derive(Debug)]
pub(super) enum Test<'p> {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    Exists(Query<'p>),
    Compare(Operand<'p>, Comparison, Operand<'p>),
}

/// A whole path, or one within a filter.
#[derive(Debug)]
pub(super) struct Query<'p> {
    /// Whether it starts with `$` instead of `@`.
    pub is_absolute: bool,
    pub segments: Vec<Segment<'p>>,
    /// Whether it matches at most one value in any document.
    pub is_singular: bool,
}

impl<'p> Query<'p> {
    fn new(is_absolute: bool, segments: Vec<Segment<'p>>) -> Self {
        let is_one = |it: &Segment<'_>| matches!(it.selectors[..], [Selector::Name(_) | Selector::Index(_)]);
        let is_singular = segments.iter().all(|segment| !segment.is_descendant && is_one(segment));
        Self { is_absolute, segments, is_singular }
    }
}

#[derive(Debug)]
pub(super) enum Operand<'p> {
    /// Canonical JSON.
    Literal(Vec<u8>),
    Query(Query<'p>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Where a value goes if its path matches nothing.
#[derive(Clone, Copy, Debug)]
pub enum Addition<'a> {
    /// Into this object, with this canonical name.
    Member(Node<'a>, &'a [u8]),
    /// The parent is absent, or is not an object.
    NoParent,
    /// The path ends with an index.
    Element,
    /// The path could match several values.
    Ambiguous,
}

impl<'p> Path<'p> {
    /// Whether a text would be parsed as a legacy path. In Redis, `$type` is one.
    pub const fn looks_legacy(text: &[u8], budget: &Budget) -> bool {
        match text {
            [b'$'] | [b'$', b'.' | b'[', ..] => false,
            [b'$', ..] => budget.follows_redis(),
            _ => true,
        }
    }

    pub fn parse(text: &'p [u8], budget: &mut Budget) -> Result<Self, JsonError> {
        let is_legacy = Self::looks_legacy(text, budget);
        if matches!(text, b"$" | b".") {
            return Ok(Self { query: Query::new(true, Vec::new()), is_legacy });
        }
        if text.len() > PATH_BYTES_MAX {
            return Err(JsonError::PathSyntax { at: PATH_BYTES_MAX, what: "a path has at most 1 MiB" });
        }
        if let Err(error) = str::from_utf8(text) {
            return Err(JsonError::PathSyntax { at: error.valid_up_to(), what: "expected UTF-8" });
        }
        budget.parse_path(text.len())?;
        let mut parser = Parser { text, at: usize::from(!is_legacy), depth: 0, follows_redis: budget.follows_redis() };
        let mut segments = Vec::new();
        if is_legacy && !text.starts_with(b".") {
            segments.push(parser.after_dot(false)?);
        }
        parser.segments(&mut segments)?;
        if parser.at < text.len() {
            return Err(parser.error("expected `.` or `[`"));
        }
        Ok(Self { query: Query::new(true, segments), is_legacy })
    }

    /// Whether its reply is one value instead of an array.
    pub const fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// The number of its names and indexes, if it is *definite*: it has nothing else.
    pub const fn definite_length(&self) -> Option<usize> {
        if self.query.is_singular { Some(self.query.segments.len()) } else { None }
    }

    pub const fn is_root(&self) -> bool {
        self.query.segments.is_empty()
    }

    /// The matches in the order of RFC 9535. They may nest or repeat. The budget holds them until they are released.
    pub fn select<'a>(&self, root: Node<'a>, budget: &mut Budget) -> Result<Vec<Node<'a>>, JsonError> {
        select::all(&self.query, root, budget)
    }

    pub fn addition<'a>(&'a self, root: Node<'a>, budget: &mut Budget) -> Result<Addition<'a>, JsonError> {
        let Some((last, parents)) = self.query.segments.split_last().filter(|_| self.query.is_singular) else {
            return Ok(Addition::Ambiguous);
        };
        let Selector::Name(name) = &last.selectors[0] else { return Ok(Addition::Element) };
        let parent =
            select::one(parents, root, budget, Budget::seek)?.filter(|parent| parent.kind() == super::Kind::Object);
        Ok(parent.map_or(Addition::NoParent, |parent| Addition::Member(parent, name)))
    }
}

struct Parser<'p> {
    text: &'p [u8],
    at: usize,
    depth: usize,
    follows_redis: bool,
}

impl<'p> Parser<'p> {
    const fn error(&self, what: &'static str) -> JsonError {
        JsonError::PathSyntax { at: self.at, what }
    }

    fn rest(&self) -> &'p [u8] {
        &self.text[self.at..]
    }

    fn skip_spaces(&mut self) {
        self.at += self.rest().iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
    }

    fn take(&mut self, token: &str) -> bool {
        self.skip_spaces();
        let is_next = self.rest().starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn segments(&mut self, segments: &mut Vec<Segment<'p>>) -> Result<(), JsonError> {
        loop {
            let is_descendant = self.take("..");
            if !is_descendant && !self.take(".") && !self.rest().starts_with(b"[") {
                return Ok(());
            }
            segments.push(self.after_dot(is_descendant)?);
        }
    }

    fn is_of_name(&self, byte: u8) -> bool {
        byte.is_ascii_alphanumeric()
            || !byte.is_ascii()
            || NAME_PUNCTUATION.contains(&byte)
            || byte == b'`' && self.follows_redis
    }

    fn after_dot(&mut self, is_descendant: bool) -> Result<Segment<'p>, JsonError> {
        if self.follows_redis {
            self.skip_spaces();
        }
        let name = &self.rest()[..self.rest().iter().take_while(|byte| self.is_of_name(**byte)).count()];
        let selectors = if !name.is_empty() {
            self.at += name.len();
            vec![Selector::Name(name.into())]
        } else if self.take("*") {
            vec![Selector::Wildcard]
        } else if self.take("[") {
            self.bracketed()?
        } else {
            return Err(self.error("expected a name, `*` or `[`"));
        };
        Ok(Segment { is_descendant, selectors })
    }

    fn bracketed(&mut self) -> Result<Vec<Selector<'p>>, JsonError> {
        let mut selectors = vec![self.selector()?];
        while self.take(",") {
            selectors.push(self.selector()?);
        }
        if self.take("]") { Ok(selectors) } else { Err(self.error("expected `,` or `]`")) }
    }

    fn selector(&mut self) -> Result<Selector<'p>, JsonError> {
        if self.take("*") {
            return Ok(Selector::Wildcard);
        }
        if self.take("?") {
            return Ok(Selector::Filter(Box::new(self.test()?)));
        }
        if let Some(name) = self.quoted()? {
            return Ok(Selector::Name(name.into()));
        }
        let start = self.integer()?;
        if !self.take(":") {
            return start
                .map(Selector::Index)
                .ok_or(self.error("expected a quoted name, an index, a slice or a filter"));
        }
        let end = self.integer()?;
        let step = if self.take(":") { self.integer()? } else { None };
        Ok(Selector::Slice(Slice { start, end, step: step.unwrap_or(1) }))
    }

    fn integer(&mut self) -> Result<Option<i64>, JsonError> {
        self.skip_spaces();
        let length = self.rest().iter().take_while(|byte| matches!(byte, b'-' | b'0'..=b'9')).count();
        if length == 0 {
            return Ok(None);
        }
        let integer = match String::from_utf8_lossy(&self.rest()[..length]).parse::<i64>() {
            Err(error) if self.follows_redis && *error.kind() == IntErrorKind::PosOverflow => Some(i64::MAX),
            Err(error) if self.follows_redis && *error.kind() == IntErrorKind::NegOverflow => Some(i64::MIN),
            parsed => parsed.ok(),
        };
        let integer = integer.ok_or(self.error("expected a 64-bit integer"))?;
        self.at += length;
        Ok(Some(integer))
    }

    /// Reads a string in either kind of quotes, if one is next. Returns its canonical spelling, without quotes.
    fn quoted(&mut self) -> Result<Option<Vec<u8>>, JsonError> {
        let Some(&quote @ (b'"' | b'\'')) = self.rest().first() else { return Ok(None) };
        let mut spelled = Vec::new();
        self.at += 1;
        loop {
            let plain = self.rest().iter().take_while(|byte| **byte != quote && **byte != b'\\').count();
            string::escape(&self.rest()[..plain], &mut spelled);
            self.at += plain;
            let (character, length) = match self.rest() {
                [] => return Err(self.error("expected the end of a string")),
                [b'\\', b'\'', ..] => ('\'', 2),
                [b'\\', ..] => string::read_escape(self.rest()).ok_or(self.error("invalid escape"))?,
                _ => break,
            };
            string::escape_char(character, &mut spelled);
            self.at += length;
        }
        self.at += 1;
        Ok(Some(spelled))
    }

    /// Reads the expression of a filter, or one in parentheses.
    fn test(&mut self) -> Result<Test<'p>, JsonError> {
        if self.depth == DEPTH_MAX {
            return Err(self.error("parentheses and filters nest at most 128 deep"));
        }
        self.depth += 1;
        let mut any = Vec::new();
        while any.is_empty() || self.take("||") {
            let mut all = vec![self.basic_test()?];
            while self.take("&&") {
                all.push(self.basic_test()?);
            }
            any.push(if all.len() == 1 { all.remove(0) } else { Test::All(all) });
        }
        self.depth -= 1;
        Ok(if any.len() == 1 { any.remove(0) } else { Test::Any(any) })
    }

    fn basic_test(&mut self) -> Result<Test<'p>, JsonError> {
        let is_negated = self.take("!");
        let test = if self.take("(") {
            let test = self.test()?;
            if !self.take(")") {
                return Err(self.error("expected `)`"));
            }
            test
        } else {
            self.comparison_or_existence(is_negated)?
        };
        Ok(if is_negated { Test::Not(Box::new(test)) } else { test })
    }

    fn comparison_or_existence(&mut self, is_negated: bool) -> Result<Test<'p>, JsonError> {
        use Comparison as C;
        const OPERATORS: [(&str, Comparison); 6] = [
            ("==", C::Equal),
            ("!=", C::NotEqual),
            ("<=", C::LessOrEqual),
            (">=", C::GreaterOrEqual),
            ("<", C::Less),
            (">", C::Greater),
        ];
        let left = self.operand()?;
        if self.take("=~") {
            return Err(self.error("the operator `=~` is not supported"));
        }
        let Some((_, comparison)) = OPERATORS.into_iter().find(|(token, _)| !is_negated && self.take(token)) else {
            return match left {
                Operand::Query(query) => Ok(Test::Exists(query)),
                // Any literal exists, even `false`.
                Operand::Literal(_) if self.follows_redis => Ok(Test::All(Vec::new())),
                Operand::Literal(_) => Err(self.error("expected a comparison")),
            };
        };
        let right = self.operand()?;
        Ok(Test::Compare(left, comparison, right))
    }

    fn operand(&mut self) -> Result<Operand<'p>, JsonError> {
        let is_absolute = self.take("$");
        if is_absolute || self.take("@") {
            let mut segments = Vec::new();
            if self.follows_redis && self.rest().first().is_some_and(|byte| *byte == b'*' || self.is_of_name(*byte)) {
                segments.push(self.after_dot(false)?);
            }
            self.segments(&mut segments)?;
            return Ok(Operand::Query(Query::new(is_absolute, segments)));
        }
        if let Some(spelled) = self.quoted()? {
            return Ok(Operand::Literal([b"\"", &spelled[..], b"\""].concat()));
        }
        if let Some(word) = ["true", "false", "null"].into_iter().find(|word| self.take(word)) {
            return Ok(Operand::Literal(word.into()));
        }
        if self.rest().first().is_some_and(u8::is_ascii_alphabetic) {
            return Err(self.error("functions are not supported, and strings need quotes"));
        }
        let token = number::token(self.rest()).ok_or(self.error("expected `@`, `$` or a literal"))?;
        let number = Number::of_token(&self.rest()[..token.length]).ok_or(self.error("number out of range"))?;
        let mut text = Vec::new();
        number.write(&mut text);
        self.at += token.length;
        Ok(Operand::Literal(text))
    }
}
