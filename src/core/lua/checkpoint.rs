//! The state from which every run starts: a prefix of each arena.
//!
//! The tables of the setup are read-only. What a later checkpoint adds can be changed: an object is saved before its first change, and
//! restored when the run ends. So the cost of a run does not depend on how much the checkpoint holds.

use std::collections::BTreeMap;

use super::state::cut_back;
use super::table::TableContents;
use super::{Lua, LuaResult, LuaTable, LuaValue};
use crate::planted::{self, Bug};

#[derive(Default)]
pub struct Checkpoint {
    strings: usize,
    /// Runs cannot change this many tables.
    read_only_tables: u32,
    pub tables: u32,
    pub functions: usize,
    captures: usize,
    pub upvalues: u32,
    chunks: usize,
    /// Counts against the memory limit of each run.
    pub memory_bytes: usize,
    globals: TableContents,
    saved_tables: BTreeMap<u32, TableContents>,
    pub saved_upvalues: BTreeMap<u32, LuaValue>,
}

impl Lua {
    /// Ends the setup, during which no code may be loaded. Everything created so far becomes permanent, and its tables become read-only.
    pub fn seal(&mut self) {
        assert!(self.chunks.is_empty(), "the setup only creates tables and native functions");
        self.checkpoint = Checkpoint { read_only_tables: self.tables.len() as u32, memory_bytes: 0, ..self.extent() };
    }

    /// Ends a run, and makes its strings, tables, closures and globals the start of every later run. The run must not have used coroutines,
    /// `setfenv` or `cjson.new`.
    pub fn checkpoint(&mut self) {
        assert!(self.threads.is_empty() && self.thread.callers.is_empty(), "no call outlives a run");
        self.checkpoint = self.extent();
        self.library.checkpoint();
        self.end();
    }

    fn extent(&self) -> Checkpoint {
        Checkpoint {
            strings: self.strings.len(),
            read_only_tables: self.checkpoint.read_only_tables,
            tables: self.tables.len() as u32,
            functions: self.functions.len(),
            captures: self.captures.len(),
            upvalues: self.upvalues.len() as u32,
            chunks: self.chunks.len(),
            memory_bytes: self.meter.memory_bytes(),
            globals: self.contents(self.globals()).clone(),
            saved_tables: BTreeMap::new(),
            saved_upvalues: BTreeMap::new(),
        }
    }

    pub(super) fn return_to_checkpoint(&mut self) {
        let checkpoint = &mut self.checkpoint;
        assert!(checkpoint.tables > 0, "`seal` comes before the first run");
        self.strings.truncate(checkpoint.strings);
        self.tables.truncate(checkpoint.tables as usize);
        self.functions.truncate(checkpoint.functions);
        self.captures.truncate(checkpoint.captures);
        self.upvalues.truncate(checkpoint.upvalues as usize);
        cut_back(&mut self.chunks, checkpoint.chunks);
        self.tables[0].restore(&checkpoint.globals);
        if planted::is(Bug::LibraryStateKept) {
            checkpoint.saved_tables.clear();
        }
        while let Some((id, contents)) = checkpoint.saved_tables.pop_first() {
            self.tables[id as usize] = contents;
        }
        while let Some((id, value)) = checkpoint.saved_upvalues.pop_first() {
            self.upvalues[id as usize] = super::machine::Upvalue::Closed(value);
        }
    }

    /// Call before changing a table that the run may not have created.
    #[inline]
    pub(super) fn check_writable(&mut self, table: LuaTable) -> LuaResult<()> {
        if table.0 < self.checkpoint.tables { self.save_table(table) } else { Ok(()) }
    }

    #[cold]
    fn save_table(&mut self, table: LuaTable) -> LuaResult<()> {
        if table.0 < self.checkpoint.read_only_tables {
            return Err(self.fault("Attempt to modify a readonly table"));
        }
        if !self.checkpoint.saved_tables.contains_key(&table.0) {
            let contents = &self.tables[table.0 as usize];
            self.meter.allocate(contents.size_bytes())?;
            self.checkpoint.saved_tables.insert(table.0, contents.clone());
        }
        Ok(())
    }
}
