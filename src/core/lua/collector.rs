//! The garbage collector: mark and sweep, without moving anything (docs/internals/lua.md).
//!
//! Invariants:
//! - No ID or offset is changed or reused, because IDs decide `tostring` and the order of keys, and offsets decide prices. So a
//!   collection changes nothing that a script can see, except where it runs out of memory.
//! - It runs only between two instructions. Native code that calls back into Lua must [pin](Lua::pinning) the values that it uses
//!   afterward, unless they are on the stack.
//! - When it runs and what it frees are the same on all replicas, so changing either requires a new feature level.

use super::arena::Marks;
use super::machine::{Callable, Coroutine, NativeState, Upvalue};
use super::meter::size;
use super::table::TableContents;
use super::{Lua, LuaFunction, LuaTable, LuaThread, LuaValue};
use crate::planted::{self, Bug};

/// How much of a run is never freed, and how the rest is divided.
#[derive(Clone, Copy)]
struct Paging {
    head_objects: usize,
    head_bytes: usize,
    page_bytes: usize,
}

const PAGING: Paging = Paging { head_objects: 2048, head_bytes: 256 << 10, page_bytes: 16 << 10 };

/// The objects that have been found to be reachable.
struct Reachable {
    pages: Marks,
    tables: Marks,
    functions: Marks,
    captures: Marks,
    upvalues: Marks,
    chunks: Marks,
    threads: Marks,
    searches: Marks,
    /// Marked objects whose references have not been followed. A list, because chains of objects can have any length.
    pending: Vec<LuaValue>,
}

impl Lua {
    /// Frees garbage in the run that has just begun. The host must not keep a value across a call of [`Self::run`].
    pub fn enable_collector(&mut self) {
        self.use_pages(PAGING);
        self.meter.schedule_collection();
    }

    /// Collects at every chance, and frees each string on its own.
    #[cfg(test)]
    pub(super) fn stress_collector(&mut self) {
        self.use_pages(Paging { head_objects: 0, head_bytes: 0, page_bytes: 0 });
        self.meter.collect_always();
    }

    fn use_pages(&mut self, Paging { head_objects, head_bytes, page_bytes }: Paging) {
        self.strings.page_after(head_bytes, page_bytes);
        self.tables.page_after(head_objects);
        self.functions.page_after(head_objects);
        self.captures.page_after(head_objects);
        self.upvalues.page_after(head_objects);
        self.threads.page_after(head_objects);
        self.library.searches.page_after(head_objects);
    }

    /// Keeps values alive while `run` may call into Lua.
    #[inline]
    pub(super) fn pinning<R>(&mut self, values: &[LuaValue], run: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.pinned.len();
        self.pinned.extend_from_slice(values);
        let result = run(self);
        self.pinned.truncate(before);
        result
    }

    /// Costs no steps, because the allocations since the last collection have paid for it.
    #[cold]
    #[inline(never)]
    pub(super) fn collect_garbage(&mut self) {
        let live = Reachable::find(self);
        let mut freed_bytes = self.strings.sweep(&live.pages);
        freed_bytes += self.tables.sweep(&live.tables, size::TABLE, TableContents::clear);
        freed_bytes += self.threads.sweep(&live.threads, size::THREAD, Coroutine::clear);
        freed_bytes += self.functions.sweep(&live.functions, size::FUNCTION, |_| 0);
        freed_bytes += self.captures.sweep(&live.captures, size::CAPTURE, |_| 0);
        freed_bytes += self.upvalues.sweep(&live.upvalues, size::UPVALUE, |_| 0);
        freed_bytes += self.library.searches.sweep(&live.searches, size::SEARCH, |_| 0);
        for (id, chunk) in self.chunks.iter_mut().enumerate() {
            freed_bytes += chunk.take_if(|_| !live.chunks.has(id)).map_or(0, |chunk| chunk.paid_bytes);
        }
        self.meter.note_collected(freed_bytes);
    }
}

impl Reachable {
    fn find(lua: &Lua) -> Self {
        let mut live = Self {
            pages: Marks::new(lua.strings.page_count()),
            tables: Marks::new(lua.tables.len()),
            functions: Marks::new(lua.functions.len()),
            captures: Marks::new(lua.captures.len()),
            upvalues: Marks::new(lua.upvalues.len()),
            chunks: Marks::new(lua.chunks.len()),
            threads: Marks::new(lua.threads.len().max(1)),
            searches: Marks::new(lua.library.searches.len()),
            pending: Vec::new(),
        };
        live.add_roots(lua);
        while let Some(object) = live.pending.pop() {
            match object {
                LuaValue::Table(table) => lua.contents(table).references().for_each(|value| live.add(lua, value)),
                LuaValue::Function(function) => live.follow_function(lua, function),
                LuaValue::Thread(thread) => live.follow_thread(lua, thread),
                _ => unreachable!("no other value has references"),
            }
        }
        live
    }

    fn add_roots(&mut self, lua: &Lua) {
        // Later runs need the whole checkpoint, whatever this one has done to it. That includes the libraries.
        (0..lua.checkpoint.tables).for_each(|id| self.add(lua, LuaTable(id).into()));
        (0..lua.checkpoint.functions).for_each(|id| self.add(lua, LuaFunction(id as u32).into()));
        for root in [LuaThread(0).into(), lua.thread.id.into(), lua.environment.into(), lua.raised] {
            self.add(lua, root);
        }
        if !planted::is(Bug::NativeValuesCollected) {
            lua.pinned.iter().for_each(|value| self.add(lua, *value));
        }
    }

    #[inline]
    fn add(&mut self, lua: &Lua, value: LuaValue) {
        let marks = match value {
            LuaValue::String(string) => return lua.strings.mark(string, &mut self.pages),
            LuaValue::Table(_) => &mut self.tables,
            LuaValue::Function(_) => &mut self.functions,
            LuaValue::Thread(_) => &mut self.threads,
            LuaValue::Nil | LuaValue::Boolean(_) | LuaValue::Number(_) | LuaValue::Null => return,
        };
        if marks.add(value.identity() as usize) {
            self.pending.push(value);
        }
    }

    fn add_upvalue(&mut self, lua: &Lua, id: u32) {
        self.upvalues.add(id as usize);
        match lua.upvalues[id as usize] {
            Upvalue::Open { thread, .. } => self.add(lua, thread.into()),
            Upvalue::Closed(value) => self.add(lua, value),
        }
    }

    fn follow_function(&mut self, lua: &Lua, function: LuaFunction) {
        let closure = match lua.functions[function.0 as usize] {
            Callable::Closure(closure) => closure,
            Callable::Native { state: NativeState::Number(_), .. } => return,
            Callable::Native { state: NativeState::Thread(thread), .. } => return self.add(lua, thread.into()),
            Callable::Native { state: NativeState::Search(id), .. } => {
                self.searches.add(id as usize);
                return lua.library.searches[id as usize].strings().into_iter().for_each(|it| self.add(lua, it));
            }
        };
        let chunk = lua.chunk(closure);
        if self.chunks.add(closure.chunk as usize) {
            chunk.constants.iter().for_each(|constant| self.add(lua, *constant));
        }
        if let Some(environment) = closure.environment {
            self.add(lua, environment.into());
        }
        let count = chunk.code.prototypes[closure.prototype as usize].upvalues.len();
        for capture in (closure.captures as usize..).take(count) {
            self.captures.add(capture);
            self.add_upvalue(lua, lua.captures[capture]);
        }
    }

    fn follow_thread(&mut self, lua: &Lua, id: LuaThread) {
        let thread = if id == lua.thread.id { &lua.thread } else { &lua.threads[id.0 as usize] };
        thread.references().for_each(|value| self.add(lua, value));
        thread.open_upvalues().for_each(|upvalue| self.add_upvalue(lua, upvalue));
    }
}
