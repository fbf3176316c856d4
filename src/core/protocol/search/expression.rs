//! The expressions of `APPLY` and `FILTER`.
//!
//! Redis gives `!`, `&&` and `||` unusual precedences. Where that would matter, parentheses are required.

use std::cmp::Ordering;

use super::errors::{self, SearchResult};
use super::query::scanner::Scanner;
use super::text::{unescape, unescape_tag};
use super::{Cell, DEPTH_MAX};
use crate::protocol::numbers::parse_double;

#[derive(Debug)]
pub enum Expression {
    Number(f64),
    Text(Vec<u8>),
    Null,
    Column {
        number: usize,
        name: Vec<u8>,
    },
    Exists(usize),
    Not(Box<Self>),
    /// Operators of one precedence, applied from the left.
    Chain(Box<Self>, Vec<(Operator, Self)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    AtMost,
    AtLeast,
    Less,
    Greater,
    Add,
    Subtract,
    Multiply,
    Divide,
}

/// From the loosest to the tightest.
const PRECEDENCES: [&[(&str, Operator)]; 4] = [
    &[("||", Operator::Or), ("&&", Operator::And)],
    &[
        ("==", Operator::Equal),
        ("!=", Operator::Unequal),
        ("<=", Operator::AtMost),
        (">=", Operator::AtLeast),
        ("<", Operator::Less),
        (">", Operator::Greater),
    ],
    &[("+", Operator::Add), ("-", Operator::Subtract)],
    &[("*", Operator::Multiply), ("/", Operator::Divide)],
];
const LOGIC: usize = 0;
const COMPARISON: usize = 1;

/// Returns the position of the column with a name.
type Resolve<'a> = &'a mut dyn FnMut(&[u8]) -> SearchResult<usize>;

struct Parser<'a> {
    scanner: Scanner<'a>,
    resolve: Resolve<'a>,
}

impl Parser<'_> {
    fn chain(&mut self, precedence: usize, depth: usize) -> SearchResult<Expression> {
        errors::check_limit(depth, DEPTH_MAX, "levels in an expression")?;
        if precedence == COMPARISON && self.scanner.accept("!") {
            return self.negation(depth + 1);
        }
        let Some(operators) = PRECEDENCES.get(precedence) else { return self.operand(depth) };
        let first = self.chain(precedence + 1, depth)?;
        let mut rest: Vec<(Operator, Expression)> = Vec::new();
        while let Some(&(_, operator)) = operators.iter().find(|(token, _)| self.scanner.accept(token)) {
            if rest.last().is_some_and(|(last, _)| precedence == COMPARISON || precedence == LOGIC && *last != operator)
            {
                return Err(format!("Syntax error at offset {}: add parentheses", self.scanner.offset()));
            }
            rest.push((operator, self.chain(precedence + 1, depth)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(first.into(), rest) })
    }

    fn negation(&mut self, depth: usize) -> SearchResult<Expression> {
        self.scanner.skip_spaces();
        let inner = if self.scanner.peek() == Some(b'!') { self.chain(COMPARISON, depth) } else { self.operand(depth) };
        Ok(Expression::Not(inner?.into()))
    }

    fn operand(&mut self, depth: usize) -> SearchResult<Expression> {
        self.scanner.skip_spaces();
        if self.scanner.accept("(") {
            let inner = self.chain(LOGIC, depth + 1)?;
            self.scanner.expect(")")?;
            return Ok(inner);
        }
        if self.scanner.accept("@") {
            let name = unescape(self.scanner.name()?).into_owned();
            return Ok(Expression::Column { number: (self.resolve)(&name)?, name });
        }
        if self.scanner.accept_all(&["exists", "(", "@"]) {
            let number = (self.resolve)(&unescape(self.scanner.name()?))?;
            self.scanner.expect(")")?;
            return Ok(Expression::Exists(number));
        }
        if let Some(text) = self.scanner.quoted(b'"').or_else(|| self.scanner.quoted(b'\'')) {
            return Ok(Expression::Text(unescape_tag(text)));
        }
        let start = self.scanner;
        let sign = if !self.scanner.accept("+") && self.scanner.accept("-") { -1.0 } else { 1.0 };
        let word = self.scanner.word().unwrap_or_default();
        match parse_double(word) {
            Some(number) => Ok(Expression::Number(sign * number)),
            None if word == b"NULL" => Ok(Expression::Null),
            None if !word.is_empty() && self.scanner.accept("(") => Err(errors::unsupported(word)),
            None => Err(start.error()),
        }
    }
}

impl Expression {
    /// Sets the flag of each column that it reads.
    pub fn mark_columns(&self, is_used: &mut [bool]) {
        match self {
            Self::Number(_) | Self::Text(_) | Self::Null => {}
            Self::Column { number, .. } | Self::Exists(number) => is_used[*number] = true,
            Self::Not(inner) => inner.mark_columns(is_used),
            Self::Chain(first, rest) => {
                first.mark_columns(is_used);
                rest.iter().for_each(|(_, operand)| operand.mark_columns(is_used));
            }
        }
    }

    pub fn parse<'a>(text: &'a [u8], resolve: Resolve<'a>) -> SearchResult<Self> {
        let mut parser = Parser { scanner: Scanner::new(text), resolve };
        let expression = parser.chain(LOGIC, 0)?;
        parser.scanner.skip_spaces();
        match parser.scanner.peek() {
            None => Ok(expression),
            Some(operator @ (b'%' | b'^')) => Err(errors::unsupported(&[operator])),
            Some(_) => Err(parser.scanner.error()),
        }
    }

    pub fn evaluate<'a>(&'a self, cells: &'a [Cell<'_>]) -> SearchResult<Cell<'a>> {
        Ok(match self {
            Self::Number(number) => Cell::Number(*number),
            Self::Text(text) => Cell::Text(text.into()),
            Self::Null => Cell::Null,
            Self::Column { number, name } => match &cells[*number] {
                Cell::Missing => {
                    return Err(format!(
                        "ERR a row has no value for `{}`; test for it with `exists`",
                        errors::shown(name)
                    ));
                }
                Cell::Text(text) => Cell::Text(text[..].into()),
                cell => cell.clone(),
            },
            Self::Exists(number) => truth(cells[*number] != Cell::Missing),
            Self::Not(inner) => truth(!inner.holds(cells)?),
            Self::Chain(first, rest) => {
                let mut value = first.evaluate(cells)?;
                for (operator, operand) in rest {
                    value = operator.apply(&value, operand, cells)?;
                }
                value
            }
        })
    }

    /// The most that it costs to evaluate.
    pub fn steps(&self, cells: &[Cell<'_>]) -> usize {
        match self {
            Self::Number(_) | Self::Null | Self::Exists(_) => 1,
            Self::Text(text) => Cell::Text(text.into()).steps(),
            Self::Column { number, .. } => cells[*number].steps(),
            Self::Not(inner) => 1 + inner.steps(cells),
            Self::Chain(first, rest) => {
                rest.iter().fold(first.steps(cells), |sum, (_, operand)| sum + operand.steps(cells))
            }
        }
    }

    pub fn holds(&self, cells: &[Cell<'_>]) -> SearchResult<bool> {
        self.evaluate(cells).map(|value| is_true(&value))
    }
}

impl Operator {
    fn apply(self, left: &Cell<'_>, right: &Expression, cells: &[Cell<'_>]) -> SearchResult<Cell<'static>> {
        let arithmetic =
            |combine: fn(f64, f64) -> f64| Ok(Cell::Number(combine(number(left)?, number(&right.evaluate(cells)?)?)));
        let ordered =
            |holds: fn(Ordering) -> bool| Ok(truth(compare(left, &right.evaluate(cells)?)?.is_some_and(holds)));
        match self {
            Self::Or => Ok(truth(is_true(left) || right.holds(cells)?)),
            Self::And => Ok(truth(is_true(left) && right.holds(cells)?)),
            Self::Equal | Self::Unequal => {
                let is_equal = compare(left, &right.evaluate(cells)?) == Ok(Some(Ordering::Equal));
                Ok(truth(is_equal == (self == Self::Equal)))
            }
            Self::AtMost => ordered(Ordering::is_le),
            Self::AtLeast => ordered(Ordering::is_ge),
            Self::Less => ordered(Ordering::is_lt),
            Self::Greater => ordered(Ordering::is_gt),
            Self::Add => arithmetic(|one, other| one + other),
            Self::Subtract => arithmetic(|one, other| one - other),
            Self::Multiply => arithmetic(|one, other| one * other),
            Self::Divide => arithmetic(|one, other| one / other),
        }
    }
}

fn truth(holds: bool) -> Cell<'static> {
    Cell::Number(holds.into())
}

fn is_true(value: &Cell<'_>) -> bool {
    match value {
        Cell::Number(number) => *number != 0.0,
        Cell::Text(text) => !text.is_empty(),
        Cell::Missing | Cell::Null => false,
    }
}

fn number(value: &Cell<'_>) -> SearchResult<f64> {
    value.as_number().ok_or_else(|| "ERR an expression needs a number, but a row has another value".into())
}

fn compare(one: &Cell<'_>, other: &Cell<'_>) -> SearchResult<Option<Ordering>> {
    match (one, other) {
        (Cell::Null, _) | (_, Cell::Null) | (Cell::Text(_), Cell::Text(_)) => Ok(Some(one.order(other, false))),
        _ => Ok(number(one)?.partial_cmp(&number(other)?)),
    }
}
