//! Parses expressions: operators by precedence, calls, table constructors and functions.

use super::emit::{ExpressionKind as Kind, OpenExpression};
use super::lexer::LuaToken::{self, Char};
use super::{Compiler, SyntaxResult};
use crate::lua::bytecode::{ALL, Opcode, Varargs};

const UNARY_PRECEDENCE: u8 = 8;
/// The maximum number of constructor items that are held in registers at once.
const ITEMS_PER_BATCH: u32 = 50;

#[derive(Clone, Copy)]
enum Binary {
    Arithmetic(Opcode),
    Comparison {
        op: Opcode,
        holds: bool,
        swapped: bool,
    },
    Concat,
    /// `and` or `or`, with the truth value that short-circuits it.
    Logical(bool),
}

/// The operator, and its left and right binding power.
fn binary(token: LuaToken) -> Option<(Binary, u8, u8)> {
    let comparison = |op, holds, swapped| (Binary::Comparison { op, holds, swapped }, 3, 3);
    Some(match token {
        Char(b'^') => (Binary::Arithmetic(Opcode::Power), 10, 9),
        Char(b'*') => (Binary::Arithmetic(Opcode::Multiply), 7, 7),
        Char(b'/') => (Binary::Arithmetic(Opcode::Divide), 7, 7),
        Char(b'%') => (Binary::Arithmetic(Opcode::Modulo), 7, 7),
        Char(b'+') => (Binary::Arithmetic(Opcode::Add), 6, 6),
        Char(b'-') => (Binary::Arithmetic(Opcode::Subtract), 6, 6),
        LuaToken::Concat => (Binary::Concat, 5, 4),
        LuaToken::Equal => comparison(Opcode::Equal, true, false),
        LuaToken::NotEqual => comparison(Opcode::Equal, false, false),
        Char(b'<') => comparison(Opcode::Less, true, false),
        Char(b'>') => comparison(Opcode::Less, true, true),
        LuaToken::LessEqual => comparison(Opcode::LessEqual, true, false),
        LuaToken::GreaterEqual => comparison(Opcode::LessEqual, true, true),
        LuaToken::And => (Binary::Logical(false), 2, 2),
        LuaToken::Or => (Binary::Logical(true), 1, 1),
        _ => return None,
    })
}

impl Compiler<'_> {
    pub fn expression(&mut self) -> SyntaxResult<OpenExpression> {
        self.expression_above(0)
    }

    /// Parses an expression list, and pushes all but the last. Returns the last expression and the count.
    pub fn expressions(&mut self) -> SyntaxResult<(OpenExpression, usize)> {
        let mut count = 1;
        loop {
            let value = self.expression()?;
            if !self.accept(Char(b','))? {
                return Ok((value, count));
            }
            self.push(value)?;
            count += 1;
        }
    }

    /// Pushes all values of the last of `count` expressions. Returns the count operand for an instruction.
    pub fn push_last(&mut self, last: OpenExpression, count: usize) -> SyntaxResult<u16> {
        if last.is_multiple() { self.set_count(last, ALL).map(|()| ALL) } else { self.push(last).map(|_| count as u16) }
    }

    fn expression_above(&mut self, precedence: u8) -> SyntaxResult<OpenExpression> {
        self.descend()?;
        let mut value = match self.token {
            LuaToken::Not | Char(b'-' | b'#') => self.unary(),
            Char(b'{') => self.constructor(),
            LuaToken::Function => self.advance().and_then(|()| self.function_body(false, self.lexer.line)),
            LuaToken::Name(_) | Char(b'(') => self.suffixed(),
            _ => self.literal(),
        }?;
        while let Some((operator, _, right)) = binary(self.token).filter(|(_, left, _)| *left > precedence) {
            self.advance()?;
            value = self.binary(operator, value, right)?;
        }
        self.depth -= 1;
        Ok(value)
    }

    fn literal(&mut self) -> SyntaxResult<OpenExpression> {
        let kind = match self.token {
            LuaToken::Nil => Kind::Nil,
            LuaToken::True => Kind::Boolean(true),
            LuaToken::False => Kind::Boolean(false),
            LuaToken::Number(number) => Kind::Number(number),
            LuaToken::String(symbol) => Kind::String(symbol),
            LuaToken::Dots if self.function.prototype.varargs == Varargs::None => {
                return self.fail("cannot use '...' outside a vararg function");
            }
            LuaToken::Dots => {
                self.function.prototype.varargs = Varargs::Dots;
                Kind::Vararg(self.emit(Opcode::Vararg, 0, 0, 1))
            }
            _ => return self.fail("unexpected symbol"),
        };
        self.advance().map(|()| kind.into())
    }

    fn unary(&mut self) -> SyntaxResult<OpenExpression> {
        let operator = self.token;
        self.advance()?;
        let value = self.expression_above(UNARY_PRECEDENCE)?;
        let op = match (operator, value.kind) {
            (LuaToken::Not, _) => return self.not(value),
            (Char(b'-'), Kind::Number(number)) if !value.has_exits() => return Ok(Kind::Number(-number).into()),
            (Char(b'-'), _) => Opcode::Negate,
            _ => Opcode::Length,
        };
        let register = self.register(value)?.into();
        self.release(register);
        Ok(Kind::Unplaced(self.emit(op, 0, register, register)).into())
    }

    /// Parses the right operand, and emits the operation.
    fn binary(&mut self, operator: Binary, left: OpenExpression, precedence: u8) -> SyntaxResult<OpenExpression> {
        match operator {
            Binary::Arithmetic(op) => {
                let (b, c) = self.operands(left, precedence)?;
                Ok(Kind::Unplaced(self.emit(op, 0, b, c)).into())
            }
            Binary::Comparison { op, holds, swapped } => {
                let (left, right) = self.operands(left, precedence)?;
                let (b, c) = if swapped { (right, left) } else { (left, right) };
                Ok(Kind::Comparison(self.emit_flagged(op, 0, b, c, holds)).into())
            }
            Binary::Concat => self.concat(left, precedence),
            Binary::Logical(truth) => {
                let early = self.jump_if(left, truth)?;
                let right = self.expression_above(precedence)?;
                let mut value = self.evaluate(right);
                value.exits[usize::from(truth)] = self.chain(early, value.exits[usize::from(truth)]);
                Ok(value)
            }
        }
    }

    fn operands(&mut self, left: OpenExpression, precedence: u8) -> SyntaxResult<(u16, u16)> {
        let left = self.operand(left)?;
        let right = self.expression_above(precedence)?;
        let right = self.operand(right)?;
        self.release(right);
        self.release(left);
        Ok((left, right))
    }

    /// A chain of `..` becomes one instruction.
    fn concat(&mut self, left: OpenExpression, precedence: u8) -> SyntaxResult<OpenExpression> {
        let first = self.push(left)?;
        let right = self.expression_above(precedence)?;
        let pc = match right.kind {
            Kind::Unplaced(pc) if !right.has_exits() && self.at(pc).op == Opcode::Concat => pc,
            _ => {
                let last = self.push(right)?;
                self.emit(Opcode::Concat, 0, 0, last.into())
            }
        };
        self.at(pc).b = first.into();
        self.function.free_register = first;
        Ok(Kind::Unplaced(pc).into())
    }

    /// Parses a name or parenthesized expression, and the field accesses and calls that follow it.
    pub fn suffixed(&mut self) -> SyntaxResult<OpenExpression> {
        let mut value = self.prefix()?;
        loop {
            value = match self.token {
                Char(b'.' | b'[') => self.index(value),
                Char(b':') => self.method(value).and_then(|function| self.call(function, 1)),
                Char(b'(' | b'{') | LuaToken::String(_) => self.push(value).and_then(|function| self.call(function, 0)),
                _ => return Ok(value),
            }?;
        }
    }

    fn prefix(&mut self) -> SyntaxResult<OpenExpression> {
        let line = self.lexer.line;
        if let LuaToken::Name(symbol) = self.token {
            self.advance()?;
            return self.variable(symbol).map(Into::into);
        }
        if !self.accept(Char(b'('))? {
            return self.fail("unexpected symbol");
        }
        let value = self.expression()?;
        self.expect_closing(Char(b')'), Char(b'('), line)?;
        Ok(self.evaluate(value))
    }

    /// Parses a field access. The current token is `.`, `:` or `[`.
    pub fn index(&mut self, table: OpenExpression) -> SyntaxResult<OpenExpression> {
        let table = self.register(table)?;
        let key = if self.token == Char(b'[') {
            self.bracketed_key()
        } else {
            self.advance().and_then(|()| self.named_key())
        }?;
        Ok(Kind::Indexed { table, key }.into())
    }

    fn named_key(&mut self) -> SyntaxResult<u16> {
        let symbol = self.name()?;
        self.operand(Kind::String(symbol).into())
    }

    fn bracketed_key(&mut self) -> SyntaxResult<u16> {
        self.advance()?;
        let key = self.expression()?;
        let key = self.operand(key)?;
        self.expect(Char(b']')).map(|()| key)
    }

    /// Pushes the method and its object.
    fn method(&mut self, object: OpenExpression) -> SyntaxResult<u8> {
        self.advance()?;
        let name = self.name()?;
        let object = self.register(object)?.into();
        self.release(object);
        let function = self.reserve(2)?;
        let key = self.operand(Kind::String(name).into())?;
        self.emit(Opcode::GetMethod, function, object, key);
        self.release(key);
        Ok(function)
    }

    fn call(&mut self, function: u8, pushed: usize) -> SyntaxResult<OpenExpression> {
        let line = self.lexer.line;
        let arguments = match self.token {
            Char(b'(') => self.parenthesized_arguments(),
            Char(b'{') => self.constructor().map(|table| Some((table, 1))),
            LuaToken::String(_) => self.literal().map(|string| Some((string, 1))),
            _ => self.fail("function arguments expected"),
        }?;
        let count = arguments.map_or(Ok(pushed as u16), |(last, count)| self.push_last(last, pushed + count))?;
        let pc = self.emit(Opcode::Call, function, count, 1);
        self.set_line(line);
        self.function.free_register = function + 1;
        Ok(Kind::Call(pc).into())
    }

    fn parenthesized_arguments(&mut self) -> SyntaxResult<Option<(OpenExpression, usize)>> {
        let line = self.lexer.line;
        if line != self.last_line {
            return self.fail("ambiguous syntax (function call x new statement)");
        }
        self.advance()?;
        let arguments = if self.token == Char(b')') { None } else { Some(self.expressions()?) };
        self.expect_closing(Char(b')'), Char(b'('), line).map(|()| arguments)
    }

    fn constructor(&mut self) -> SyntaxResult<OpenExpression> {
        let (line, table) = (self.lexer.line, self.reserve(1)?);
        let pc = self.emit(Opcode::NewTable, table, 0, 0);
        let (mut items, mut stored, mut fields, mut last) = (0, 0, 0u32, None);
        self.advance()?;
        while self.token != Char(b'}') {
            if let Some(item) = last.take() {
                self.push(item)?;
                if items - stored == ITEMS_PER_BATCH {
                    self.store_items(table, stored, ITEMS_PER_BATCH as u16);
                    stored = items;
                }
            }
            if self.constructor_field(table)? {
                fields += 1;
            } else {
                last = Some(self.expression()?);
                items += 1;
            }
            if !matches!(self.token, Char(b',' | b';')) {
                break;
            }
            self.advance()?;
        }
        self.expect_closing(Char(b'}'), Char(b'{'), line)?;
        let waiting = (items - stored) as u16;
        let count = last.map_or(Ok(waiting), |last| self.push_last(last, waiting.into()))?;
        if count > 0 {
            self.store_items(table, stored, count);
        }
        self.at(pc).wide = rounded_size(items - u32::from(count == ALL));
        self.at(pc).b = if fields == 0 { 0 } else { fields.next_power_of_two().ilog2() as u16 + 1 };
        Ok(Kind::Register(table).into())
    }

    /// Parses `name = value` or `[key] = value`, if one comes next.
    fn constructor_field(&mut self, table: u8) -> SyntaxResult<bool> {
        let key = if self.token == Char(b'[') {
            self.bracketed_key()?
        } else if matches!(self.token, LuaToken::Name(_)) && self.look_ahead()? == Char(b'=') {
            self.named_key()?
        } else {
            return Ok(false);
        };
        self.expect(Char(b'='))?;
        let value = self.expression()?;
        self.store(Kind::Indexed { table, key }, value)?;
        self.release(key);
        Ok(true)
    }

    fn store_items(&mut self, table: u8, stored: u32, count: u16) {
        let pc = self.emit_wide(Opcode::SetItems, table, stored);
        self.at(pc).b = count;
        self.function.free_register = table + 1;
    }

    pub fn function_body(&mut self, is_method: bool, line: u32) -> SyntaxResult<OpenExpression> {
        self.open_function(line);
        self.parameters(is_method)?;
        self.statements()?;
        self.expect_closing(LuaToken::End, LuaToken::Function, line)?;
        let prototype = self.close_function();
        Ok(Kind::Unplaced(self.emit_wide(Opcode::Closure, 0, prototype)).into())
    }

    fn parameters(&mut self, is_method: bool) -> SyntaxResult<()> {
        self.expect(Char(b'('))?;
        let mut names = Vec::new();
        if is_method {
            self.declare_implicit(&mut names, "self")?;
        }
        let mut has_more = self.token != Char(b')');
        while has_more && matches!(self.token, LuaToken::Name(_)) {
            self.declare_next(&mut names)?;
            has_more = self.accept(Char(b','))?;
        }
        self.function.prototype.parameters = names.len() as u8;
        if has_more {
            if !self.accept(LuaToken::Dots)? {
                return self.fail("<name> or '...' expected");
            }
            self.function.prototype.varargs = Varargs::Table;
            self.declare_implicit(&mut names, "arg")?;
        }
        self.activate(&names);
        self.reserve(names.len())?;
        self.expect(Char(b')'))
    }
}

/// C Lua rounds a constructor's array size up to four significant bits. That is observable through `#` if the array has holes.
fn rounded_size(items: u32) -> u32 {
    items.next_multiple_of(1 << items.max(1).ilog2().saturating_sub(3))
}
