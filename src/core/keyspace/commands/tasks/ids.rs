//! Task IDs as clients see them. In a [part](crate::protocol::queue_parts) of a queue, a job's ID begins with the part number.

use crate::keyspace::value::TaskId;
use crate::protocol::queue_parts::{PartedName, split_part};

/// Parses and formats the task IDs of one queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueIds<'a> {
    /// The queue's name as clients know it.
    pub queue: &'a [u8],
    /// If the key is a part of a queue: the part number, and the parsed name with the part count.
    pub part: Option<(u32, PartedName<'a>)>,
}

impl<'a> QueueIds<'a> {
    pub fn of(key: &'a [u8]) -> Self {
        let part = PartedName::of(key).and_then(|name| Some((name.part?, name)));
        Self { queue: part.map_or(key, |(_, name)| name.whole), part }
    }

    /// Returns `None` if no task in this queue or part can have the ID.
    pub fn parse(self, text: &[u8]) -> Option<TaskId> {
        match (self.part, text.strip_prefix(b":")) {
            (Some((own, _)), Some(rest)) => {
                let (_, number) = split_part(rest).filter(|(part, _)| *part == own)?;
                TaskId::parse(&text[text.len() - number.len() - 1..])
            }
            (Some((own, name)), None) => TaskId::parse(text).filter(|_| name.part_for(text) == own),
            (None, _) => TaskId::parse(text),
        }
    }

    pub fn text(self, id: &TaskId) -> Vec<u8> {
        match (self.part, id) {
            (Some((part, _)), TaskId::Number(number)) => format!(":{part}:{number}").into_bytes(),
            _ => id.text(),
        }
    }
}
