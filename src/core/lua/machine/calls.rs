//! The stack: calls and returns, closures and their upvalues, and switching between coroutines.

use std::ops::Range;
use std::rc::Rc;

use super::LoadedChunk;
use super::{CallFrame, Callable, CoroutineStatus, LuaClosure, Metamethod, NativeCode, Upvalue};
use crate::lua::bytecode::{ALL, Prototype, Varargs, VariableHome};
use crate::lua::meter::{MemoryArea, price, size};
use crate::lua::{Lua, LuaFunction, LuaHost, LuaResult, LuaThread, LuaValue, NESTING_MAX};

/// The call depth limit per coroutine, as in C Lua.
const FRAMES_MAX: usize = 20_000;
const STACK_GROWTH_VALUES: usize = 16;
const STACK_GROWTH_FRAMES: usize = 4;

impl Lua {
    /// At least the deepest nesting of calls in this run, outside coroutines.
    pub const fn deepest_calls(&self) -> usize {
        self.thread.frames_paid
    }

    /// The arguments of the running native function.
    #[inline]
    pub fn arguments(&self) -> &[LuaValue] {
        &self.thread.stack[self.argument_slots()]
    }

    #[inline]
    pub(in crate::lua) fn argument_slots(&self) -> Range<usize> {
        self.thread.frame.base..self.thread.frame.end
    }

    pub(in crate::lua) fn function(&mut self, callable: Callable) -> LuaResult<LuaValue> {
        self.meter.allocate(size::FUNCTION)?;
        self.functions.push(callable);
        Ok(LuaFunction(self.functions.len() as u32 - 1).into())
    }

    #[inline]
    pub(in crate::lua) fn closure(&self, function: LuaFunction) -> Option<LuaClosure> {
        if let Callable::Closure(closure) = self.functions[function.0 as usize] { Some(closure) } else { None }
    }

    #[inline]
    pub(in crate::lua) fn chunk(&self, closure: LuaClosure) -> &Rc<LoadedChunk> {
        self.chunks[closure.chunk as usize].as_ref().expect("a closure keeps its chunk alive")
    }

    #[inline]
    pub(in crate::lua) fn reserve_stack(&mut self, end: usize) -> LuaResult<()> {
        if end > self.thread.stack.len() { self.grow_stack(end) } else { Ok(()) }
    }

    #[cold]
    fn grow_stack(&mut self, end: usize) -> LuaResult<()> {
        let len = end.next_multiple_of(STACK_GROWTH_VALUES);
        self.meter.allocate((len - self.thread.stack.len()) * size::VALUE)?;
        self.thread.stack.resize(len, LuaValue::Nil);
        Ok(())
    }

    #[inline]
    pub(in crate::lua) fn push(&mut self, value: impl Into<LuaValue>) -> LuaResult<()> {
        self.reserve_stack(self.thread.top + 1)?;
        self.thread.stack[self.thread.top] = value.into();
        self.thread.top += 1;
        Ok(())
    }

    /// Calls a function from native code, or as a metamethod. Returns the first result. The arguments stay alive.
    pub(in crate::lua) fn call_value(
        &mut self,
        host: &mut dyn LuaHost,
        function: LuaValue,
        arguments: &[LuaValue],
    ) -> LuaResult<LuaValue> {
        let top = self.thread.top;
        let slot = top.max(self.thread.frame.end);
        self.thread.top = slot;
        self.push(function)?;
        for argument in arguments {
            self.push(*argument)?;
        }
        self.pinning(arguments, |lua| lua.call_nested(host, slot, lua.thread.top, 1))?;
        self.thread.top = top;
        Ok(self.thread.stack[slot])
    }

    /// Calls the function at `slot` with the values up to `end`. The results are left between `slot` and the top.
    pub(in crate::lua) fn call_nested(
        &mut self,
        host: &mut dyn LuaHost,
        slot: usize,
        end: usize,
        wanted: u16,
    ) -> LuaResult<()> {
        if self.depth + 1 >= NESTING_MAX {
            return Err(self.fault("C stack overflow"));
        }
        self.meter.spend(price::NESTED_CALL);
        self.depth += 1;
        let floor = self.thread.callers.len();
        let result = match self.start_call(host, slot, end, wanted) {
            Ok(true) => self.execute(host, floor),
            other => other.map(|_| ()),
        };
        self.depth -= 1;
        result
    }

    /// Returns `true` if a closure got a frame and has yet to run. A native function has already returned.
    #[inline]
    pub(super) fn start_call(
        &mut self,
        host: &mut dyn LuaHost,
        slot: usize,
        end: usize,
        wanted: u16,
    ) -> LuaResult<bool> {
        let (function, end) = self.callee(slot, end)?;
        self.meter.touch(MemoryArea::Function(function.0));
        self.meter.charge(price::CALL)?;
        if self.thread.callers.len() == self.thread.frames_paid {
            self.grow_frames()?;
        }
        let frame = CallFrame { function, slot, base: slot + 1, end, pc: 0, results_wanted: wanted, tail_calls: 0 };
        self.thread.callers.push(std::mem::replace(&mut self.thread.frame, frame));
        self.thread.top = end;
        let count = match self.functions[function.0 as usize] {
            Callable::Closure(closure) => return self.enter(closure).map(|()| true),
            Callable::Native { code: NativeCode::Leaf(code), .. } => code(self)?,
            Callable::Native { code: NativeCode::Calling(code), .. } => code(self, host)?,
            Callable::Native { code: NativeCode::Host(id), .. } => {
                host.call(self, id)?.map_or(Ok(0), |result| self.give(result))?
            }
        };
        self.finish_call(self.thread.top - count..self.thread.top);
        Ok(false)
    }

    /// Like `start_call`, but a closure reuses its caller's frame.
    pub(super) fn start_tail_call(&mut self, host: &mut dyn LuaHost, slot: usize, end: usize) -> LuaResult<bool> {
        let (function, end) = self.callee(slot, end)?;
        let Some(closure) = self.closure(function) else { return self.start_call(host, slot, end, ALL) };
        self.meter.touch(MemoryArea::Function(function.0));
        self.meter.spend(price::CALL);
        let old = self.thread.frame;
        self.close_upvalues(old.base);
        self.move_values(slot..end, old.slot, ALL);
        let tail_calls = old.tail_calls.saturating_add(1);
        self.thread.frame = CallFrame { function, base: old.slot + 1, end: self.thread.top, pc: 0, tail_calls, ..old };
        self.enter(closure).map(|()| true)
    }

    #[cold]
    fn grow_frames(&mut self) -> LuaResult<()> {
        if self.thread.frames_paid >= FRAMES_MAX {
            return Err(self.fault("stack overflow"));
        }
        self.thread.frames_paid += STACK_GROWTH_FRAMES;
        self.meter.allocate(STACK_GROWTH_FRAMES * size::FRAME)
    }

    /// The function to call, and the end of its arguments.
    #[inline]
    fn callee(&mut self, slot: usize, end: usize) -> LuaResult<(LuaFunction, usize)> {
        match self.thread.stack[slot] {
            LuaValue::Function(function) => Ok((function, end)),
            _ => self.insert_call_metamethod(slot, end).map(|function| (function, end + 1)),
        }
    }

    #[cold]
    fn insert_call_metamethod(&mut self, slot: usize, end: usize) -> LuaResult<LuaFunction> {
        let object = self.thread.stack[slot];
        let LuaValue::Function(function) = self.metamethod(object, Metamethod::Call) else {
            return Err(self.type_fault("call", object, u16::try_from(slot - self.thread.frame.base).ok()));
        };
        self.reserve_stack(end + 1)?;
        self.move_values(slot..end, slot + 1, ALL);
        self.thread.stack[slot] = function.into();
        Ok(function)
    }

    /// Turns the new frame's arguments into registers. Registers other than parameters keep their previous contents.
    #[inline]
    fn enter(&mut self, closure: LuaClosure) -> LuaResult<()> {
        let Prototype { parameters, registers, varargs, .. } =
            self.chunk(closure).code.prototypes[closure.prototype as usize];
        let given = self.argument_slots();
        let base = if varargs == Varargs::None { given.start } else { given.end };
        self.reserve_stack(base + usize::from(registers))?;
        (self.thread.frame.base, self.thread.frame.end) = (base, base + usize::from(registers));
        if varargs != Varargs::None || given.len() < parameters.into() {
            self.move_values(given, base, parameters.into());
        }
        if varargs != Varargs::None && registers > parameters {
            let arg = if varargs == Varargs::Table { self.table_of_varargs(parameters)? } else { LuaValue::Nil };
            self.thread.stack[base + usize::from(parameters)] = arg;
        }
        Ok(())
    }

    pub(super) fn vararg_slots(&self, parameters: u8) -> Range<usize> {
        let frame = &self.thread.frame;
        (frame.slot + 1 + usize::from(parameters)).min(frame.base)..frame.base
    }

    #[cold]
    fn table_of_varargs(&mut self, parameters: u8) -> LuaResult<LuaValue> {
        let slots = self.vararg_slots(parameters);
        let table = self.table(slots.len(), 1)?;
        self.tables[table.0 as usize].array.copy_from_slice(&self.thread.stack[slots.clone()]);
        self.set_field(table, "n", LuaValue::Number(slots.len() as f64))?;
        Ok(table.into())
    }

    #[inline]
    pub(super) fn finish_call(&mut self, results: Range<usize>) {
        self.move_values(results, self.thread.frame.slot, self.thread.frame.results_wanted);
        self.thread.frame = self.thread.callers.pop().unwrap_or_default();
    }

    /// Copies `wanted` values, padding with nil, and sets the top just after them.
    #[inline]
    pub(in crate::lua) fn move_values(&mut self, from: Range<usize>, to: usize, wanted: u16) {
        let wanted = if wanted == ALL { from.len() } else { wanted.into() };
        let (stack, count) = (&mut self.thread.stack, wanted.min(from.len()));
        match count {
            0 => {}
            1 => stack[to] = stack[from.start],
            _ => stack.copy_within(from.start..from.start + count, to),
        }
        if count < wanted {
            stack[to + count..to + wanted].fill(LuaValue::Nil);
        }
        self.meter.spend(wanted / price::VALUES_PER_STEP);
        self.thread.top = to + wanted;
    }

    /// Unwinds after an error, keeping `calls` frames and the stack below `slot`.
    pub(in crate::lua) fn unwind(&mut self, calls: usize, slot: usize) {
        self.close_upvalues(slot);
        if let Some(frame) = self.thread.callers.drain(calls..).next() {
            self.thread.frame = frame;
        }
        self.thread.top = slot;
    }

    pub(super) fn make_closure(
        &mut self,
        parent: LuaClosure,
        index: u32,
        prototype: &Prototype,
    ) -> LuaResult<LuaValue> {
        let captures = self.captures.len() as u32;
        self.meter.spend(prototype.upvalues.len());
        self.meter.allocate(prototype.upvalues.len() * size::CAPTURE)?;
        for (home, _) in &prototype.upvalues {
            let upvalue = match *home {
                VariableHome::Register(register) => {
                    self.open_upvalue(self.thread.frame.base as u32 + u32::from(register))?
                }
                VariableHome::Upvalue(index) => self.captures[parent.captures as usize + usize::from(index)],
            };
            self.captures.push(upvalue);
        }
        self.function(Callable::Closure(LuaClosure { prototype: index, captures, ..parent }))
    }

    fn open_upvalue(&mut self, slot: u32) -> LuaResult<u32> {
        let open = &mut self.thread.open_upvalues;
        // The current call's upvalues come last, and it has fewer than 256 registers.
        let first = open.len().saturating_sub(256);
        match open[first..].binary_search_by_key(&slot, |(slot, _)| *slot) {
            Ok(at) => Ok(open[first + at].1),
            Err(at) => {
                self.meter.allocate(size::UPVALUE)?;
                open.insert(first + at, (slot, self.upvalues.len() as u32));
                self.upvalues.push(Upvalue::Open { thread: self.thread.id, slot });
                Ok(self.upvalues.len() as u32 - 1)
            }
        }
    }

    #[inline]
    pub(super) fn close_upvalues(&mut self, from: usize) {
        while let Some((slot, upvalue)) = self.thread.open_upvalues.pop_if(|(slot, _)| *slot as usize >= from) {
            self.upvalues[upvalue as usize] = Upvalue::Closed(self.thread.stack[slot as usize]);
        }
    }

    /// Resumes a coroutine with the values at `arguments`. Pushes the values that it yields or returns, and returns their count.
    pub(in crate::lua) fn resume(
        &mut self,
        host: &mut dyn LuaHost,
        thread: LuaThread,
        arguments: Range<usize>,
    ) -> LuaResult<usize> {
        if self.depth + 1 >= NESTING_MAX {
            return Err(self.fault("C stack overflow"));
        }
        self.meter.touch(MemoryArea::Thread(thread.0));
        self.meter.charge(price::RESUME)?;
        let resumer = self.switch_to(thread);
        self.depth += 1;
        (self.thread.status, self.thread.depth) = (CoroutineStatus::Active, self.depth);
        let ended = self.fetch_values(resumer, arguments).and_then(|count| self.proceed(host, count));
        self.depth -= 1;
        // A yield propagates like an error. There is no native code in between that could catch it.
        let results = if self.thread.status == CoroutineStatus::Suspended {
            Ok(self.argument_slots())
        } else {
            self.thread.status = CoroutineStatus::Dead;
            ended.map(|()| 0..self.thread.top)
        };
        self.switch_to(resumer);
        self.fetch_values(thread, results?)
    }

    /// The topmost values are the arguments of the coroutine's function, or the results of its `yield`.
    fn proceed(&mut self, host: &mut dyn LuaHost, count: usize) -> LuaResult<()> {
        let top = self.thread.top;
        if self.thread.callers.is_empty() {
            self.start_call(host, 0, top, ALL)?;
        } else {
            self.finish_call(top - count..top);
        }
        self.execute(host, 0)
    }

    /// Makes `thread` the running coroutine, and returns the previous one.
    fn switch_to(&mut self, thread: LuaThread) -> LuaThread {
        let before = self.thread.id;
        std::mem::swap(&mut self.thread, &mut self.threads[before.0 as usize]);
        std::mem::swap(&mut self.thread, &mut self.threads[thread.0 as usize]);
        before
    }

    fn fetch_values(&mut self, from: LuaThread, slots: Range<usize>) -> LuaResult<usize> {
        self.meter.charge(slots.len() / price::VALUES_PER_STEP)?;
        slots.clone().try_for_each(|slot| self.push(self.threads[from.0 as usize].stack[slot]))?;
        Ok(slots.len())
    }
}
