//! Compiles scripts and libraries, and caches their bytecode.
//!
//! Only log entries determine which sources are in the replicated state. The bytecode cache is local: no result or cost depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ScriptStop;
use super::fault::caught;
use crate::lua::{self, Bytecode};
use crate::protocol::script::{ScriptError, Sha, without_shebang};
use crate::reclaim::Reclaim;

const COMPILED_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 32 << 20;

/// What a source is compiled as.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceKind {
    /// A script, as for `EVAL`.
    Script,
    /// A library, as for `FUNCTION LOAD`.
    Library,
}

impl SourceKind {
    /// Compiles a source whose shebang has already been validated.
    pub fn compile(self, source: &[u8]) -> Result<Arc<Bytecode>, ScriptError> {
        let (name, before) = match self {
            Self::Script => ("@user_script", "ERR Error compiling script (new function): "),
            Self::Library => ("@user_function", "ERR Error compiling function: "),
        };
        let compiled = caught(|| lua::compile(without_shebang(source), name)).ok_or(ScriptStop::Fault.error())?;
        compiled.map_err(|error| ScriptError::quoting(before, &error.0, ""))
    }
}

#[derive(Clone, Debug)]
pub struct Compiled {
    pub source: Arc<[u8]>,
    pub code: Arc<Bytecode>,
}

/// Recently compiled sources. The cache is simply cleared when full, since compiling a script costs only about as much as a few calls.
#[derive(Debug, Default)]
pub struct CompiledCache {
    by_sha: BTreeMap<(Sha, SourceKind), Compiled>,
    bytes: usize,
    /// The replica's share of a container.
    share_bytes: Option<usize>,
}

impl Reclaim for CompiledCache {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn shrink(&mut self, _: usize) {
        self.by_sha.clear();
        self.bytes = 0;
    }
}

impl CompiledCache {
    pub const fn limit(&mut self, share_bytes: Option<usize>) {
        self.share_bytes = share_bytes;
    }

    pub fn get(&self, sha: Sha, kind: SourceKind) -> Option<&Compiled> {
        self.by_sha.get(&(sha, kind))
    }

    pub fn add(&mut self, sha: Sha, kind: SourceKind, source: &[u8]) -> Result<Arc<Bytecode>, ScriptError> {
        let code = kind.compile(source)?;
        let bytes_max = self.share_bytes.map_or(COMPILED_BYTES_MAX, |share| share.min(COMPILED_BYTES_MAX));
        if self.by_sha.len() >= COMPILED_MAX || self.bytes > bytes_max {
            self.shrink(0);
        }
        self.bytes += source.len() + code.size_bytes();
        self.by_sha.insert((sha, kind), Compiled { source: source.into(), code: Arc::clone(&code) });
        Ok(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_exceeds_its_share_by_one_script_at_most() {
        let mut cache = CompiledCache::default();
        cache.limit(Some(100_000));
        for number in 0..100 {
            let source = format!("return '{number:010000}'").into_bytes();
            cache.add(Sha::of(&source), SourceKind::Script, &source).unwrap();
            assert!(cache.get(Sha::of(&source), SourceKind::Script).is_some());
            assert!(cache.by_sha.len() <= 6);
        }
    }
}
