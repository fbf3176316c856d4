//! Abstract values: each stands for all values that a variable may hold.

/// A set of kinds of values.
pub type Kinds = u16;

/// `nil` or a boolean. No command accepts one as an argument.
pub const NIL: Kinds = 1;
/// The constant [`Value::constant`].
pub const CONSTANT: Kinds = 1 << 1;
/// An item of the table of keys.
pub const KEY: Kinds = 1 << 2;
/// A string that starts with such an item.
pub const EXTENDED_KEY: Kinds = 1 << 3;
/// The table of keys.
pub const KEYS: Kinds = 1 << 4;
/// The table `redis`.
pub const HOST: Kinds = 1 << 5;
/// `redis.call` or `redis.pcall`.
pub const HOST_CALL: Kinds = 1 << 6;
pub const REGISTER_FUNCTION: Kinds = 1 << 7;
/// A closure of [`Value::prototype`].
pub const CLOSURE: Kinds = 1 << 8;
/// A table that only this register refers to. It may contain a closure of [`Value::prototype`].
pub const NEW_TABLE: Kinds = 1 << 9;
/// `pairs` or `ipairs`.
pub const PAIRS: Kinds = 1 << 10;
/// `next`, or the iterator of `ipairs`.
pub const NEXT: Kinds = 1 << 11;
pub const UNPACK: Kinds = 1 << 12;
pub const PCALL: Kinds = 1 << 13;
/// Any value that is not [`TRACKED`].
pub const OTHER: Kinds = 1 << 14;

/// With one of these, code that the analysis does not follow could call commands, or change the keys.
pub const TRACKED: Kinds = KEYS | HOST | HOST_CALL | REGISTER_FUNCTION;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Value {
    pub kinds: Kinds,
    pub constant: Option<u32>,
    pub prototype: Option<u32>,
}

impl Value {
    pub const fn of(kinds: Kinds) -> Self {
        Self { kinds, constant: None, prototype: None }
    }

    pub const fn may_be(self, kinds: Kinds) -> bool {
        self.kinds & kinds != 0
    }

    pub const fn is_only(self, kinds: Kinds) -> bool {
        self.kinds & !kinds == 0
    }

    /// The union of two values, and the closure that it had no room for. The caller must let that one escape.
    pub fn union(self, other: Self) -> (Self, Option<u32>) {
        let differ = |one: Option<u32>, two: Option<u32>| one.zip(two).is_some_and(|(one, two)| one != two);
        let dropped = other.prototype.filter(|_| differ(self.prototype, other.prototype));
        let is_inexact = dropped.is_some() || differ(self.constant, other.constant);
        let kinds = self.kinds | other.kinds | if is_inexact { OTHER } else { 0 };
        let (constant, prototype) = (self.constant.or(other.constant), self.prototype.or(other.prototype));
        (Self { kinds, constant, prototype }, dropped)
    }
}

/// Arguments or results: the `first` ones, followed by any number of `rest`.
#[derive(Clone, Debug, Default)]
pub struct Values {
    pub first: Vec<Value>,
    pub rest: Value,
}

impl Values {
    pub const fn any_number_of(rest: Value) -> Self {
        Self { first: Vec::new(), rest }
    }

    pub fn get(&self, at: usize) -> Value {
        self.first.get(at).copied().unwrap_or(Value { kinds: self.rest.kinds | NIL, ..self.rest })
    }

    pub fn from(&self, at: usize) -> impl Iterator<Item = Value> {
        self.first.iter().skip(at).copied().chain([self.rest])
    }
}
