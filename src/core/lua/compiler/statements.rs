//! Parses statements. No temporary register is in use between two statements.

use super::emit::{ExpressionKind as Kind, JumpList, OpenExpression};
use super::lexer::LuaToken::{self, Char};
use super::scopes::OpenLoop;
use super::{Compiler, SyntaxResult};
use crate::lua::NESTING_MAX;
use crate::lua::bytecode::Opcode;

impl Compiler<'_> {
    pub fn statements(&mut self) -> SyntaxResult<()> {
        self.descend()?;
        let mut was_last = false;
        while !was_last && !self.is_at_end_of_block() {
            was_last = matches!(self.token, LuaToken::Return | LuaToken::Break);
            self.statement()?;
            self.accept(Char(b';'))?;
            self.function.free_register = self.local_count();
        }
        self.depth -= 1;
        Ok(())
    }

    fn is_at_end_of_block(&self) -> bool {
        matches!(self.token, LuaToken::Else | LuaToken::Elseif | LuaToken::End | LuaToken::Until | LuaToken::Eof)
    }

    fn statement(&mut self) -> SyntaxResult<()> {
        let line = self.lexer.line;
        let rest: fn(&mut Self, u32) -> SyntaxResult<()> = match self.token {
            LuaToken::If => Self::if_statement,
            LuaToken::Do => {
                |this, line| this.block().and_then(|()| this.expect_closing(LuaToken::End, LuaToken::Do, line))
            }
            LuaToken::While => |this, line| this.in_loop(Self::while_loop, line),
            LuaToken::Repeat => |this, line| this.in_loop(Self::repeat_loop, line),
            LuaToken::For => |this, line| this.in_loop(Self::for_loop, line),
            LuaToken::Function => Self::function_statement,
            LuaToken::Local => |this, _| this.local_statement(),
            LuaToken::Return => |this, _| this.return_statement(),
            LuaToken::Break => |this, _| this.leave_loop(),
            _ => return self.call_or_assignment(),
        };
        self.advance()?;
        rest(self, line)
    }

    fn block(&mut self) -> SyntaxResult<()> {
        let first = self.local_count();
        self.statements()?;
        self.leave_scope(first);
        Ok(())
    }

    /// Parses a condition, and returns the jumps that are taken if it is false.
    fn condition(&mut self) -> SyntaxResult<JumpList> {
        let value = self.expression()?;
        self.jump_if(value, false)
    }

    fn if_statement(&mut self, line: u32) -> SyntaxResult<()> {
        let mut to_end = JumpList::default();
        loop {
            let otherwise = self.condition()?;
            self.expect(LuaToken::Then)?;
            self.block()?;
            if matches!(self.token, LuaToken::Else | LuaToken::Elseif) {
                let jump = self.jump();
                to_end = self.chain(to_end, jump);
            }
            self.patch_here(otherwise);
            if !self.accept(LuaToken::Elseif)? {
                break;
            }
        }
        if self.accept(LuaToken::Else)? {
            self.block()?;
        }
        self.patch_here(to_end);
        self.expect_closing(LuaToken::End, LuaToken::If, line)
    }

    fn in_loop(&mut self, read: fn(&mut Self, u32) -> SyntaxResult<()>, line: u32) -> SyntaxResult<()> {
        let first_local = self.local_count();
        self.function.loops.push(OpenLoop { first_local, breaks: JumpList::default() });
        read(self, line)?;
        self.leave_scope(first_local);
        if let Some(ended) = self.function.loops.pop() {
            self.patch_here(ended.breaks);
        }
        Ok(())
    }

    fn leave_loop(&mut self) -> SyntaxResult<()> {
        let Some(mut innermost) = self.function.loops.pop() else { return self.fail("no loop to break") };
        self.close_upvalues(innermost.first_local);
        let jump = self.jump();
        innermost.breaks = self.chain(innermost.breaks, jump);
        self.function.loops.push(innermost);
        Ok(())
    }

    fn while_loop(&mut self, line: u32) -> SyntaxResult<()> {
        let start = self.here();
        let exits = self.condition()?;
        self.expect(LuaToken::Do)?;
        self.block()?;
        self.emit_wide(Opcode::Jump, 0, start);
        self.patch_here(exits);
        self.expect_closing(LuaToken::End, LuaToken::While, line)
    }

    fn repeat_loop(&mut self, line: u32) -> SyntaxResult<()> {
        let (start, first) = (self.here(), self.local_count());
        self.statements()?;
        self.expect_closing(LuaToken::Until, LuaToken::Repeat, line)?;
        let mut again = self.condition()?;
        // The condition can see the body's locals, so both of its exits must close them.
        if self.is_captured_from(first) {
            self.leave_loop()?;
            self.patch_here(again);
            self.leave_scope(first);
            again = self.jump();
        }
        self.patch(again, start);
        Ok(())
    }

    fn for_loop(&mut self, line: u32) -> SyntaxResult<()> {
        let (base, first_name) = (self.local_count(), self.name()?);
        let (hidden, entry, turn) = match self.token {
            Char(b'=') => (["(for index)", "(for limit)", "(for step)"], Opcode::ForPrepare, Opcode::ForLoop),
            Char(b',') | LuaToken::In => {
                (["(for generator)", "(for state)", "(for control)"], Opcode::Jump, Opcode::ForIn)
            }
            _ => return self.fail("'=' or 'in' expected"),
        };
        let mut names = Vec::new();
        hidden.into_iter().try_for_each(|name| self.declare_implicit(&mut names, name))?;
        self.declare(&mut names, first_name)?;
        let turn_line = if turn == Opcode::ForIn { self.iterator(&mut names) } else { self.range().map(|()| line) }?;
        let (hidden, visible) = names.split_at(3);
        self.activate(hidden);
        self.function.free_register = base + 3;
        self.expect(LuaToken::Do)?;
        let entry = self.emit(entry, base, 0, 0);
        self.activate(visible);
        self.reserve(visible.len())?;
        self.statements()?;
        self.leave_scope(base + 3);
        self.patch_here(JumpList::of(entry));
        let turn = self.emit_wide(turn, base, entry + 1);
        self.at(turn).c = visible.len() as u16;
        self.set_line(turn_line);
        self.expect_closing(LuaToken::End, LuaToken::For, line)
    }

    fn range(&mut self) -> SyntaxResult<()> {
        for sign in *b"=," {
            self.expect(Char(sign))?;
            let bound = self.expression()?;
            self.push(bound)?;
        }
        let step = if self.accept(Char(b','))? { self.expression()? } else { Kind::Number(1.0).into() };
        self.push(step).map(|_| ())
    }

    /// Parses the rest of a `for ... in` header. Returns the line of its expressions.
    fn iterator(&mut self, names: &mut Vec<u32>) -> SyntaxResult<u32> {
        while self.accept(Char(b','))? {
            self.declare_next(names)?;
        }
        self.expect(LuaToken::In)?;
        let line = self.lexer.line;
        let (last, count) = self.expressions()?;
        self.adjust(last, count, 3)?;
        // The iterator call needs copies of the three control values.
        self.reserve(3).map(|_| line)
    }

    /// Leaves `wanted` values of `count` expressions in registers.
    fn adjust(&mut self, last: OpenExpression, count: usize, wanted: usize) -> SyntaxResult<()> {
        let missing = wanted.saturating_sub(count);
        if last.is_multiple() {
            self.set_count(last, (wanted + 1).saturating_sub(count) as u16)?;
            self.reserve(missing)?;
        } else {
            self.push(last)?;
            self.push_nils(missing)?;
        }
        self.function.free_register -= count.saturating_sub(wanted) as u8;
        Ok(())
    }

    fn push_nils(&mut self, count: usize) -> SyntaxResult<()> {
        if count > 0 {
            let first = self.reserve(count)?;
            self.emit(Opcode::LoadNil, first, count as u16, 0);
        }
        Ok(())
    }

    fn function_statement(&mut self, line: u32) -> SyntaxResult<()> {
        let name = self.name()?;
        let (mut variable, mut is_method) = (self.variable(name)?, false);
        while !is_method && matches!(self.token, Char(b'.' | b':')) {
            is_method = self.token == Char(b':');
            variable = self.index(variable.into())?.kind;
        }
        let function = self.function_body(is_method, line)?;
        self.store(variable, function)?;
        self.set_line(line);
        Ok(())
    }

    fn local_statement(&mut self) -> SyntaxResult<()> {
        let (is_function, mut names) = (self.accept(LuaToken::Function)?, Vec::new());
        self.declare_next(&mut names)?;
        if is_function {
            let register = self.reserve(1)?;
            self.activate(&names);
            let function = self.function_body(false, self.lexer.line)?;
            return self.store(Kind::Local(register), function);
        }
        while self.accept(Char(b','))? {
            self.declare_next(&mut names)?;
        }
        if self.accept(Char(b'='))? {
            let (last, count) = self.expressions()?;
            self.adjust(last, count, names.len())?;
        } else {
            self.push_nils(names.len())?;
        }
        self.activate(&names);
        Ok(())
    }

    fn return_statement(&mut self) -> SyntaxResult<()> {
        let (first, count) = if self.is_at_end_of_block() || self.token == Char(b';') {
            (0, 0)
        } else {
            let (last, count) = self.expressions()?;
            if let (Kind::Call(pc), 1) = (last.kind, count) {
                self.at(pc).op = Opcode::TailCall;
            }
            if count == 1 && !last.is_multiple() {
                (self.register(last)?, 1)
            } else {
                (self.local_count(), self.push_last(last, count)?)
            }
        };
        self.emit(Opcode::Return, first, count, 0);
        Ok(())
    }

    fn call_or_assignment(&mut self) -> SyntaxResult<()> {
        let first = self.suffixed()?;
        if let Kind::Call(_) = first.kind {
            return self.set_count(first, 0);
        }
        let (mut earlier, mut target) = (Vec::new(), first.kind);
        loop {
            if !matches!(target, Kind::Local(_) | Kind::Upvalue(_) | Kind::Global(_) | Kind::Indexed { .. }) {
                return self.fail("syntax error");
            }
            if !self.accept(Char(b','))? {
                return self.assign(&earlier, target);
            }
            earlier.push(target);
            target = self.suffixed()?.kind;
            if let Kind::Local(register) = target {
                self.keep_old_value(register, &mut earlier)?;
            }
            if earlier.len() > NESTING_MAX - self.depth {
                return Err(self.over_limit(self.function.line, NESTING_MAX - self.depth, "variables in assignment"));
            }
        }
    }

    fn assign(&mut self, earlier: &[Kind], last_target: Kind) -> SyntaxResult<()> {
        self.expect(Char(b'='))?;
        let (mut last, count) = self.expressions()?;
        let topmost = |this: &Self| Kind::Register(this.function.free_register - 1).into();
        if count != earlier.len() + 1 {
            self.adjust(last, count, earlier.len() + 1)?;
            last = topmost(self);
        }
        self.store(last_target, last)?;
        earlier.iter().rev().try_for_each(|target| self.store(*target, topmost(self)))
    }

    /// In `t[i], i = ...` the local is assigned first. So earlier targets that use it get a copy of its old value.
    fn keep_old_value(&mut self, local: u8, targets: &mut [Kind]) -> SyntaxResult<()> {
        let (copy, mut is_needed) = (self.function.free_register, false);
        for target in targets {
            let Kind::Indexed { table, key } = target else { continue };
            if *table == local {
                (*table, is_needed) = (copy, true);
            }
            if *key == u16::from(local) {
                (*key, is_needed) = (copy.into(), true);
            }
        }
        if is_needed {
            self.push(Kind::Local(local).into())?;
        }
        Ok(())
    }
}
