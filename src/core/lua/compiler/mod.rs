//! Compiles source to bytecode, in one pass and in linear time.
//!
//! There is no syntax tree: a long chain of operators would produce a deep one, and recursing over it could overflow the stack.
//! Registers are allocated as in C Lua, so the same programs are rejected as too complex, and errors name the same lines and variables.

mod emit;
mod expressions;
mod lexer;
mod scopes;
mod statements;

pub use self::lexer::string_constants;

use std::collections::HashMap;
use std::sync::Arc;

use super::NESTING_MAX;
use super::bytecode::{Bytecode, Varargs};
use lexer::{LuaLexer, LuaToken};
use scopes::{OpenFunction, SymbolMeaning};

/// Compilation cannot be interrupted, so this limit bounds its duration.
pub const SOURCE_BYTES_MAX: usize = 2 << 20;

/// The message that C Lua would give, with the chunk name and line. It quotes the source, which need not be UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", String::from_utf8_lossy(.0))]
pub struct SyntaxError(pub Vec<u8>);

type SyntaxResult<T> = Result<T, SyntaxError>;

/// Compiles a chunk. `name` follows Lua's convention: `@user_script` appears as `user_script` in errors.
pub fn compile(source: &[u8], name: &str) -> Result<Arc<Bytecode>, SyntaxError> {
    compile_nested(source, name.as_bytes(), 0)
}

/// Like `compile`, for a caller that has already used `depth` levels of the native stack.
pub(super) fn compile_nested(source: &[u8], name: &[u8], depth: usize) -> SyntaxResult<Arc<Bytecode>> {
    let mut compiler = Compiler {
        lexer: LuaLexer::new(source, name),
        token: LuaToken::Eof,
        ahead: None,
        last_line: 1,
        depth,
        function: OpenFunction::default(),
        enclosing: Vec::new(),
        meanings: Vec::new(),
        numbers: HashMap::new(),
        output: Bytecode { name: name.to_vec(), constants: emit::FIXED_CONSTANTS.to_vec(), ..Bytecode::default() },
    };
    if source.len() > SOURCE_BYTES_MAX {
        return Err(compiler.lexer.error(&format!("chunk has more than {SOURCE_BYTES_MAX} bytes")));
    }
    compiler.function.prototype.varargs = Varargs::Dots;
    compiler.advance()?;
    compiler.statements()?;
    compiler.expect(LuaToken::Eof)?;
    compiler.close_function();
    Ok(Arc::new(Bytecode { names: compiler.lexer.spellings, ..compiler.output }))
}

struct Compiler<'a> {
    lexer: LuaLexer<'a>,
    token: LuaToken,
    ahead: Option<LuaToken>,
    /// The line of the token before `token`. New instructions are attributed to it.
    last_line: u32,
    depth: usize,
    function: OpenFunction,
    /// Outermost first.
    enclosing: Vec<OpenFunction>,
    /// Indexed by symbol.
    meanings: Vec<SymbolMeaning>,
    /// The indexes of numeric constants, keyed by their bits.
    numbers: HashMap<u64, u32>,
    output: Bytecode,
}

impl Compiler<'_> {
    fn advance(&mut self) -> SyntaxResult<()> {
        self.last_line = self.lexer.line;
        self.token = self.ahead.take().map_or_else(|| self.lexer.token(), Ok)?;
        Ok(())
    }

    fn look_ahead(&mut self) -> SyntaxResult<LuaToken> {
        Ok(*self.ahead.insert(self.lexer.token()?))
    }

    fn accept(&mut self, token: LuaToken) -> SyntaxResult<bool> {
        if self.token == token { self.advance().map(|()| true) } else { Ok(false) }
    }

    fn expect(&mut self, token: LuaToken) -> SyntaxResult<()> {
        if self.accept(token)? { Ok(()) } else { self.fail(&format!("{} expected", quoted(token))) }
    }

    fn expect_closing(&mut self, closing: LuaToken, opening: LuaToken, line: u32) -> SyntaxResult<()> {
        if self.token == closing || line == self.lexer.line {
            return self.expect(closing);
        }
        self.fail(&format!("{} expected (to close {} at line {line})", quoted(closing), quoted(opening)))
    }

    fn name(&mut self) -> SyntaxResult<u32> {
        let LuaToken::Name(symbol) = self.token else { return self.fail("'<name>' expected") };
        self.advance().map(|()| symbol)
    }

    fn fail<T>(&self, message: &str) -> SyntaxResult<T> {
        Err(self.lexer.error_near(message, self.token))
    }

    /// The error for a function, starting at `line`, that has too many of `what`.
    fn over_limit(&self, line: u32, limit: usize, what: &str) -> SyntaxError {
        let function = if line == 0 { "main function".to_owned() } else { format!("function at line {line}") };
        self.lexer.error(&format!("{function} has more than {limit} {what}"))
    }

    /// Enforces the nesting limit. Every recursion of the parser passes through here.
    fn descend(&mut self) -> SyntaxResult<()> {
        self.depth += 1;
        if self.depth > NESTING_MAX { Err(self.lexer.error("chunk has too many syntax levels")) } else { Ok(()) }
    }
}

fn quoted(token: LuaToken) -> String {
    format!("'{}'", String::from_utf8_lossy(&token.spelling().unwrap_or_default()))
}
