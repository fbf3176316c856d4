//! Reads the definitions of a server's search indexes, and creates them in the cluster (docs/guides/search.md).
//!
//! Invariant: whatever `FT.INFO` reports of a definition is in its arguments, so that the cluster refuses an option that
//! it does not know.

use anyhow::{Context, Result};

use super::account::SEARCH_INDEX;
use super::connection::is_refusal;
use super::job::ImportJob;
use super::redis::server::RedisMaster;
use crate::net::resp_client::{ErrorReply, RespConnection, RespValue};
use crate::protocol::search::{Definition, errors};
use crate::topology::TargetDatabase;

pub const UNREPORTED: &str = "FT.INFO shows neither aliases nor SKIPINITIALSCAN: add any aliases with FT.ALIASADD";

type Words = Vec<Vec<u8>>;

#[derive(Debug)]
pub struct ServerIndex {
    pub name: Vec<u8>,
    /// The arguments of `FT.CREATE` that follow the name.
    arguments: Words,
    pub has_synonyms: bool,
}

fn word_of(value: &RespValue) -> Vec<u8> {
    match value {
        RespValue::Text(text) => text.clone(),
        RespValue::Integer(number) => number.to_string().into(),
        _ => Vec::new(),
    }
}

fn items(value: Option<&RespValue>) -> &[RespValue] {
    if let Some(RespValue::List(items)) = value { items } else { &[] }
}

fn counted(option: &str, words: Words) -> Words {
    [vec![option.into(), words.len().to_string().into()], words].concat()
}

fn words_of(value: Option<&RespValue>) -> Words {
    items(value).iter().map(word_of).collect()
}

/// Turns a reply to `FT.INFO` back into arguments.
fn arguments_of(info: &[RespValue]) -> Words {
    let entry =
        |name: &str| info.as_chunks().0.iter().find(|[key, _]| word_of(key) == name.as_bytes()).map(|[_, value]| value);
    let mut words = Words::new();
    for [key, value] in items(entry("index_definition")).as_chunks().0 {
        words.extend(match (&word_of(key)[..], &word_of(value)[..]) {
            (b"key_type", kind) => vec!["ON".into(), kind.into()],
            (b"prefixes", _) => counted("PREFIX", words_of(Some(value))),
            // It only makes `*` faster.
            (b"indexes_all", _) => continue,
            // Older versions report these defaults.
            (b"language_field", b"__language") | (b"score_field", b"__score") | (b"payload_field", b"__payload") => {
                continue;
            }
            (key, value) => vec![key.strip_prefix(b"default_").unwrap_or(key).to_ascii_uppercase(), value.into()],
        });
    }
    words.extend(words_of(entry("index_options")));
    if let listed @ Some(_) = entry("stopwords_list") {
        words.extend(counted("STOPWORDS", words_of(listed)));
    }
    words.push("SCHEMA".into());
    words.extend(items(entry("attributes")).iter().flat_map(|field| field_arguments(words_of(Some(field)))));
    words
}

fn field_arguments(reported: Words) -> Words {
    let mut head = Words::new();
    let mut vector_options = Words::new();
    let mut flags = Words::new();
    let mut reported = reported.into_iter();
    while let Some(key) = reported.next() {
        let mut value = || reported.next().unwrap_or_default();
        match &key[..] {
            b"identifier" | b"type" | b"algorithm" | b"coord_system" => head.push(value()),
            b"attribute" => head.extend(["AS".into(), value()]),
            b"WEIGHT" | b"SEPARATOR" => {
                let value = value();
                if !value.is_empty() {
                    head.extend([key, value]);
                }
            }
            b"data_type" => vector_options.extend(["TYPE".into(), value()]),
            b"M" | [b'a'..=b'z', ..] => vector_options.extend([key.to_ascii_uppercase(), value()]),
            _ => flags.push(key),
        }
    }
    if !vector_options.is_empty() {
        head.push(vector_options.len().to_string().into());
    }
    // Redis reads the options of the type first.
    flags.sort_by_key(|flag| matches!(&flag[..], b"SORTABLE" | b"UNF" | b"NOINDEX"));
    [head, vector_options, flags].concat()
}

/// The reply, or an empty list if the server lacks the command.
fn list_if_known(connection: &mut RespConnection, words: &[&[u8]]) -> Result<Vec<RespValue>> {
    connection.push(words);
    match connection.reply()? {
        RespValue::Error(text) if text.starts_with("ERR unknown command") || text == errors::unsupported(words[0]) => {
            Ok(Vec::new())
        }
        reply => reply.or_error()?.into_list(),
    }
}

impl ServerIndex {
    /// All indexes of a server, by name.
    pub fn read_all(connection: &mut RespConnection) -> Result<Vec<Self>> {
        let mut names = Vec::from_iter(list_if_known(connection, &[b"FT._LIST"])?.iter().map(word_of));
        names.sort_unstable();
        names
            .iter()
            .map(|name| Self::read(connection, name).with_context(|| format!("index {}", name.escape_ascii())))
            .collect()
    }

    fn read(connection: &mut RespConnection, name: &[u8]) -> Result<Self> {
        let arguments = arguments_of(&connection.ask(&[b"FT.INFO", name])?.into_list()?);
        Ok(Self {
            name: name.to_vec(),
            arguments,
            has_synonyms: !list_if_known(connection, &[b"FT.SYNDUMP", name])?.is_empty(),
        })
    }

    pub fn command(&self) -> Words {
        [&["FT.CREATE".into(), self.name.clone()], &self.arguments[..]].concat()
    }

    fn definition(&self) -> Result<Definition, String> {
        Definition::parse(&Vec::from_iter(self.arguments.iter().map(Vec::as_slice)))
    }

    /// Creates it in the cluster, unless it is there. Returns the reason if it is left out.
    fn create(&self, job: &ImportJob) -> Result<Option<String>> {
        if self.has_synonyms {
            return Ok(Some("it has synonyms".to_owned()));
        }
        let refusal = match job.ask(TargetDatabase::FIRST, &self.command()) {
            Err(error) if is_refusal(&error) => error.downcast::<ErrorReply>()?.0,
            created => return created.map(|_| None),
        };
        if refusal != errors::INDEX_EXISTS {
            return Ok(Some(refusal));
        }
        let existing = job.persist(&job.target, &mut None, |connection| Self::read(connection, &self.name))?;
        Ok((existing.definition() != self.definition()).then(|| "the cluster's index of that name differs".to_owned()))
    }
}

/// Creates a server's indexes in the cluster, and records each that is left out. It can be repeated.
pub fn copy_indexes(job: &ImportJob, master: &RedisMaster) -> Result<()> {
    // Only database 0 can have indexes.
    if !job.wants_database(0) {
        return Ok(());
    }
    let read = |connection: &mut RespConnection| {
        // A user that may not search is no obstacle if the server has no such module.
        connection.push(&["INFO", "modules"]);
        let has_search = connection.reply()?.into_text().is_ok_and(|info| info.contains("module:name=search"));
        if has_search { ServerIndex::read_all(connection) } else { Ok(Vec::new()) }
    };
    let indexes = match job.persist(&master.endpoint(), &mut None, read) {
        Err(error) if is_refusal(&error) => {
            return job.leave_out(0, None, &format!("{SEARCH_INDEX}es, if there are any: {error:#}"));
        }
        indexes => indexes?,
    };
    for index in &indexes {
        let reason = if job.map.target(0) != Some(TargetDatabase::FIRST) {
            Some("only database 0 of the cluster can have indexes".to_owned())
        } else if job.takes_everything() {
            index.create(job)?
        } else {
            Some("--match and --db copy no indexes; `pontoon indexes` prints them".to_owned())
        };
        if let Some(reason) = reason {
            job.leave_out(0, None, &format!("{SEARCH_INDEX} {}: {reason}", index.name.escape_ascii()))?;
        }
    }
    if !indexes.is_empty() {
        tracing::warn!("the source has search indexes. {UNREPORTED}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<RespValue> {
        text.split(' ').map(|word| RespValue::Text(word.into())).collect()
    }

    #[test]
    fn every_reported_option_becomes_an_argument() {
        let mut keys = list("key_type JSON filter @n>1 default_score 1 indexes_all false prefixes");
        keys.push(RespValue::List(list("a: b:")));
        let fields = [
            "identifier $.t attribute type type TEXT WEIGHT 2 SORTABLE UNF NOSTEM",
            "identifier $.g attribute g type TAG SEPARATOR  INDEXEMPTY",
            "identifier $.v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim 2 M 8 INDEXMISSING",
        ];
        let entries = [
            ("index_options", list("NOFREQS")),
            ("index_definition", keys),
            ("attributes", fields.map(|it| RespValue::List(list(it))).into()),
            ("stopwords_list", Vec::new()),
        ];
        let info = Vec::from_iter(
            entries.into_iter().flat_map(|(name, items)| [RespValue::Text(name.into()), RespValue::List(items)]),
        );
        assert_eq!(
            String::from_utf8(arguments_of(&info).join(&b' ')).unwrap(),
            "ON JSON FILTER @n>1 SCORE 1 PREFIX 2 a: b: NOFREQS STOPWORDS 0 SCHEMA $.t AS type TEXT WEIGHT 2 NOSTEM \
             SORTABLE UNF $.g AS g TAG INDEXEMPTY $.v AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 M 8 INDEXMISSING"
        );
    }
}
