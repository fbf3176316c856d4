//! The interpreter's interface to its host. It is set up once, and then executes one run after another.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::arena::Arena;
use super::checkpoint::Checkpoint;
use super::library::{self, LibraryState};
use super::machine::{Callable, Coroutine, LoadedChunk, LuaClosure, NativeCode, NativeState, Upvalue};
use super::meter::{MemoryArea, RunEnd, StepMeter, price, size};
use super::strings::StringArena;
use super::table::TableContents;
use super::{Bytecode, LuaFunction, LuaLimits, LuaResult, LuaString, LuaTable, LuaValue, Raised, numbers};

/// How much capacity an arena keeps for the next run.
const SPARE_BYTES_MAX: usize = 256 << 10;
/// The precision for converting numbers to strings.
const DIGITS: usize = 14;

pub trait LuaHost {
    /// Handles a call to a function from [`Lua::host_function`], with [`Lua::arguments`]. Returns its result, if it has one.
    fn call(&mut self, lua: &mut Lua, id: u16) -> LuaResult<Option<LuaValue>>;
}

#[derive(Debug)]
pub enum LuaFailure {
    /// An uncaught error. `place` is the chunk name and line that Redis reports for it.
    Error {
        value: LuaValue,
        place: Option<(String, i32)>,
    },
    Steps,
    Memory,
    /// Aborted by [`Lua::stop`].
    Stopped,
}

pub struct Lua {
    pub(super) meter: StepMeter,
    pub(super) strings: StringArena,
    pub(super) tables: Arena<TableContents>,
    pub(super) functions: Arena<Callable>,
    /// For each closure, a sequence of indexes into `upvalues`.
    pub(super) captures: Arena<u32>,
    pub(super) upvalues: Arena<Upvalue>,
    /// `None` once it is freed.
    pub(super) chunks: Vec<Option<Rc<LoadedChunk>>>,
    /// The values that native code holds across its calls into Lua.
    pub(super) pinned: Vec<LuaValue>,
    /// The running coroutine. Its entry in `threads` is empty meanwhile.
    pub(super) thread: Coroutine,
    pub(super) threads: Arena<Coroutine>,
    /// The nesting depth of calls through native code.
    pub(super) depth: usize,
    pub(super) raised: LuaValue,
    /// The globals of all functions whose environment `setfenv` has not changed.
    pub(super) environment: LuaTable,
    pub(super) library: LibraryState,
    pub(super) checkpoint: Checkpoint,
    /// Empty between uses.
    pub(super) scratch: Vec<u8>,
    pub(super) tolerates_nil_keys: bool,
}

pub fn cut_back<T>(arena: &mut Vec<T>, len: usize) {
    arena.truncate(len);
    arena.shrink_to(len + SPARE_BYTES_MAX / size_of::<T>());
}

impl Default for Lua {
    fn default() -> Self {
        Self::new()
    }
}

impl Lua {
    /// Creates an interpreter with all libraries. No limits apply before the first [`begin`](Self::begin).
    pub fn new() -> Self {
        let mut lua = Self {
            meter: StepMeter::default(),
            strings: StringArena::default(),
            tables: Arena::default(),
            functions: Arena::default(),
            captures: Arena::default(),
            upvalues: Arena::default(),
            chunks: Vec::new(),
            pinned: Vec::new(),
            thread: Coroutine::default(),
            threads: Arena::default(),
            depth: 0,
            raised: LuaValue::Nil,
            environment: LuaTable::default(),
            library: LibraryState::default(),
            checkpoint: Checkpoint::default(),
            scratch: Vec::new(),
            tolerates_nil_keys: false,
        };
        lua.tables.push(TableContents::default());
        library::install(&mut lua).expect("no limits hold yet");
        lua
    }

    /// Lets `t[nil] = v` succeed if the table's first node is free. That is wrong, but release 0.3.0 does it, and
    /// replicas of its logs must agree with it.
    pub fn tolerate_nil_keys(&mut self) {
        self.tolerates_nil_keys = true;
    }

    pub fn host_function(&mut self, id: u16) -> LuaValue {
        self.functions.push(Callable::Native { code: NativeCode::Host(id), state: NativeState::Number(0) });
        LuaFunction(self.functions.len() as u32 - 1).into()
    }

    /// Makes it an error to read a field that the table lacks, as with the globals.
    pub fn guard(&mut self, table: LuaTable) {
        self.tables[table.0 as usize].metatable = Some(self.library.guard);
    }
}

impl Lua {
    /// Starts a run, discarding all state of the previous one. `seed` seeds `math.random`.
    pub fn begin(&mut self, limits: LuaLimits, seed: i32) {
        self.end();
        self.meter = StepMeter::new(limits).holding(self.checkpoint.memory_bytes);
        self.library.reset(seed);
    }

    /// Drops everything that the run has created.
    pub fn end(&mut self) {
        self.return_to_checkpoint();
        self.threads.truncate(0);
        cut_back(&mut self.scratch, 0);
        self.thread.reset();
        (self.depth, self.raised, self.environment) = (0, LuaValue::Nil, self.globals());
    }

    pub fn globals(&self) -> LuaTable {
        LuaTable(0)
    }

    /// Sets a global, even though scripts cannot. A value set during a run lasts only for that run.
    pub fn set_global(&mut self, name: &str, value: LuaValue) -> LuaResult<()> {
        let key = self.string(name.as_bytes())?;
        self.put(self.globals(), key, value)
    }

    /// Makes `table` the globals of all existing and new functions for the rest of the run.
    pub fn use_globals(&mut self, table: LuaTable) {
        self.environment = table;
    }

    /// Loads a chunk as a function.
    pub fn load(&mut self, code: &Arc<Bytecode>) -> LuaResult<LuaValue> {
        self.load_paid(code, 0)
    }

    /// Loads a chunk whose code counts as `paid_bytes` of the run's memory.
    pub(super) fn load_paid(&mut self, code: &Arc<Bytecode>, paid_bytes: usize) -> LuaResult<LuaValue> {
        self.meter.allocate(code.constants.len() * size::VALUE)?;
        let offset = self.strings.append(&code.text, &mut self.meter)? as u32;
        let mut constants = code.constants.clone();
        for constant in &mut constants {
            if let LuaValue::String(string) = constant {
                string.start += offset;
            }
        }
        let (chunk, prototype) = (self.chunks.len() as u32, code.prototypes.len() as u32 - 1);
        let paid_bytes = paid_bytes + constants.len() * size::VALUE;
        self.chunks.push(Some(Rc::new(LoadedChunk { code: Arc::clone(code), constants, paid_bytes })));
        self.function(Callable::Closure(LuaClosure {
            chunk,
            prototype,
            captures: 0,
            environment: self.thread.environment,
        }))
    }

    /// Calls a function and returns its first result. Not for use within [`LuaHost::call`].
    pub fn run(
        &mut self,
        host: &mut dyn LuaHost,
        function: LuaValue,
        arguments: &[LuaValue],
    ) -> Result<LuaValue, LuaFailure> {
        let result = self.meter.check().and_then(|()| self.call_value(host, function, arguments));
        result.and_then(|value| self.meter.check().map(|()| value)).map_err(|raised| self.failure(raised))
    }

    /// Converts an error that was raised outside of [`run`](Self::run) into a failure.
    pub fn failure(&mut self, _: Raised) -> LuaFailure {
        let failure = match self.meter.end() {
            Some(RunEnd::Steps) => LuaFailure::Steps,
            Some(RunEnd::Memory) => LuaFailure::Memory,
            Some(RunEnd::Stopped) => LuaFailure::Stopped,
            None => LuaFailure::Error { value: self.raised, place: self.place_of_error() },
        };
        self.unwind(0, 0);
        failure
    }

    pub fn charge(&self, steps: u64) -> LuaResult<()> {
        self.meter.charge(steps.min(self.steps_left() + 1).min(i64::MAX as u64) as usize)
    }

    pub fn steps_left(&self) -> u64 {
        self.meter.steps_left()
    }

    /// What the run has allocated, including collected garbage.
    pub fn memory_bytes(&self) -> usize {
        self.meter.memory_bytes()
    }

    /// What counts against the memory limit.
    pub const fn held_bytes(&self) -> usize {
        self.meter.held_bytes()
    }

    /// Changes the memory limit for the rest of the run.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.meter.limit_memory(bytes);
    }

    /// Aborts the run. A script cannot catch this.
    pub fn stop(&mut self) -> Raised {
        self.meter.finish(RunEnd::Stopped)
    }
}

/// Raw access to strings and tables, without metamethods.
impl Lua {
    pub fn string(&mut self, bytes: &[u8]) -> LuaResult<LuaValue> {
        self.strings.add(bytes, &mut self.meter).map(LuaValue::String)
    }

    /// Costs no steps. The caller charges for whatever it does with the bytes.
    #[inline]
    pub fn bytes(&self, string: LuaString) -> &[u8] {
        self.strings.get(string)
    }

    pub(super) fn substring(&self, string: LuaString, part: Range<usize>) -> LuaValue {
        self.strings.part(string, part, &self.meter).into()
    }

    /// Coerces a string or number to a string.
    #[inline]
    pub fn to_text(&mut self, value: LuaValue) -> LuaResult<Option<LuaString>> {
        match value {
            LuaValue::String(string) => {
                self.meter.touch(MemoryArea::Text(string.start));
                Ok(Some(string))
            }
            LuaValue::Number(number) => self.number_text(number).map(Some),
            _ => Ok(None),
        }
    }

    fn number_text(&mut self, number: f64) -> LuaResult<LuaString> {
        self.meter.spend(numbers::format_steps(number, DIGITS));
        numbers::format_general(number, DIGITS, &mut self.scratch);
        let string = self.strings.add(&self.scratch, &mut self.meter);
        self.scratch.clear();
        string
    }

    /// `tostring`, without `__tostring`.
    pub fn display(&mut self, value: LuaValue) -> LuaResult<LuaString> {
        let text = match value {
            LuaValue::String(string) => return Ok(string),
            LuaValue::Number(number) => return self.number_text(number),
            LuaValue::Nil => "nil",
            LuaValue::Boolean(true) => "true",
            LuaValue::Boolean(false) => "false",
            LuaValue::Null => "userdata: (nil)",
            _ => {
                self.meter.spend(2 * price::ALLOCATION);
                &format!("{}: 0x{:08x}", value.type_name(), value.identity())
            }
        };
        self.strings.add(text.as_bytes(), &mut self.meter)
    }

    /// Coerces a number or numeric string to a number.
    #[inline]
    pub fn to_number(&self, value: LuaValue) -> Option<f64> {
        match value {
            LuaValue::Number(number) => Some(number),
            LuaValue::String(string) => {
                self.meter.touch(MemoryArea::Text(string.start));
                self.meter.charge(numbers::parse_steps(self.bytes(string))).ok()?;
                numbers::parse_number(self.bytes(string))
            }
            _ => None,
        }
    }

    /// An empty table with capacity for `array` items and `fields` other fields.
    pub fn table(&mut self, array: usize, fields: usize) -> LuaResult<LuaTable> {
        self.meter.allocate(size::TABLE)?;
        let table = LuaTable(self.tables.len() as u32);
        let mut contents = TableContents::new(table);
        if array > 0 || fields > 0 {
            contents.resize(array.min(u32::MAX as usize), fields.min(u32::MAX as usize), &mut self.meter)?;
        }
        self.tables.push(contents);
        Ok(table)
    }

    #[inline]
    pub(super) fn contents(&self, table: LuaTable) -> &TableContents {
        &self.tables[table.0 as usize]
    }

    #[inline]
    pub fn get(&self, table: LuaTable, key: LuaValue) -> LuaValue {
        *self.contents(table).get(&key, &self.strings, &self.meter)
    }

    /// The array item at `index`, counting from 1.
    pub fn item(&self, table: LuaTable, index: usize) -> LuaValue {
        self.get(table, LuaValue::Number(index as f64))
    }

    pub fn field(&self, table: LuaTable, name: &str) -> LuaValue {
        self.contents(table).field(name.as_bytes(), &self.strings, &self.meter)
    }

    #[inline]
    pub fn set(&mut self, table: LuaTable, key: LuaValue, value: LuaValue) -> LuaResult<()> {
        self.check_writable(table)?;
        self.put(table, key, value)
    }

    pub fn set_item(&mut self, table: LuaTable, index: usize, value: LuaValue) -> LuaResult<()> {
        self.set(table, LuaValue::Number(index as f64), value)
    }

    pub fn set_field(&mut self, table: LuaTable, name: &str, value: LuaValue) -> LuaResult<()> {
        let key = self.string(name.as_bytes())?;
        self.set(table, key, value)
    }

    fn put(&mut self, table: LuaTable, key: LuaValue, value: LuaValue) -> LuaResult<()> {
        let contents = &mut self.tables[table.0 as usize];
        if let Some(place) = contents.get_mut(&key, &self.strings, &self.meter)
            && (!key.is_nil() || self.tolerates_nil_keys)
        {
            *place = value;
            return self.meter.charge(1);
        }
        match key {
            LuaValue::Nil => Err(self.fault("table index is nil")),
            LuaValue::Number(number) if number.is_nan() => Err(self.fault("table index is NaN")),
            _ => contents.insert(key, value, &self.strings, &mut self.meter),
        }
    }

    pub fn length(&self, table: LuaTable) -> usize {
        self.contents(table).length(&self.strings, &self.meter)
    }

    /// The key after `key`, and its value. Nil yields the first key.
    pub fn next(&mut self, table: LuaTable, key: LuaValue) -> LuaResult<Option<(LuaValue, LuaValue)>> {
        let after = || self.contents(table).position(&key, &self.strings, &self.meter).map(|position| position + 1);
        match if key.is_nil() { Some(0) } else { after() } {
            Some(mut position) => self.advance(table, &mut position),
            None => Err(self.fault("invalid key to 'next'")),
        }
    }

    /// Returns the next entry of a table iteration, which starts at position 0.
    #[inline]
    pub(super) fn advance(&self, table: LuaTable, position: &mut usize) -> LuaResult<Option<(LuaValue, LuaValue)>> {
        if *position == 0 {
            self.meter.touch(MemoryArea::Table(table.0));
            self.meter.touch(MemoryArea::Array(table.0, 0));
        }
        self.meter.charge(0).map(|()| self.contents(table).advance(position, &self.meter))
    }
}
