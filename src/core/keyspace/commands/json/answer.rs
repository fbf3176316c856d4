//! What a command returns for one match or one key.

use crate::keyspace::value::json::{Budget, JsonError, Kind, Node, Number, unescape};
use crate::protocol::resp::reply::ReplyWriter;

#[derive(Debug)]
pub enum Answer<'a> {
    Null,
    Integer(i64),
    Number(Number),
    Text(&'a [u8]),
    /// The text of a value.
    Value(Node<'a>),
    /// The text of an array with this one element.
    Wrapped(Node<'a>),
    Built(Vec<u8>),
    /// The names in an object.
    Names(Node<'a>),
    /// A value as nested RESP arrays.
    Tree(Node<'a>),
}

impl<'a> Answer<'a> {
    pub const fn count(count: usize) -> Self {
        Self::Integer(count as i64)
    }

    pub fn names(object: Node<'a>, budget: &mut Budget) -> Result<Self, JsonError> {
        budget.output(object.text_len())?;
        budget.handle(object.count())?;
        Ok(Self::Names(object))
    }

    pub fn tree(node: Node<'a>, budget: &mut Budget) -> Result<Self, JsonError> {
        budget.output(node.text_len())?;
        charge_for_tree(node, budget)?;
        Ok(Self::Tree(node))
    }

    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Null => reply.null(),
            Self::Integer(integer) => reply.integer(*integer),
            Self::Number(number) => write_number(*number, reply),
            Self::Text(text) => reply.bulk(text),
            Self::Value(node) if node.is_split() => reply.bulk_of(&node.parts()),
            Self::Value(node) => reply.bulk(node.flat()),
            Self::Wrapped(node) if node.is_split() => {
                reply.bulk_of(&[&[&b"["[..]], &node.parts()[..], &[b"]"]].concat())
            }
            Self::Wrapped(node) => reply.bulk_of(&[b"[", node.flat(), b"]"]),
            Self::Built(text) => reply.bulk(text),
            Self::Names(object) => {
                reply.array(object.count());
                object.children().for_each(|member| reply.bulk(&unescape(member.name())));
            }
            Self::Tree(node) => write_tree(*node, reply),
        }
    }
}

pub fn write_all(answers: &[Answer<'_>], reply: &mut ReplyWriter<'_>) {
    reply.array(answers.len());
    answers.iter().for_each(|answer| answer.write(reply));
}

/// RESP has no integers above `i64::MAX`, so these are sent as doubles with all their digits.
fn write_number(number: Number, reply: &mut ReplyWriter<'_>) {
    match number {
        Number::Integer(integer) => match i64::try_from(integer) {
            Ok(integer) => reply.integer(integer),
            Err(_) => reply.written_double(integer.to_string().as_bytes()),
        },
        Number::Float(float) => reply.double(float),
    }
}

fn charge_for_tree(node: Node<'_>, budget: &mut Budget) -> Result<(), JsonError> {
    if !node.is_container() {
        return budget.handle(1);
    }
    budget.scan(node.text_len())?;
    node.children().try_for_each(|child| charge_for_tree(child, budget))
}

fn write_tree(node: Node<'_>, reply: &mut ReplyWriter<'_>) {
    match node.kind() {
        Kind::Null => reply.null(),
        Kind::Boolean => reply.simple(if node.flat() == b"true" { "true" } else { "false" }),
        Kind::Number => node.number().map_or(Answer::Null, Answer::Number).write(reply),
        Kind::String => reply.bulk(&unescape(node.inside())),
        Kind::Array => {
            reply.array(1 + node.count());
            reply.simple("[");
            node.children().for_each(|element| write_tree(element, reply));
        }
        Kind::Object => {
            reply.array(1 + 2 * node.count());
            reply.simple("{");
            for member in node.children() {
                reply.bulk(&unescape(member.name()));
                write_tree(member, reply);
            }
        }
    }
}
