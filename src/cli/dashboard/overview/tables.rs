//! The tables of an overview as text cells, rendered by both the web page and the terminal.

use std::cmp::Reverse;

use super::events::ClusterEvent;
use super::indexes::IndexesLine;
use super::placement::PlacementLine;
use super::{Overview, ProcessLine, ShardLine};
use crate::cli::diagnosis::Severity;
use crate::cli::diagnosis::load::{ClusterLoad, PlacedHotKey, ProxiedSlow, Rates};
use crate::cli::status::databases::DatabaseStatus;
use crate::cli::status::figures::{age, grouped, grouped_if_known, latency, share, time};
use crate::protocol::prose::size;
use crate::topology::compact::CompactSort;

/// The maximum number of shards or processes shown. Others can be found by searching for their names.
pub const SHARDS_SHOWN: usize = 50;
/// The maximum number of rows in the other tables.
const ROWS_SHOWN: usize = 10;
/// The title prefix that marks a numeric column.
const NUMBERS: char = '#';
const SECOND_US: u64 = 1_000_000;

#[derive(Debug)]
pub struct TextTable {
    /// The table's identifier, used as its HTML `id`.
    pub id: &'static str,
    pub title: &'static str,
    /// Each column's title, and whether it is numeric. Columns that are empty in all rows are omitted.
    pub columns: Vec<(&'static str, bool)>,
    /// Each row's severity and cells.
    pub rows: Vec<(Severity, Vec<String>)>,
    /// A note on omitted rows, or on why the table is empty.
    pub note: Option<String>,
}

impl TextTable {
    fn new<const N: usize>(
        (id, title): (&'static str, &'static str),
        columns: [&'static str; N],
        rows: impl Iterator<Item = (Severity, [String; N])>,
    ) -> Self {
        let rows: Vec<_> = rows.collect();
        let used: Vec<usize> = (0..N).filter(|at| rows.iter().any(|(_, cells)| !cells[*at].is_empty())).collect();
        let column = |at: &usize| (columns[*at].trim_start_matches(NUMBERS), columns[*at].starts_with(NUMBERS));
        let row = |(severity, mut cells): (Severity, [String; N])| {
            (severity, used.iter().map(|at| std::mem::take(&mut cells[*at])).collect())
        };
        Self {
            id,
            title,
            columns: used.iter().map(column).collect(),
            rows: rows.into_iter().map(row).collect(),
            note: None,
        }
    }

    fn or_else(self, note: &str) -> Self {
        Self { note: self.rows.is_empty().then(|| note.to_owned()), ..self }
    }

    /// Adds a note if not all of the `found` rows are shown, or if there are none.
    fn of_all(self, found: usize, find: &str) -> Self {
        let note = match (found, find) {
            (0, "") => "none".to_owned(),
            (0, find) => format!("none has \"{find}\" in its name"),
            (found, _) if found > self.rows.len() => {
                format!(
                    "the {} least healthy of {}; search for the others by name",
                    self.rows.len(),
                    grouped(found as u64)
                )
            }
            _ => return self,
        };
        Self { note: Some(note), ..self }
    }
}

/// Searches ignore case.
fn contains(name: &str, find: &str) -> bool {
    name.to_lowercase().contains(&find.to_lowercase())
}

/// Whether a label such as `n1 (0)` is about this name.
fn is_about(label: &str, find: &str) -> bool {
    label.split(' ').next().is_some_and(|name| name.eq_ignore_ascii_case(find))
}

impl Overview {
    /// All tables. Shards and processes are limited to those whose name contains `find`, plus the shards on the node of that name.
    pub fn tables(&self, find: &str) -> Vec<TextTable> {
        let has_disk = self.processes.iter().any(|line| line.store.is_some());
        let mut tables = vec![shards(&self.shards, find, has_disk), processes(&self.processes, find)];
        tables.extend(has_disk.then(|| stores(&self.processes, find)));
        tables.extend((!self.placement.is_empty()).then(|| placement(&self.placement, find)));
        tables.extend((!self.databases.is_empty()).then(|| databases(&self.databases)));
        tables.extend(self.indexes.as_ref().map(indexes));
        if let Some(load) = &self.load {
            tables.extend([hot_keys(load), big_keys(load, self.lacks_shards), commands(load)]);
            tables.extend((!load.users.is_empty() || !load.user_node_us.is_empty()).then(|| users(load)));
            tables.extend([
                slow(load, self.at_ms),
                history(&self.events[..self.events.len().min(ROWS_SHOWN)], self.at_ms),
            ]);
        }
        tables
    }

    /// Short descriptions of the top sources of load.
    pub fn load_makers(&self) -> Vec<String> {
        let Some(load) = &self.load else {
            return vec!["proxies in front of Redis servers report this in their metrics and in INFO".to_owned()];
        };
        let part = |rate| share(rate, load.all.requests_per_second);
        let key = load.hot_keys.first().map(|it| {
            format!("key {} {}", key_name(&it.key.key), part(it.key.reads_per_second + it.key.writes_per_second))
        });
        let user =
            load.users.iter().max_by_key(|(_, rate)| **rate).map(|(name, rate)| format!("user {name} {}", part(*rate)));
        let costliest = load.user_node_us.iter().max_by_key(|(_, us)| **us).filter(|(_, us)| **us >= SECOND_US / 100);
        let costliest = costliest.map(|(name, us)| format!("user {name} {} of a CPU", cpu_share(*us)));
        let command = busiest(load.commands.iter()).into_iter().next();
        let command =
            command.map(|(name, rates)| format!("{} {}", command_name(name), part(rates.requests_per_second)));
        let shard = busiest(load.shards.iter()).into_iter().next().filter(|_| self.shards.len() > 2);
        // A request over several shards counts for each.
        let parts = load.shards.values().map(|rates| rates.requests_per_second).sum();
        let shard = shard.map(|(name, rates)| format!("shard {name} {}", share(rates.requests_per_second, parts)));
        let busy = [key, user, command, shard].into_iter().flatten().filter(|_| load.all.requests_per_second > 0);
        let mut all: Vec<String> = costliest.into_iter().chain(busy).collect();
        if all.is_empty() {
            all.push(or_unknown(load, "no requests").to_owned());
        }
        all.extend(
            load.big_keys.first().map(|it| format!("big: {}, a {} of {}", key_name(&it.key), it.kind, size(it.bytes))),
        );
        all
    }
}

/// The note for an empty list, unless the list may be empty only because requests are missing from the reports.
const fn or_unknown(load: &ClusterLoad, note: &'static str) -> &'static str {
    match (load.complete, load.all.is_partial) {
        (false, _) => "unknown: no proxy has reported, or not all",
        (true, true) => "unknown while requests have to wait",
        (true, false) => note,
    }
}

fn busiest<'a, K>(all: impl Iterator<Item = (K, &'a Rates)>) -> Vec<(K, &'a Rates)> {
    let mut all: Vec<_> = all.collect();
    all.compact_sort_by_key(|(_, rates)| Reverse(rates.requests_per_second));
    all
}

/// Formats a key, so that the empty key is visible too.
fn key_name(text: &str) -> String {
    if text.is_empty() { "\"\"" } else { text }.to_owned()
}

/// Formats a command name as clients write it.
fn command_name(name: &str) -> String {
    name.replace('|', " ").to_uppercase()
}

/// Requests, p50, p99 and errors.
fn rate_cells(rates: Option<Rates>) -> [String; 4] {
    let time = |us: Option<u64>| us.map_or_else(|| "-".to_owned(), latency);
    rates.map_or_else(Default::default, |it| {
        [grouped_if_known(it.requests()), time(it.p50_us), time(it.p99_us), grouped_if_known(it.errors())]
    })
}

fn shards(lines: &[ShardLine], find: &str, has_disk: bool) -> TextTable {
    let is_on = |line: &ShardLine| line.replicas.split(", ").any(|replica| is_about(replica, find));
    let mut found: Vec<&ShardLine> = lines.iter().filter(|line| contains(&line.name, find) || is_on(line)).collect();
    found.compact_sort_by_key(|line| !line.name.eq_ignore_ascii_case(find));
    let row = |line: &&ShardLine| {
        let [requests, p50, p99, errors] = rate_cells(line.rates);
        let (keys, bytes) = line.holds.map(|(keys, bytes)| (grouped(keys), size(bytes))).unwrap_or_default();
        let leader = line.leader.clone().unwrap_or_else(|| "none".to_owned());
        let ShardLine { name, slots, moves, replicas, cpu, .. } = line;
        let positive = |figure: u64| Some(figure).filter(|figure| *figure > 0);
        (
            line.severity,
            [
                name.clone(),
                slots.clone(),
                moves.clone(),
                leader,
                replicas.clone(),
                requests,
                p50,
                p99,
                errors,
                keys,
                bytes,
                or_empty(positive(cpu.cpu_percent).map(|percent| format!("{percent}%"))),
                or_empty(positive(cpu.slow_reads + cpu.slow_writes).map(grouped)),
            ],
        )
    };
    let columns = [
        "shard",
        "#slots",
        "moves",
        "leader",
        "replicas (behind)",
        "#requests/s",
        "#p50",
        "#p99",
        "#errors/s",
        "#keys",
        if has_disk { "#data" } else { "#memory" },
        "#CPU",
        "#slow commands",
    ];
    TextTable::new(("shards", "Shards"), columns, found.iter().take(SHARDS_SHOWN).map(row)).of_all(found.len(), find)
}

/// Lists the nodes that `find` names, those in the zone of that name, and those with a replica of that shard.
fn placement(lines: &[PlacementLine], find: &str) -> TextTable {
    let has_shard = |line: &PlacementLine| line.leads.iter().chain(&line.follows).any(|name| is_about(name, find));
    let mut found = Vec::from_iter(
        lines
            .iter()
            .filter(|line| contains(&line.node, find) || line.zone.eq_ignore_ascii_case(find) || has_shard(line)),
    );
    if found.len() > SHARDS_SHOWN {
        found.compact_sort_by_key(|line| Reverse(line.severity));
    }
    let listed = |names: &[String]| match names.split_at_checked(SHARDS_SHOWN) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => names.join(", "),
    };
    let row = |line: &&PlacementLine| {
        (
            line.severity,
            [line.node.clone(), line.zone.clone(), line.host.clone(), listed(&line.leads), listed(&line.follows)],
        )
    };
    let rows = found.iter().take(SHARDS_SHOWN).map(row);
    TextTable::new(("placement", "Replicas"), ["node", "zone", "host", "leads", "follows"], rows)
        .of_all(found.len(), find)
}

fn processes(lines: &[ProcessLine], find: &str) -> TextTable {
    let found: Vec<&ProcessLine> = lines.iter().filter(|line| contains(&line.name, find)).collect();
    let row = |line: &&ProcessLine| {
        let ProcessLine {
            name,
            part,
            severity,
            address,
            state,
            work,
            memory,
            store: _,
            disk_free,
            threads,
            longest_turn,
            release,
        } = line;
        (
            *severity,
            [name, *part, address, state, work, memory, disk_free, release, threads, longest_turn].map(str::to_owned),
        )
    };
    let columns = [
        "process",
        "role",
        "address",
        "state",
        "work",
        "#memory",
        "#disk free",
        "release",
        "#threads",
        "#longest turn",
    ];
    TextTable::new(("processes", "Processes"), columns, found.iter().take(SHARDS_SHOWN).map(row))
        .of_all(found.len(), find)
}

fn stores(lines: &[ProcessLine], find: &str) -> TextTable {
    let found = || lines.iter().filter(|line| contains(&line.name, find)).filter_map(|line| Some((line, line.store?)));
    let rows = found().take(SHARDS_SHOWN).map(|(line, store)| {
        let cells = [
            line.name.clone(),
            format!("{} of {}", size(store.data_bytes), size(store.data_limit_bytes)),
            format!("{}%", store.resident_percent()),
            store.counts.hit_percent().map_or_else(|| "-".to_owned(), |percent| format!("{percent}%")),
            store.counts.mean_fetch_us().map_or_else(|| "-".to_owned(), latency),
            size(store.file_bytes),
            grouped(store.runs),
        ];
        (if store.is_thrashing || store.is_behind { Severity::Warning } else { Severity::Fine }, cells)
    });
    let columns = ["node", "#data", "#in memory", "#hit rate", "#fetch time", "#files", "#runs"];
    TextTable::new(("stores", "Data on disk"), columns, rows).of_all(found().count(), find)
}

fn indexes(IndexesLine { names, sum }: &IndexesLine) -> TextTable {
    let unnamed = sum.defined.saturating_sub(names.len() as u64);
    let more = (unnamed > 0 && !names.is_empty()).then(|| format!(" and {unnamed} more"));
    let if_any = |count: u64| or_empty((count > 0).then(|| grouped(count)));
    let cells = [
        grouped(sum.defined),
        names.join(", ") + &more.unwrap_or_default(),
        grouped(sum.documents),
        size(sum.bytes),
        if_any(sum.rejected),
        if_any(sum.stale_slots),
        if_any(sum.unlinked_vectors),
    ];
    let columns = ["#indexes", "names", "#documents", "#memory", "#rejected", "#slots to index", "#vectors to link"];
    TextTable::new(("indexes", "Search indexes"), columns, first(std::iter::once(cells)))
}

/// The first rows of a table whose rows have no severity.
fn first<const N: usize>(rows: impl Iterator<Item = [String; N]>) -> impl Iterator<Item = (Severity, [String; N])> {
    rows.take(ROWS_SHOWN).map(|cells| (Severity::Fine, cells))
}

fn or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Formats a database number. It is empty for database 0, the only one that most clusters use.
fn database(number: u8) -> String {
    or_empty(Some(number).filter(|number| *number > 0))
}

fn hot_keys(load: &ClusterLoad) -> TextTable {
    let row = |PlacedHotKey { key, shard }: &PlacedHotKey| {
        let (reads, writes) = (key.reads_per_second, key.writes_per_second);
        let part = share(reads + writes, load.all.requests_per_second);
        [key_name(&key.key), database(key.database), or_empty(shard.as_ref()), grouped(reads), grouped(writes), part]
    };
    let columns = ["key", "#database", "shard", "#reads/s", "#writes/s", "#share"];
    TextTable::new(("hot", "Hot keys"), columns, first(load.hot_keys.iter().map(row)))
        .or_else(or_unknown(load, "no hot keys"))
}

fn big_keys(load: &ClusterLoad, lacks_shards: bool) -> TextTable {
    let rows = load.big_keys.iter();
    let rows = rows.map(|it| {
        [key_name(&it.key), database(it.database), or_empty(it.shard.as_ref()), it.kind.clone(), size(it.bytes)]
    });
    let columns = ["key", "#database", "shard", "type", "#size"];
    let note = if lacks_shards { "unknown: not all shards have reported" } else { "no key is 1 MiB or larger" };
    TextTable::new(("big", "Big keys"), columns, first(rows)).or_else(note)
}

fn commands(load: &ClusterLoad) -> TextTable {
    let row = |(name, rates): (&String, &Rates)| {
        let [requests, p50, p99, errors] = rate_cells(Some(*rates));
        [command_name(name), requests, p50, p99, errors]
    };
    let columns = ["command", "#requests/s", "#p50", "#p99", "#errors/s"];
    let rows = busiest(load.commands.iter()).into_iter().map(row);
    TextTable::new(("commands", "Commands"), columns, first(rows)).or_else(or_unknown(load, "no requests"))
}

fn databases(all: &[DatabaseStatus]) -> TextTable {
    let row = |it: &DatabaseStatus| {
        let place = it.shard.as_ref().map_or_else(|| "spread".to_owned(), ToString::to_string);
        let (bytes, quota) = (or_empty(it.bytes.map(size)), or_empty(it.quota_bytes.map(size)));
        let eviction = if it.is_evicted { "yes" } else { "" };
        (Severity::Fine, [it.number.to_string(), place, grouped(it.keys), bytes, quota, eviction.to_owned()])
    };
    let columns = ["#database", "shard", "#keys", "#size", "#quota", "may lose keys"];
    TextTable::new(("databases", "Databases"), columns, all.iter().map(row))
}

/// Formats microseconds per second as a share of one CPU, which may exceed 100%.
fn cpu_share(microseconds: u64) -> String {
    format!("{}%", (microseconds * 100).div_ceil(SECOND_US))
}

/// Those that keep the nodes busy come first, and then those with the most requests.
fn users(load: &ClusterLoad) -> TextTable {
    let names: std::collections::BTreeSet<&String> = load.users.keys().chain(load.user_node_us.keys()).collect();
    let figures = |name| (name, load.user_node_us.get(name).copied(), load.users.get(name).copied().unwrap_or(0));
    let mut users = Vec::from_iter(names.into_iter().map(figures));
    users.compact_sort_by_key(|(_, node_us, rate)| Reverse((node_us.unwrap_or(0) / (SECOND_US / 100), *rate)));
    let rows = users.into_iter().map(|(name, node_us, rate)| {
        [name.clone(), grouped(rate), share(rate, load.all.requests_per_second), or_empty(node_us.map(cpu_share))]
    });
    TextTable::new(("users", "Users"), ["user", "#requests/s", "#share", "#node CPU"], first(rows))
}

fn slow(load: &ClusterLoad, now_ms: u64) -> TextTable {
    // Collapse similar requests, or one stalled pipeline would fill the table.
    let are_alike = |one: &ProxiedSlow, other: &ProxiedSlow| {
        let [one, other] = [one, other]
            .map(|ProxiedSlow { request: it, .. }| (it.at_ms / 1000, &it.command, &it.shard, &it.waited_for, &it.user));
        one == other
    };
    let row = |alike: &[ProxiedSlow]| {
        let ProxiedSlow { request, proxy } = alike.iter().max_by_key(|it| it.request.took_us).unwrap_or(&alike[0]);
        let (at, took, more) =
            (time(request.at_ms, now_ms), latency(request.took_us), Some(alike.len() - 1).filter(|more| *more > 0));
        let (key, shard) = (or_empty(request.key.as_deref().map(key_name)), or_empty(request.shard.as_ref()));
        let (command, waited_for) = (command_name(&request.command), request.waited_for.clone());
        let user = or_empty(request.user.as_ref());
        [at, took, command, key, shard, waited_for, request.client.clone(), user, proxy.clone(), or_empty(more)]
    };
    let columns = ["at", "#took", "command", "key", "shard", "waited for", "client", "user", "proxy", "#similar"];
    TextTable::new(
        ("slow", "Slow requests"),
        columns,
        load.slow.chunk_by(are_alike).map(|alike| (Severity::Fine, row(alike))),
    )
    .or_else(or_unknown(load, "none"))
}

pub fn history(events: &[ClusterEvent], now_ms: u64) -> TextTable {
    let row = |event: &ClusterEvent| {
        let ago = age(now_ms.saturating_sub(event.at_ms));
        (Severity::Fine, [time(event.at_ms, now_ms), ago, event.says.clone(), event.node.to_string()])
    };
    TextTable::new(("events", "Events"), ["at", "#age", "event", "seen by"], events.iter().map(row))
        .or_else("no node reports any events")
}
