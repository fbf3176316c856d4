//! The expressions of `APPLY` and `FILTER`.
//!
//! Redis gives `!`, `^`, `&&` and `||` unusual precedences. Where that would matter, parentheses are required.

use std::cmp::Ordering;

use super::errors::{self, SearchResult};
use super::functions::Function;
use super::query::scanner::Scanner;
use super::text::{unescape, unescape_tag};
use super::{Allowance, Cell, DEPTH_MAX, Weigh};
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
    Call(&'static Function, Vec<Self>),
    /// A condition, and the two values to choose from.
    Case(Box<[Self; 3]>),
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
    Remainder,
    Power,
}

/// From the loosest to the tightest.
const PRECEDENCES: [&[(&str, Operator)]; 5] = [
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
    &[("*", Operator::Multiply), ("/", Operator::Divide), ("%", Operator::Remainder)],
    &[("^", Operator::Power)],
];
const LOGIC: usize = 0;
const COMPARISON: usize = 1;
const POWER: usize = 4;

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
            if rest.last().is_some_and(|(last, _)| {
                matches!(precedence, COMPARISON | POWER) || precedence == LOGIC && *last != operator
            }) {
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
            None if !word.is_empty() && sign > 0.0 && self.scanner.accept("(") => self.call(word, depth + 1),
            None => Err(start.error()),
        }
    }

    /// Reads what follows a function's `(`.
    fn call(&mut self, name: &[u8], depth: usize) -> SearchResult<Expression> {
        let mut arguments = Vec::new();
        while !self.scanner.accept(")") {
            if !arguments.is_empty() {
                self.scanner.expect(",")?;
            }
            arguments.push(self.chain(LOGIC, depth)?);
        }
        if name.eq_ignore_ascii_case(b"case") {
            return arguments.try_into().map(Expression::Case).map_err(|_| errors::bad_argument("case", "exactly 3"));
        }
        Ok(Expression::Call(Function::named(name, arguments.len())?, arguments))
    }
}

impl Expression {
    /// Sets the flag of each column that it reads.
    pub fn mark_columns(&self, is_used: &mut [bool]) {
        match self {
            Self::Number(_) | Self::Text(_) | Self::Null => {}
            Self::Column { number, .. } | Self::Exists(number) => is_used[*number] = true,
            Self::Not(inner) => inner.mark_columns(is_used),
            Self::Call(_, arguments) => arguments.iter().for_each(|it| it.mark_columns(is_used)),
            Self::Case(arguments) => arguments.iter().for_each(|it| it.mark_columns(is_used)),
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
            Some(_) => Err(parser.scanner.error()),
        }
    }

    /// Adds the memory of all its intermediate results to the allowance.
    pub fn evaluate<'a>(&'a self, cells: &'a [Cell<'_>], allowance: &mut Allowance) -> SearchResult<Cell<'a>> {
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
                cell => {
                    allowance.spend(cell.heap_bytes() / size_of::<Cell<'_>>())?;
                    allowance.add(cell.heap_bytes())?;
                    cell.clone()
                }
            },
            Self::Exists(number) => truth(cells[*number] != Cell::Missing),
            Self::Not(inner) => truth(!inner.holds(cells, allowance)?),
            Self::Call(function, arguments) => {
                let values: SearchResult<Vec<_>> = arguments.iter().map(|it| it.evaluate(cells, allowance)).collect();
                function.call(&values?, allowance)?
            }
            Self::Case(arguments) => {
                let [condition, then, otherwise] = &**arguments;
                let chosen = if condition.holds(cells, allowance)? { then } else { otherwise };
                chosen.evaluate(cells, allowance)?
            }
            Self::Chain(first, rest) => {
                let mut value = first.evaluate(cells, allowance)?;
                for (operator, operand) in rest {
                    value = match (operator, is_true(&value)) {
                        (Operator::Or, decided @ true) | (Operator::And, decided @ false) => truth(decided),
                        _ => operator.apply(&value, &operand.evaluate(cells, allowance)?)?,
                    };
                }
                value
            }
        })
    }

    /// The most that it costs to evaluate, apart from functions and lists, which pay as they go.
    pub fn steps(&self, cells: &[Cell<'_>]) -> usize {
        match self {
            Self::Number(_) | Self::Null | Self::Exists(_) => 1,
            Self::Text(text) => Cell::Text(text.into()).steps(),
            Self::Column { number, .. } if matches!(cells[*number], Cell::List(_)) => 1,
            Self::Column { number, .. } => cells[*number].steps(),
            Self::Call(_, arguments) => arguments.iter().map(|it| it.steps(cells)).sum(),
            Self::Case(arguments) => arguments.iter().map(|it| it.steps(cells)).sum(),
            Self::Not(inner) => 1 + inner.steps(cells),
            Self::Chain(first, rest) => rest
                .iter()
                .fold(first.steps(cells), |sum, (operator, operand)| sum + operator.steps() + operand.steps(cells)),
        }
    }

    pub fn holds(&self, cells: &[Cell<'_>], allowance: &mut Allowance) -> SearchResult<bool> {
        self.evaluate(cells, allowance).map(|value| is_true(&value))
    }
}

impl Operator {
    /// What it costs in addition to its operands.
    const fn steps(self) -> usize {
        if matches!(self, Self::Remainder | Self::Power) { 16 } else { 0 }
    }

    fn apply(self, left: &Cell<'_>, right: &Cell<'_>) -> SearchResult<Cell<'static>> {
        let arithmetic = |combine: fn(f64, f64) -> f64| Ok(Cell::Number(combine(number(left)?, number(right)?)));
        let ordered = |holds: fn(Ordering) -> bool| Ok(truth(compare(left, right)?.is_some_and(holds)));
        match self {
            Self::Or => Ok(truth(is_true(left) || is_true(right))),
            Self::And => Ok(truth(is_true(left) && is_true(right))),
            Self::Equal | Self::Unequal => {
                let is_equal = compare(left, right) == Ok(Some(Ordering::Equal));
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
            Self::Remainder => arithmetic(|one, other| one % other),
            Self::Power => arithmetic(libm::pow),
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
        Cell::Matches(_) => is_true(value.value()),
        Cell::List(elements) => !elements.is_empty(),
        Cell::Missing | Cell::Null => false,
    }
}

fn number(value: &Cell<'_>) -> SearchResult<f64> {
    value.as_number().ok_or_else(|| "ERR an expression needs a number, but a row has another value".into())
}

fn compare(one: &Cell<'_>, other: &Cell<'_>) -> SearchResult<Option<Ordering>> {
    match (one.value(), other.value()) {
        (Cell::Null, _) | (_, Cell::Null) | (Cell::Text(_), Cell::Text(_)) | (Cell::List(_), Cell::List(_)) => {
            Ok(Some(one.order(other, false)))
        }
        _ => Ok(number(one)?.partial_cmp(&number(other)?)),
    }
}
