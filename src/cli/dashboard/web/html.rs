//! Renders the dashboard's pages as HTML. Everything works without JavaScript, and maud escapes all interpolated values.
//!
//! Links are relative, so that a reverse proxy can serve the dashboard under a path prefix.

use maud::{DOCTYPE, Html, html};

use super::preview::{self, EditPreview, ProposedEdit};
use super::runbooks::{Manual, ManualPage};
use super::{graphs, map};
use crate::cli::dashboard::overview::Overview;
use crate::cli::dashboard::overview::poller::SeenCluster;
use crate::cli::dashboard::overview::tables::{SHARDS_SHOWN, TextTable};
use crate::cli::dashboard::overview::text::EVENTS_FIRST;
use crate::cli::dashboard::overview::timeline::Timeline;
use crate::cli::diagnosis::sheet::TROUBLES_SHOWN;
use crate::cli::diagnosis::sheet::more_troubles;
use crate::cli::diagnosis::troubles::Trouble;
use crate::cli::diagnosis::{Finding, Severity};
use crate::cli::status::figures::{age, time};
use crate::protocol::prose::count_of;

/// The reload interval when JavaScript is disabled.
const RELOAD_SECONDS: u32 = 2;
/// A table with more columns takes the whole width, and on a phone each of its rows is a card.
const NARROW_COLUMNS_MAX: usize = 6;

const fn class(severity: Severity) -> &'static str {
    match severity {
        Severity::Fine => "fine",
        Severity::Warning => "warning",
        Severity::Critical => "critical",
    }
}

/// The layout that all pages share. `top` is the relative path to the dashboard's root.
fn frame(title: &str, top: &str, head: &Html, main: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " \u{b7} Pontoon" }
                link rel="stylesheet" href={ (top) "page.css" };
                link rel="icon" href={ (top) "icon.svg" };
                script defer src={ (top) "page.js" } {}
                (head)
            }
            body {
                nav {
                    a.name href=(top) { "Pontoon" }
                    a href=(top) { "Now" }
                    a href={ (top) "history" } { "History" }
                    a href={ (top) "edit" } { "File" }
                    a href={ (top) "operations/dashboard" } { "Help" }
                }
                (main)
            }
        }
    }
}

/// The live overview. `is_still` disables refreshing, so that text can be read and copied.
pub fn now(overview: &Overview, timeline: &Timeline, find: &str, is_still: bool) -> Html {
    let address = format!("./?{}", form_urlencoded::Serializer::new(String::new()).append_pair("find", find).finish());
    let head = html! {
        @if !is_still { noscript { meta http-equiv="refresh" content={ (RELOAD_SECONDS) "; url=" (address) }; } }
    };
    let tables = overview.tables(find);
    let main = html! {
        p #stale.paused[is_still] role="alert" hidden[!is_still] {
            @if is_still { "Paused at " (time(overview.at_ms, overview.at_ms)) " UTC. The cluster may have changed since." }
        }
        main data-live=[(!is_still).then_some(&address)] {
            header {
                h1 { (overview.heading) }
                p.quiet {
                    time { (time(overview.at_ms, overview.at_ms)) " UTC" } " "
                    @if is_still { a href=(address) { "resume" } } @else { a href={ (address) "&still" } { "pause" } }
                }
            }
            (answers(overview, is_still))
            @if overview.load.is_some() { (graphs::section(timeline, overview.at_ms)) }
            form #find action="./#find" role="search" {
                input type="search" name="find" value=(find) placeholder="A shard or a node" aria-label="Find a shard or a node";
                button { "Find" }
            }
            div.tables { @for table in &tables { (self::table(table)) } }
            section #remarks {
                @if !overview.remarks.is_empty() { h2 { "Also" } }
                ul { @for remark in overview.remarks.iter().take(SHARDS_SHOWN) { li { (with_code(remark)) } } }
            }
        }
    };
    let title = match overview.troubles.len() {
        _ if is_still => "Paused".to_owned(),
        0 => overview.clients.word.to_owned(),
        count => format!("{}, {}", overview.clients.word, count_of(count, "trouble")),
    };
    frame(&title, "./", &head, &main)
}

/// Renders the answers to the overview's five questions. A paused page does not claim that anything is fine.
fn answers(overview: &Overview, is_still: bool) -> Html {
    let now_ms = overview.at_ms;
    let is_unknown = |severity| is_still && severity == Severity::Fine;
    let tone = |severity| if is_unknown(severity) { "unknown" } else { class(severity) };
    let finding = |id: &str, Finding { severity, word, says, .. }: &Finding| {
        let word = if is_unknown(*severity) { "PAUSED" } else { word };
        html! { dd id=(id) { strong class={ "word " (tone(*severity)) } { (word) } " " (says) } }
    };
    html! {
        dl class={ "answers " (tone(overview.severity().max(overview.clients.severity))) } {
            dt { "Clients" } (finding("clients", &overview.clients))
            dt { "Data" } (finding("data", &overview.data))
            dt { "Do" }
            dd #troubles {
                @if overview.troubles.is_empty() { (overview.calm_advice()) }
                @for it in overview.troubles.iter().take(TROUBLES_SHOWN) { (trouble(it, now_ms)) }
                @if overview.troubles.len() > TROUBLES_SHOWN { p { (more_troubles(overview.troubles.len() - TROUBLES_SHOWN)) } }
            }
            @if !overview.events.is_empty() {
                dt { "Recent" }
                dd #before { ul.pieces {
                    @for event in overview.events.iter().take(EVENTS_FIRST) {
                        li { time.quiet { (time(event.at_ms, now_ms)) } " " (event.says) }
                    }
                } }
            }
            @if !overview.slots.spans().is_empty() {
                dt { "Slots" } dd #slots { (map::picture("map", &overview.slots)) }
            }
            dt { "Load" } dd #load { ul.pieces { @for maker in overview.load_makers() { li { (maker) } } } }
        }
    }
}

fn trouble(trouble: &Trouble, now_ms: u64) -> Html {
    html! {
        div class={ "trouble " (class(trouble.severity)) } data-kind=(trouble.kind.name()) {
            p {
                (trouble.says)
                @if let Some(since) = trouble.since_ms {
                    " " span.quiet { "(for " (age(now_ms.saturating_sub(since))) ", since " (time(since, now_ms)) ")" }
                }
            }
            p.advice { (with_code(&trouble.advice)) " " a href=(trouble.page) { (trouble.kind.name()) } }
        }
    }
}

/// Renders text between backticks as code.
fn with_code(text: &str) -> Html {
    html! { @for (number, piece) in text.split('`').enumerate() { @if number % 2 == 1 { code { (piece) } } @else { (piece) } } }
}

fn table(table: &TextTable) -> Html {
    let is_wide = table.columns.len() > NARROW_COLUMNS_MAX
        || ["shards", "processes", "placement", "slow", "events"].contains(&table.id);
    html! {
        section.wide[is_wide] id=(table.id) {
            h2 { (table.title) }
            @if !table.rows.is_empty() {
                table {
                    thead { tr { @for (title, has_numbers) in &table.columns { th.number[*has_numbers] scope="col" { (title) } } } }
                    tbody {
                        @for (severity, cells) in &table.rows {
                            tr class=(class(*severity)) {
                                @for (cell, (title, has_numbers)) in cells.iter().zip(&table.columns) {
                                    td.number[*has_numbers] data-title=(title) { (cell) }
                                }
                            }
                        }
                    }
                }
            }
            @if let Some(note) = &table.note { p.quiet { (note) } }
        }
    }
}

pub fn history(events: &TextTable) -> Html {
    frame("History", "./", &html! {}, &html! { main { (table(events)) } })
}

/// A runbook or another page of the manual.
pub fn manual(page: &ManualPage, manual: Manual) -> Html {
    frame(page.title(), page.top(), &html! {}, &html! { main.manual { (page.markup(manual)) } })
}

/// The page with the accepted file, and the preview of an edit.
pub fn edit(cluster: &SeenCluster, edit: Option<&ProposedEdit>, tried: Option<&anyhow::Result<EditPreview>>) -> Html {
    let (command, text) = match edit {
        Some(ProposedEdit::Text(text)) => ("", Ok(text.clone())),
        Some(ProposedEdit::Command(command)) => (&**command, preview::draft(cluster)),
        None => ("", preview::draft(cluster)),
    };
    let main = html! {
        main {
            @match tried {
                Some(Ok(trial)) => (outcome(trial)),
                Some(Err(error)) => section #trial { h2 { "Invalid edit" } pre.critical { (format!("{error:#}")) } },
                None => {}
            }
            section {
                h2 { "Try an edit" }
                p.quiet { "This is only a preview. The dashboard changes nothing." }
                @if matches!(cluster, SeenCluster::Nodes(..)) {
                    form action="edit" {
                        label for="command" { code { "pontoon reshard" } }
                        input #command name="command" value=(command) placeholder="add-shard c --nodes n1,n2,n3"
                            autocapitalize="off" spellcheck="false";
                        button { "Try" }
                    }
                }
                @if let Ok(text) = &text {
                    details open[!matches!(cluster, SeenCluster::Nodes(..)) || matches!(edit, Some(ProposedEdit::Text(_)))] {
                        summary { "Edit the whole file" }
                        form.file action="edit" method="post" {
                            // Browsers drop a leading newline in a `textarea`.
                            textarea name="file" rows="20" aria-label="shards.toml" autocapitalize="off" spellcheck="false" { "\n" (text) }
                            button { "Try" }
                        }
                    }
                }
            }
            section #file {
                h2 { "The accepted file" }
                @match preview::shown_file(cluster) {
                    Ok(text) => { p.quiet { "Passwords and their hashes are not shown." } pre { (text) } }
                    Err(error) => p.critical { (format!("{error:#}")) },
                }
            }
        }
    };
    frame("File", "./", &html! {}, &main)
}

fn outcome(trial: &EditPreview) -> Html {
    html! {
        section #trial {
            @match &trial.says {
                Err(reason) => { h2 { "It cannot be applied now" } pre.critical { (reason) } }
                Ok(plan) => {
                    h2 { "Before" } (map::picture("map-before", &trial.before))
                    h2 { "After" } (map::picture("map-after", &trial.after))
                    h2 { "What the change involves" } pre { (plan) }
                    h2 { "To apply it" }
                    @match &trial.command {
                                                Some(command) => pre #type { (command) },
                        None => p {
                            "Make the same edit in " code { "shards.toml" } ", and set " code #version { (trial.version_lines) }
                            " there. " code { "pontoon plan" } " checks it once more."
                        },
                    }
                    @if let Some(changes) = &trial.changes { p.quiet { "That changes these lines:" } pre #changes { (changes) } }
                }
            }
        }
    }
}
