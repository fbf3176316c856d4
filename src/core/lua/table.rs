//! Tables: an array for the keys 1 to n, and a chained scatter table with Brent's variation for the rest.
//!
//! Keys land in the same positions as in Redis's Lua, and both parts grow at the same points. Scripts depend on this implicitly, through
//! the field order of JSON that they store and compare, and through the length of arrays with holes. The hash function is public and
//! collisions can be forced, so following each chain link costs a step.

use super::meter::{MemoryArea, StepMeter, price, size};
use super::strings::{StringArena, hash_bytes};
use super::{LuaResult, LuaString, LuaTable, LuaValue};

/// Keys above 2 to this power are never in the array.
const ARRAY_BITS_MAX: usize = 26;
const NO_NODE: u32 = u32::MAX;
const FREE_NODE: Node = Node { key: LuaValue::Nil, value: LuaValue::Nil, next: NO_NODE };

#[derive(Clone, Default)]
pub struct TableContents {
    id: u32,
    pub array: Vec<LuaValue>,
    /// Invariant: the length is zero or a power of two.
    nodes: Vec<Node>,
    /// No node from here on is free.
    free_end: u32,
    pub metatable: Option<LuaTable>,
}

/// A removed key stays, with a nil value, so that `next` can continue from it.
#[derive(Clone, Copy)]
struct Node {
    /// Invariant: the hash of a string key is already computed.
    key: LuaValue,
    value: LuaValue,
    next: u32,
}

/// A key's index in a sufficiently long array. For anything but a positive integer, the result is out of range for every array.
#[inline]
fn array_index(key: &LuaValue) -> usize {
    match *key {
        LuaValue::Number(number) if f64::from(number as i32) == number => (number as i32 as usize).wrapping_sub(1),
        _ => usize::MAX,
    }
}

impl TableContents {
    pub fn new(id: LuaTable) -> Self {
        Self { id: id.0, ..Self::default() }
    }

    /// The accounted size.
    pub fn size_bytes(&self) -> usize {
        size::TABLE + self.array.len() * size::VALUE + self.nodes.len() * size::TABLE_NODE
    }

    /// All values that it refers to. That includes removed keys, because lookups compare them.
    pub fn references(&self) -> impl Iterator<Item = LuaValue> {
        let in_nodes = self.nodes.iter().flat_map(|node| [node.key, node.value]);
        self.array.iter().copied().chain(in_nodes).chain(self.metatable.map(LuaValue::Table))
    }

    /// Frees the contents of an unreachable table, and returns their accounted size.
    pub fn clear(&mut self) -> usize {
        std::mem::take(self).size_bytes() - size::TABLE
    }

    /// Resets the table to an earlier copy of itself, without allocating.
    pub fn restore(&mut self, copy: &Self) {
        self.array.clone_from(&copy.array);
        self.nodes.clone_from(&copy.nodes);
        self.free_end = copy.free_end;
    }

    #[inline]
    pub fn get(&self, key: &LuaValue, strings: &StringArena, meter: &StepMeter) -> &LuaValue {
        match self.position(key, strings, meter) {
            Some(index) if index < self.array.len() => &self.array[index],
            Some(position) => &self.nodes[position - self.array.len()].value,
            None => &LuaValue::Nil,
        }
    }

    /// The value of a key that already has an array element or node. Nil may match a free node, so callers check for it.
    #[inline]
    pub fn get_mut(&mut self, key: &LuaValue, strings: &StringArena, meter: &StepMeter) -> Option<&mut LuaValue> {
        let (position, len) = (self.position(key, strings, meter)?, self.array.len());
        Some(if position < len { &mut self.array[position] } else { &mut self.nodes[position - len].value })
    }

    pub fn field(&self, name: &[u8], strings: &StringArena, meter: &StepMeter) -> LuaValue {
        let hash = hash_bytes(name);
        let is_it =
            |key: &LuaValue| matches!(key, LuaValue::String(key) if key.hash == hash && strings.get(*key) == name);
        self.search(self.masked(hash), meter, is_it).map_or(LuaValue::Nil, |node| self.nodes[node].value)
    }

    /// Positions count through the array, then through the nodes.
    #[inline]
    pub fn position(&self, key: &LuaValue, strings: &StringArena, meter: &StepMeter) -> Option<usize> {
        meter.touch(MemoryArea::Table(self.id));
        let index = array_index(key);
        if index < self.array.len() {
            meter.touch(MemoryArea::Array(self.id, index));
            return Some(index);
        }
        Some(self.array.len() + self.node_of(key, strings, meter)?)
    }

    fn node_of(&self, key: &LuaValue, strings: &StringArena, meter: &StepMeter) -> Option<usize> {
        let LuaValue::String(string) = *key else {
            return self.search(self.home(key), meter, |other| strings.same(key, other, meter));
        };
        let hash = strings.hash(string, meter);
        self.search(self.masked(hash), meter, |other| {
            matches!(other, LuaValue::String(other) if other.hash == hash && strings.equal(*other, string, meter))
        })
    }

    #[inline]
    fn search(&self, mut at: usize, meter: &StepMeter, is_it: impl Fn(&LuaValue) -> bool) -> Option<usize> {
        loop {
            let node = self.nodes.get(at)?;
            meter.touch(MemoryArea::Nodes(self.id, at));
            if is_it(&node.key) {
                return Some(at);
            }
            meter.spend(1);
            at = node.next as usize;
        }
    }

    #[inline]
    fn masked(&self, hash: u32) -> usize {
        hash as usize & self.nodes.len().wrapping_sub(1)
    }

    /// The node at which the chain of a key starts.
    fn home(&self, key: &LuaValue) -> usize {
        let modulo = |hash: u32| (hash % (self.nodes.len().saturating_sub(1) as u32 | 1)) as usize;
        match *key {
            LuaValue::String(string) => self.masked(string.hash),
            LuaValue::Boolean(value) => self.masked(value.into()),
            // The bits of NaN differ between CPUs.
            LuaValue::Number(number) if number == 0.0 || number.is_nan() => 0,
            LuaValue::Number(number) => modulo((number.to_bits() as u32).wrapping_add((number.to_bits() >> 32) as u32)),
            _ => modulo(key.identity()),
        }
    }

    /// The first key and value at `position` or later. Moves `position` past them.
    pub fn advance(&self, position: &mut usize, meter: &StepMeter) -> Option<(LuaValue, LuaValue)> {
        let (from, len) = (*position, self.array.len());
        let found = loop {
            let at = *position;
            *position += 1;
            if at < len {
                if !self.array[at].is_nil() {
                    break Some((LuaValue::Number(f64::from(at as u32 + 1)), self.array[at]));
                }
            } else {
                match self.nodes.get(at - len) {
                    Some(node) if node.value.is_nil() => {}
                    node => break node.map(|node| (node.key, node.value)),
                }
            }
        };
        meter.spend(1 + (*position - from) / price::VALUES_PER_STEP);
        found
    }

    /// The `#` operator: an index that has a value while the next one has none.
    pub fn length(&self, strings: &StringArena, meter: &StepMeter) -> usize {
        meter.touch(MemoryArea::Table(self.id));
        let len = self.array.len();
        if self.array.last().is_some_and(LuaValue::is_nil) {
            meter.touch(MemoryArea::Array(self.id, len));
            meter.spend(len.ilog2() as usize / price::VALUES_PER_STEP);
            return bisect(0, len, |index| !self.array[index - 1].is_nil());
        }
        if self.nodes.is_empty() {
            return len;
        }
        let has = |index: usize| meter.charge(1).is_ok() && !self.get(&(index as f64).into(), strings, meter).is_nil();
        let (mut present, mut absent) = (len, len + 1);
        while has(absent) {
            (present, absent) = (absent, absent * 2);
            if absent > i32::MAX as usize {
                return (1..).take_while(|index| has(*index)).count();
            }
        }
        bisect(present, absent, has)
    }

    /// Adds a key that has no array element or node yet, and is neither nil nor NaN.
    pub fn insert(
        &mut self,
        key: LuaValue,
        value: LuaValue,
        strings: &StringArena,
        meter: &mut StepMeter,
    ) -> LuaResult<()> {
        let key = match key {
            LuaValue::String(string) => LuaString { hash: strings.hash(string, meter), ..string }.into(),
            other => other,
        };
        self.place(key, value, meter)
    }

    fn place(&mut self, key: LuaValue, value: LuaValue, meter: &mut StepMeter) -> LuaResult<()> {
        meter.charge(price::NEW_KEY)?;
        loop {
            if let Some(item) = self.array.get_mut(array_index(&key)) {
                *item = value;
                return Ok(());
            }
            if let Some(at) = self.claim_node(self.home(&key), meter) {
                (self.nodes[at].key, self.nodes[at].value) = (key, value);
                return Ok(());
            }
            self.rebuild_for(&key, meter)?;
        }
    }

    /// Allocates a node for a new key, in the chain that starts at `home`. Returns `None` if all nodes are in use.
    fn claim_node(&mut self, home: usize, meter: &StepMeter) -> Option<usize> {
        let occupant = *self.nodes.get(home)?;
        meter.touch(MemoryArea::Nodes(self.id, home));
        if occupant.value.is_nil() {
            return Some(home);
        }
        let free = self.nodes[..self.free_end as usize].iter().rposition(|node| node.key.is_nil())?;
        self.free_end = free as u32;
        let mut previous = self.home(&occupant.key);
        if previous == home {
            self.nodes[free].next = occupant.next;
            // A node with a tolerated nil key looks free. Linked to itself, it would make searches endless.
            self.nodes[home].next = if free == home { NO_NODE } else { free as u32 };
            return Some(free);
        }
        // The occupant belongs to another chain, so move it to the free node.
        while self.nodes.get(previous)?.next as usize != home {
            meter.spend(1);
            meter.touch(MemoryArea::Nodes(self.id, previous));
            previous = self.nodes[previous].next as usize;
        }
        self.nodes[previous].next = free as u32;
        self.nodes[free] = occupant;
        self.nodes[home].next = NO_NODE;
        Some(home)
    }

    /// Rehashes to fit one more key. The array's size becomes the largest power of two that is more than half used.
    fn rebuild_for(&mut self, key: &LuaValue, meter: &mut StepMeter) -> LuaResult<()> {
        meter.charge((self.array.len() + self.nodes.len()) / price::VALUES_PER_STEP)?;
        let in_array = self.array.iter().enumerate().filter(|(_, value)| !value.is_nil()).map(|(index, _)| index);
        let in_nodes = self.nodes.iter().filter(|node| !node.value.is_nil()).map(|node| array_index(&node.key));
        let (mut by_bits, mut keys) = ([0u32; ARRAY_BITS_MAX + 1], 0);
        in_array.chain(in_nodes).chain([array_index(key)]).for_each(|index| {
            keys += 1;
            if let Some(count) = by_bits.get_mut((usize::BITS - index.leading_zeros()) as usize) {
                *count += 1;
            }
        });
        let (mut array, mut keys_in_array, mut sum) = (0, 0, 0);
        for (bits, count) in by_bits.iter().enumerate().take_while(|(bits, _)| (1 << bits) / 2 < keys) {
            sum += *count as usize;
            if sum > (1 << bits) / 2 {
                (array, keys_in_array) = (1 << bits, sum);
            }
        }
        self.resize(array, keys - keys_in_array, meter)
    }

    pub fn grow_array(&mut self, len: usize, meter: &mut StepMeter) -> LuaResult<()> {
        if len > self.array.len() { self.resize(len, self.nodes.len(), meter) } else { Ok(()) }
    }

    pub fn resize(&mut self, array: usize, fields: usize, meter: &mut StepMeter) -> LuaResult<()> {
        let nodes = if fields == 0 { 0 } else { fields.next_power_of_two() };
        let added = array.saturating_sub(self.array.len());
        meter.spend(price::ALLOCATION);
        meter.allocate(added * size::VALUE + nodes * size::TABLE_NODE)?;
        let old_nodes = std::mem::replace(&mut self.nodes, vec![FREE_NODE; nodes]);
        self.free_end = nodes as u32;
        if array < self.array.len() {
            let cut = self.array.split_off(array);
            self.array.shrink_to_fit();
            meter.release(cut.len() * size::VALUE);
            for (offset, value) in cut.into_iter().enumerate().filter(|(_, value)| !value.is_nil()) {
                self.place(LuaValue::Number((array + offset + 1) as f64), value, meter)?;
            }
        } else {
            self.array.reserve_exact(added);
            self.array.resize(array, LuaValue::Nil);
        }
        meter.release(old_nodes.len() * size::TABLE_NODE);
        let mut kept = old_nodes.iter().rev().filter(|node| !node.value.is_nil());
        kept.try_for_each(|node| self.place(node.key, node.value, meter))
    }
}

fn bisect(mut present: usize, mut absent: usize, has: impl Fn(usize) -> bool) -> usize {
    while absent - present > 1 {
        let middle = (present + absent) / 2;
        if has(middle) { present = middle } else { absent = middle }
    }
    present
}
