//! Name resolution. Each symbol always records its current binding, so a lookup never searches.

use super::emit::{ExpressionKind, JumpList};
use super::{Compiler, SyntaxResult};
use crate::lua::bytecode::{LocalVariable, Opcode, Prototype, VariableHome};

const LOCALS_MAX: usize = 200;
const UPVALUES_MAX: usize = 60;

/// A function that is still being parsed.
#[derive(Default)]
pub struct OpenFunction {
    pub prototype: Prototype,
    /// The line where it starts, or 0 for the chunk.
    pub line: u32,
    pub free_register: u8,
    pub loops: Vec<OpenLoop>,
    /// The locals in scope, indexed by register.
    locals: Vec<Local>,
    /// The previous bindings of its upvalues' names.
    captured: Vec<(u32, Binding)>,
}

pub struct OpenLoop {
    pub first_local: u8,
    pub breaks: JumpList,
}

#[derive(Clone, Copy, Default)]
pub struct SymbolMeaning {
    pub constant: Option<u32>,
    binding: Option<Binding>,
}

/// The nesting level of the innermost function that has a variable, and where that function stores it.
#[derive(Clone, Copy)]
struct Binding {
    level: usize,
    home: VariableHome,
}

struct Local {
    symbol: u32,
    shadowed: Option<Binding>,
    /// Its index in the prototype's `locals`.
    declaration: usize,
    is_captured: bool,
}

impl Compiler<'_> {
    pub fn meaning(&mut self, symbol: u32) -> &mut SymbolMeaning {
        self.meanings.resize(self.lexer.symbols.len(), SymbolMeaning::default());
        &mut self.meanings[symbol as usize]
    }

    pub fn local_count(&self) -> u8 {
        self.function.locals.len() as u8
    }

    /// Adds a name to those that are about to come into scope.
    pub fn declare(&self, names: &mut Vec<u32>, symbol: u32) -> SyntaxResult<()> {
        names.push(symbol);
        if self.function.locals.len() + names.len() > LOCALS_MAX {
            return Err(self.over_limit(self.function.line, LOCALS_MAX, "local variables"));
        }
        Ok(())
    }

    pub fn declare_next(&mut self, names: &mut Vec<u32>) -> SyntaxResult<()> {
        let symbol = self.name()?;
        self.declare(names, symbol)
    }

    pub fn declare_implicit(&mut self, names: &mut Vec<u32>, name: &'static str) -> SyntaxResult<()> {
        let symbol = self.lexer.symbol(name.as_bytes().into());
        self.declare(names, symbol)
    }

    pub fn activate(&mut self, names: &[u32]) {
        for &symbol in names {
            let binding = Binding { level: self.enclosing.len(), home: VariableHome::Register(self.local_count()) };
            let shadowed = self.meaning(symbol).binding.replace(binding);
            let declaration = self.function.prototype.locals.len();
            let variable =
                LocalVariable { name: self.lexer.symbols[symbol as usize].clone(), scope: self.here()..u32::MAX };
            self.function.prototype.locals.push(variable);
            self.function.locals.push(Local { symbol, shadowed, declaration, is_captured: false });
        }
    }

    pub fn is_captured_from(&self, first: u8) -> bool {
        self.function.locals[usize::from(first)..].iter().any(|local| local.is_captured)
    }

    pub fn close_upvalues(&mut self, first: u8) {
        if self.is_captured_from(first) {
            self.emit(Opcode::Close, first, 0, 0);
        }
    }

    pub fn leave_scope(&mut self, first: u8) {
        self.close_upvalues(first);
        let end = self.here();
        for local in self.function.locals.drain(usize::from(first)..).rev() {
            self.function.prototype.locals[local.declaration].scope.end = end;
            self.meanings[local.symbol as usize].binding = local.shadowed;
        }
        self.function.free_register = first;
    }

    /// Resolves a name. A local of an enclosing function becomes an upvalue of every function in between, and of this one.
    pub fn variable(&mut self, symbol: u32) -> SyntaxResult<ExpressionKind> {
        let Some(mut binding) = self.meaning(symbol).binding else {
            return Ok(ExpressionKind::Global(self.string_constant(symbol)));
        };
        while let Some(owner) = self.enclosing.get_mut(binding.level) {
            if let VariableHome::Register(register) = binding.home {
                owner.locals[usize::from(register)].is_captured = true;
            }
            let inner = self.enclosing.get_mut(binding.level + 1).unwrap_or(&mut self.function);
            let (index, line) = (inner.captured.len(), inner.line);
            if index == UPVALUES_MAX {
                return Err(self.over_limit(line, UPVALUES_MAX, "upvalues"));
            }
            inner.captured.push((symbol, binding));
            inner.prototype.upvalues.push((binding.home, self.lexer.symbols[symbol as usize].clone()));
            binding = Binding { level: binding.level + 1, home: VariableHome::Upvalue(index as u8) };
        }
        self.meaning(symbol).binding = Some(binding);
        Ok(match binding.home {
            VariableHome::Register(register) => ExpressionKind::Local(register),
            VariableHome::Upvalue(index) => ExpressionKind::Upvalue(index),
        })
    }

    pub fn open_function(&mut self, line: u32) {
        self.enclosing.push(std::mem::replace(&mut self.function, OpenFunction { line, ..OpenFunction::default() }));
    }

    /// Finishes the current function, and returns the index of its prototype.
    pub fn close_function(&mut self) -> u32 {
        self.emit(Opcode::Return, 0, 0, 0);
        self.leave_scope(0);
        let closed = std::mem::replace(&mut self.function, self.enclosing.pop().unwrap_or_default());
        for (symbol, binding) in closed.captured {
            self.meaning(symbol).binding = Some(binding);
        }
        self.output.prototypes.push(closed.prototype);
        self.output.prototypes.len() as u32 - 1
    }
}
