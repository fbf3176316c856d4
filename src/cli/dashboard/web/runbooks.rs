//! The runbooks for the alerts, and the manual pages that they link to. They are embedded, since the cluster may have no internet access.

use maud::Html;
use pulldown_cmark::{CowStr, Event, Options, Parser, Tag, TagEnd};

/// A page of `docs/`.
pub struct ManualPage {
    /// Its path under `docs/`, without `.md`.
    pub name: &'static str,
    /// Its Markdown.
    pub text: &'static str,
}

/// The embedded pages. The program supplies them, so that editing a page does not recompile the library.
#[derive(Clone, Copy)]
pub struct Manual(pub &'static [ManualPage]);

impl Manual {
    /// The page at a path, with or without `.md`.
    pub fn find(self, path: &str) -> Option<&'static ManualPage> {
        let name = path.strip_prefix('/')?.trim_end_matches(".md");
        self.0.iter().find(|page| page.name == name)
    }
}

impl ManualPage {
    /// The relative path from this page to the dashboard's root.
    pub fn top(&self) -> &'static str {
        if self.name.contains('/') { "../" } else { "./" }
    }

    /// The title, taken from the first line.
    pub fn title(&self) -> &'static str {
        self.text.lines().next().unwrap_or_default().trim_start_matches("# ")
    }

    /// Renders the page as HTML. Links to pages that are not embedded become plain text.
    pub fn markup(&self, manual: Manual) -> Html {
        let mut events: Vec<Event<'_>> = Parser::new_ext(self.text, Options::ENABLE_TABLES).collect();
        for at in 0..events.len() {
            let (event, rest) = events[at..].split_first_mut().expect("it is one of them");
            if let Event::Start(Tag::Heading { id, .. }) = event {
                *id = Some(anchor(rest));
            }
        }
        let mut is_kept = true;
        events.retain(|event| match event {
            Event::Start(Tag::Link { dest_url, .. }) => {
                is_kept = self.leads_to_page(dest_url, manual);
                is_kept
            }
            Event::End(TagEnd::Link) => is_kept,
            _ => true,
        });
        let mut html = String::new();
        pulldown_cmark::html::push_html(&mut html, events.into_iter());
        Html::from_already_escaped(html)
    }

    fn leads_to_page(&self, link: &str, manual: Manual) -> bool {
        let path = link.split('#').next().unwrap_or_default();
        let folder = self.name.rsplit_once('/').map_or("", |(folder, _)| folder);
        let whole = match path.strip_prefix("../") {
            Some(above) if !folder.is_empty() => format!("/{above}"),
            _ => format!("/{folder}/{path}").replace("//", "/"),
        };
        path.is_empty() || manual.find(&whole).is_some()
    }
}

/// The anchor of the heading whose content starts these events, generated as GitHub does.
fn anchor(events: &[Event<'_>]) -> CowStr<'static> {
    let heading = events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_))));
    let texts = heading
        .filter_map(|event| if let Event::Text(text) | Event::Code(text) = event { Some(&**text) } else { None });
    let kept = texts.flat_map(str::chars).filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::vitals::TroubleKind;

    fn read(path: &str) -> &'static str {
        std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}")).leak()
    }

    /// The pages that the program embeds, as they are on disk.
    fn manual() -> Manual {
        let (_, rest) = read("src/main.rs").split_once("pages! {").unwrap();
        let (list, _) = rest.split_once('}').unwrap();
        let names = list.split_whitespace().map(|name| name.trim_matches('"'));
        let pages = names.map(|name| ManualPage { name, text: read(&format!("docs/{name}.md")) });
        Manual(Vec::from_iter(pages).leak())
    }

    #[test]
    fn each_trouble_has_its_page_and_its_alert_and_the_links_there_lead_somewhere() {
        let manual = manual();
        let find = |path: &str| manual.find(path);
        let rules = read("packaging/prometheus/alerts.yml");
        assert_eq!(rules.matches("- alert: ").count(), TroubleKind::ALL.len());
        for (kind, name) in TroubleKind::ALL {
            let (_, rule) =
                rules.split_once(&format!("- alert: {name}\n")).unwrap_or_else(|| panic!("no alert {name}"));
            let severity = rule.split("severity: ").nth(1).expect("it has one");
            assert_eq!(severity.starts_with("critical"), kind.is_critical(), "{name}");
            let page = find(&format!("/alerts/{name}")).unwrap_or_else(|| panic!("no page of {name}"));
            for event in Parser::new(page.text) {
                let Event::Start(Tag::Link { dest_url, .. }) = event else { continue };
                assert!(page.leads_to_page(&dest_url, manual), "{name}: {dest_url}");
            }
        }
        assert!(
            find("/operations/recovery.md")
                .expect("it is linked to")
                .markup(manual)
                .into_string()
                .contains(r#"<h2 id="a-disk-that-fills-up">"#)
        );
    }
}
