//! The libraries that Redis provides to scripts. They are built once and are read-only, so a run starts without copying them.
//!
//! Every loop in them charges steps, and no function's recursion depth grows with the nesting of its input.

mod arguments;
mod base;
mod bit;
mod coroutine;
mod format;
mod json;
mod json_decode;
mod math;
mod msgpack;
mod pattern;
mod search;
mod string;
mod structs;
mod table;

use std::collections::BTreeMap;

use super::arena::Arena;
use super::machine::{Callable, METAMETHOD_NAMES, NativeCode, NativeState};
use super::value::TYPE_NAMES;
use super::{Lua, LuaFunction, LuaResult, LuaTable, LuaValue};
pub use base::index_after;

type Functions = &'static [(&'static str, NativeCode)];

#[derive(Default)]
pub struct LibraryState {
    pub metamethod_names: [LuaValue; METAMETHOD_NAMES.len()],
    type_names: [LuaValue; TYPE_NAMES.len()],
    pub string_metatable: LuaTable,
    /// The metatable of the globals.
    pub guard: LuaTable,
    /// The iterators of `pairs` and `ipairs`.
    pub next_pair: LuaFunction,
    pub next_item: LuaFunction,
    /// The metatable with which cjson marks arrays, if it can.
    json_array: Option<LuaTable>,
    // The remaining fields are per run.
    random: math::Rand48,
    /// The settings of `cjson`, and of each instance from `cjson.new`.
    json: Vec<json::JsonSettings>,
    pub searches: Arena<search::OpenSearch>,
    /// How many searches belong to the checkpoint, and the state there of those that the run has advanced.
    kept_searches: usize,
    saved_searches: BTreeMap<usize, search::OpenSearch>,
}

impl LibraryState {
    pub fn checkpoint(&mut self) {
        self.kept_searches = self.searches.len();
        self.saved_searches.clear();
    }

    fn advance_search(&mut self, index: usize, search: search::OpenSearch) {
        let before = std::mem::replace(&mut self.searches[index], search);
        if index < self.kept_searches {
            self.saved_searches.entry(index).or_insert(before);
        }
    }

    pub fn reset(&mut self, seed: i32) {
        self.random = math::Rand48::new(seed);
        self.searches.truncate(self.kept_searches);
        while let Some((index, search)) = self.saved_searches.pop_first() {
            self.searches[index] = search;
        }
        super::state::cut_back(&mut self.json, 0);
        self.json.push(json::JsonSettings::DEFAULT);
    }
}

pub fn install(lua: &mut Lua) -> LuaResult<()> {
    for (index, name) in METAMETHOD_NAMES.iter().enumerate() {
        lua.library.metamethod_names[index] = lua.string(name.as_bytes())?;
    }
    for (index, name) in TYPE_NAMES.iter().enumerate() {
        lua.library.type_names[index] = lua.string(name.as_bytes())?;
    }
    base::install(lua)?;
    lua.add_library("coroutine", coroutine::FUNCTIONS)?;
    lua.add_library("table", table::FUNCTIONS)?;
    lua.add_library("os", base::OS_FUNCTIONS)?;
    lua.add_library("struct", structs::FUNCTIONS)?;
    lua.add_library("bit", bit::FUNCTIONS)?;

    let string = lua.add_library("string", string::FUNCTIONS)?;
    lua.set_field(string, "gfind", lua.field(string, "gmatch"))?;
    lua.library.string_metatable = lua.table(0, 1)?;
    lua.set_field(lua.library.string_metatable, "__index", string.into())?;

    let math = lua.add_library("math", math::FUNCTIONS)?;
    lua.set_field(math, "pi", std::f64::consts::PI.into())?;
    lua.set_field(math, "huge", f64::INFINITY.into())?;
    lua.set_field(math, "mod", lua.field(math, "fmod"))?;

    let msgpack = lua.add_library("cmsgpack", msgpack::FUNCTIONS)?;
    lua.add_texts(msgpack, &[("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")])?;
    let json = json::instance(lua)?;
    lua.set_global("cjson", json.into())
}

impl Lua {
    fn add_library(&mut self, name: &str, functions: Functions) -> LuaResult<LuaTable> {
        let table = self.table(0, functions.len())?;
        self.add_functions(table, functions, 0)?;
        self.set_global(name, table.into()).map(|()| table)
    }

    fn add_functions(&mut self, table: LuaTable, functions: Functions, state: usize) -> LuaResult<()> {
        functions.iter().try_for_each(|(name, code)| {
            let function = self.native(*code, state)?;
            self.set_field(table, name, function.into())
        })
    }

    fn add_texts(&mut self, table: LuaTable, texts: &[(&str, &str)]) -> LuaResult<()> {
        texts.iter().try_for_each(|(name, text)| {
            self.string(text.as_bytes()).and_then(|text| self.set_field(table, name, text))
        })
    }

    fn native(&mut self, code: NativeCode, state: usize) -> LuaResult<LuaFunction> {
        self.native_with(code, NativeState::Number(state as u32))
    }

    fn native_with(&mut self, code: NativeCode, state: NativeState) -> LuaResult<LuaFunction> {
        self.function(Callable::Native { code, state }).map(|function| LuaFunction(function.identity()))
    }

    /// The `state` that the running native function was created with.
    fn native_state(&self) -> usize {
        match self.functions[self.thread.frame.function.0 as usize] {
            Callable::Native { state: NativeState::Number(number) | NativeState::Search(number), .. } => {
                number as usize
            }
            Callable::Native { state: NativeState::Thread(thread), .. } => thread.0 as usize,
            Callable::Closure(_) => 0,
        }
    }
}
