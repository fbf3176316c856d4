//! Lua values. All are small and `Copy`: strings and objects are references into arenas, valid until the next run begins.

/// Signals that an error is propagating, or that the run was aborted. The details are stored in the [`Lua`](super::Lua).
#[derive(Debug)]
pub struct Raised;

pub type LuaResult<T> = Result<T, Raised>;

#[derive(Clone, Copy, Debug, Default)]
pub enum LuaValue {
    #[default]
    Nil,
    Boolean(bool),
    Number(f64),
    String(LuaString),
    Table(LuaTable),
    Function(LuaFunction),
    Thread(LuaThread),
    /// `cjson.null`, the only userdata.
    Null,
}

/// A range in the string arena. Equal strings may have different ranges.
#[derive(Clone, Copy, Debug, Default)]
pub struct LuaString {
    pub(super) start: u32,
    pub(super) len: u32,
    /// 0 if it has not been computed.
    pub(super) hash: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LuaTable(pub(super) u32);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LuaFunction(pub(super) u32);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LuaThread(pub(super) u32);

pub(super) const TYPE_NAMES: [&str; 8] =
    ["nil", "boolean", "number", "string", "table", "function", "thread", "userdata"];

impl LuaValue {
    #[inline]
    pub fn is_nil(&self) -> bool {
        matches!(self, Self::Nil)
    }

    #[inline]
    pub fn is_true(&self) -> bool {
        !matches!(self, Self::Nil | Self::Boolean(false))
    }

    pub fn type_name(&self) -> &'static str {
        TYPE_NAMES[self.type_index()]
    }

    pub(super) fn type_index(&self) -> usize {
        match self {
            Self::Nil => 0,
            Self::Boolean(_) => 1,
            Self::Number(_) => 2,
            Self::String(_) => 3,
            Self::Table(_) => 4,
            Self::Function(_) => 5,
            Self::Thread(_) => 6,
            Self::Null => 7,
        }
    }

    /// Whether it can be coerced to a string.
    pub(super) fn is_text(&self) -> bool {
        matches!(self, Self::String(_) | Self::Number(_))
    }

    /// The deterministic substitute for the address of a table, function or thread.
    pub(super) fn identity(&self) -> u32 {
        match *self {
            Self::Table(LuaTable(id)) | Self::Function(LuaFunction(id)) | Self::Thread(LuaThread(id)) => id,
            _ => 0,
        }
    }
}

impl LuaString {
    #[inline]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(super) fn range(&self) -> std::ops::Range<usize> {
        self.start as usize..self.start as usize + self.len()
    }
}

macro_rules! value_from {
    ($($variant:ident($from:ty)),*) => {$(
        impl From<$from> for LuaValue {
            #[inline]
            fn from(value: $from) -> Self {
                Self::$variant(value)
            }
        }
    )*};
}

value_from!(Boolean(bool), Number(f64), String(LuaString), Table(LuaTable), Function(LuaFunction), Thread(LuaThread));
