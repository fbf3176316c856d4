//! Libraries whose bodies have run (feature level 2), so that a call takes the same time whatever the size of its library.
//!
//! Each has its own interpreter, with a [checkpoint](Lua::checkpoint) after the body. A body sees nothing but its own code, and every call
//! starts from the checkpoint. So no result or cost depends on what a thread has cached.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::ScriptStop;
use super::api::Dialect;
use super::fault::caught;
use super::interpreter::interpreter;
use super::library::run_body;
use crate::keyspace::cost::prices::MEMORY_BYTES_MAX;
use crate::lua::{Bytecode, Lua, LuaFailure, LuaLimits, LuaValue};
use crate::protocol::script::Sha;
use crate::topology::compact::CollectMap;

/// Beyond either limit, the least recently used library is dropped.
const LIBRARIES_MAX: usize = 256;
const LIBRARIES_BYTES_MAX: usize = 128 << 20;
/// The cost of creating an interpreter.
const INTERPRETER_STEPS: u64 = 1000;

thread_local! {
    static LOADED: RefCell<LoadedLibraries> = RefCell::default();
}

/// A library's source, and the dialect in which its body ran.
pub type LibraryKey = (Sha, Dialect);

/// The functions of a library, by name.
pub type Callbacks = BTreeMap<Vec<u8>, LuaValue>;

struct LoadedLibrary {
    lua: Lua,
    callbacks: Callbacks,
    /// What loading it cost.
    steps: u64,
    bytes: usize,
    used_at: u64,
}

#[derive(Default)]
struct LoadedLibraries {
    by_key: BTreeMap<LibraryKey, LoadedLibrary>,
    uses: u64,
}

impl LoadedLibrary {
    fn new(code: &Arc<Bytecode>, dialect: Dialect, steps_max: u64) -> Result<Self, ScriptStop> {
        let given = steps_max.checked_sub(INTERPRETER_STEPS).ok_or(ScriptStop::Steps)?;
        let (mut lua, tables) = interpreter(dialect);
        lua.begin(LuaLimits { steps: given, memory_bytes: MEMORY_BYTES_MAX }, 0);
        let functions = run_body(&mut lua, tables, code).map_err(|failure| match failure {
            LuaFailure::Steps => ScriptStop::Steps,
            // `FUNCTION LOAD` has run the same body without a failure.
            _ => ScriptStop::Fault,
        })?;
        let callbacks = functions.iter().map(|it| (lua.bytes(it.name).to_vec(), it.callback)).collect_map();
        let (steps, bytes) = (steps_max - lua.steps_left(), lua.memory_bytes() + code.size_bytes());
        lua.checkpoint();
        Ok(Self { lua, callbacks, steps, bytes, used_at: 0 })
    }
}

impl LoadedLibraries {
    fn get(&mut self, key: LibraryKey, code: &Arc<Bytecode>, steps_max: u64) -> Result<&mut LoadedLibrary, ScriptStop> {
        if !self.by_key.contains_key(&key) {
            let library = caught(|| LoadedLibrary::new(code, key.1, steps_max)).ok_or(ScriptStop::Fault)??;
            self.make_room(library.bytes);
            self.by_key.insert(key, library);
        }
        self.uses += 1;
        let library = self.by_key.get_mut(&key).expect("it has been loaded");
        library.used_at = self.uses;
        Ok(library)
    }

    fn make_room(&mut self, bytes: usize) {
        let mut total = bytes + self.by_key.values().map(|library| library.bytes).sum::<usize>();
        while (self.by_key.len() >= LIBRARIES_MAX || total > LIBRARIES_BYTES_MAX)
            && let Some((&key, oldest)) = self.by_key.iter().min_by_key(|(_, library)| library.used_at)
        {
            total -= oldest.bytes;
            self.by_key.remove(&key);
        }
    }
}

/// Whether this thread can call the library without running its body.
pub fn is_loaded(key: LibraryKey) -> bool {
    LOADED.with_borrow(|all| all.by_key.contains_key(&key))
}

/// Loads a library if necessary. Returns the cost of loading it, and fails if that exceeds `steps_max`, even if it was already loaded.
pub fn load(key: LibraryKey, code: &Arc<Bytecode>, steps_max: u64) -> Result<u64, ScriptStop> {
    let steps = LOADED.with_borrow_mut(|all| all.get(key, code, steps_max).map(|library| library.steps))?;
    if steps > steps_max { Err(ScriptStop::Steps) } else { Ok(steps) }
}

/// Calls `run` with the interpreter of a library. If it returns `None`, the interpreter has panicked and is dropped.
pub fn with_library<R>(
    key: LibraryKey,
    code: &Arc<Bytecode>,
    run: impl FnOnce(&mut Lua, &Callbacks) -> Option<R>,
) -> Result<R, ScriptStop> {
    LOADED.with_borrow_mut(|all| {
        let library = all.get(key, code, crate::topology::config::SCRIPT_STEPS_MAX)?;
        let result = run(&mut library.lua, &library.callbacks);
        if result.is_none() {
            all.by_key.remove(&key);
        }
        result.ok_or(ScriptStop::Fault)
    })
}

pub fn unload_all() {
    LOADED.take();
}
