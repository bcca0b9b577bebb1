//! A live table: the rows that the URL selects, in its order, one page at a time.

use super::column::{Column, Content, Entry, columns};
use super::order::sorted_range;
use super::row::{Row, is_blank, restarts};
use super::status;
use crate::icons;
use crate::page::Page;
use crate::route::{NO_NAMESPACE, Route, namespace_segment};
use crate::source::Missing;
use crate::ui::{self, Tone};
use crate::usage::{self, Cells};
use crate::watch::Objects;
use jiff::Timestamp;
use maud::{Html, html};
use rkube_cli::discovery::ApiResource;
use rkube_why::object::counted;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The parameter with words that must all occur in a row.
pub const FILTER: &str = "filter";
/// The parameter that adds the columns of `-o wide`.
pub const WIDE: &str = "wide";
/// The parameter with the one status to show.
const STATUS: &str = "status";
/// The parameter with the name of a column, after `-` for descending order.
const SORT: &str = "sort";

const PAGE_ROWS: usize = 100;
/// A column with more distinct values gets no counts.
const MAX_STATUSES: usize = 16;

pub struct Table<'a> {
    resource: &'a ApiResource,
    rows: Rc<Objects<Row>>,
    with_namespace: bool,
    usage: Option<Rc<Cells>>,
}

#[derive(Clone, Copy)]
struct Sort<'a> {
    column: &'a Column<'a>,
    is_descending: bool,
}

pub fn is_wide(route: &Route) -> bool {
    !route.param(WIDE).is_empty()
}

impl<'a> Table<'a> {
    /// Watches the collection at `path`, which may have selectors.
    pub fn watch(
        page: &Page,
        resource: &'a ApiResource,
        path: &str,
        with_namespace: bool,
    ) -> Result<Self, Missing> {
        let rows = page.table(path, |row| Some(Row::new(row, Timestamp::now())))?;
        Ok(Table { resource, rows, with_namespace, usage: None })
    }

    /// Adds the columns CPU and Memory to pods and nodes, if the user can read their metrics.
    pub fn with_usage(self, page: &Page, namespace: Option<&str>) -> Self {
        let name = self.resource.qualified();
        let usage =
            matches!(&*name, "pods" | "nodes").then(|| usage::cells(page, &name, namespace).ok());
        Table { usage: usage.flatten(), ..self }
    }

    pub fn is_empty(&self) -> bool {
        self.rows.items.is_empty() && !self.rows.is_partial
    }

    pub fn render(&self, route: &Route) -> Html {
        let mut all = columns(self.resource, &self.rows.columns, self.with_namespace);
        all.extend(self.usage.iter().flat_map(|cells| Column::of_usage(cells)));
        let shown = Vec::from_iter(all.iter().filter(|column| !column.is_wide || is_wide(route)));
        let status = status_column(&all);
        let mut entries = filtered(&self.rows, &shown, route.param(FILTER));
        let counts = status.map(|column| status_counts(route, column, &entries));
        let chosen = route.param(STATUS);
        if !chosen.is_empty() {
            entries.retain(|entry| status.is_some_and(|column| column.text(*entry) == chosen));
        }
        let (range, paging) = ui::paging(route, entries.len(), PAGE_ROWS);
        let sort = sort(route, &all);
        let visible = match sort {
            Some(sort) => sorted_range(&entries, sort.column, sort.is_descending, range),
            None => entries[range].to_vec(),
        };
        html! {
            div.row.list-summary { (self.count(entries.len())) @if let Some(counts) = counts { (counts) } }
            @if !visible.is_empty() {
                (ui::table_with_head(
                    "Table",
                    html! { @for column in &shown { (heading(route, column, sort)) } },
                    html! { @for entry in visible { (self.row(route, &shown, status, entry)) } },
                ))
                (paging)
            } @else if !self.rows.is_partial {
                (ui::empty(icons::SEARCH, "Nothing matches the filter", html! {
                    a href=(route.with(&[(FILTER, ""), (STATUS, "")])) { "Show all" }
                }))
            }
        }
    }

    /// The status of one object, if its kind has such a column.
    pub fn status(&self, namespace: &str, name: &str) -> Option<Html> {
        let columns = columns(self.resource, &self.rows.columns, false);
        let text = status_column(&columns)?.text(self.entry(namespace, name)?);
        (!is_blank(text)).then(|| ui::badge(status::tone(text), text))
    }

    /// The cells of one object that have a value, as the terms of a description list.
    pub fn facts(&self, route: &Route, namespace: &str, name: &str) -> Option<Html> {
        let entry = self.entry(namespace, name)?;
        let columns = columns(self.resource, &self.rows.columns, false);
        let tone = status_column(&columns).map(|column| status::tone(column.text(entry)));
        let facts = columns.iter().filter(|column| {
            !matches!(column.content, Content::Name | Content::Age) && !is_blank(column.text(entry))
        });
        Some(
            html! { @for column in facts { dt { (column.name) } dd { (self.cell(route, column, entry, tone)) } } },
        )
    }

    fn entry(&self, namespace: &str, name: &str) -> Option<Entry<'_>> {
        self.rows.items.get_key_value(&(namespace.to_owned(), name.to_owned()))
    }

    fn count(&self, matching: usize) -> Html {
        let total = self.rows.items.len();
        html! {
            span.grow.muted {
                @if matching < total { (matching) " of " }
                @if self.rows.is_partial { "the first " }
                (counted(total, "object"))
                @if self.rows.is_partial { ", loading the rest…" }
            }
        }
    }

    fn row(
        &self,
        route: &Route,
        columns: &[&Column],
        status: Option<&Column>,
        entry: Entry,
    ) -> Html {
        let (namespace, name) = entry.0;
        let tone = status.map(|column| status::tone(column.text(entry)));
        html! {
            tr data-key={ (namespace) "/" (name) } {
                @for column in columns {
                    @let is_number = column.text(entry).starts_with(|c: char| c.is_ascii_digit());
                    @let needs_label = column.content != Content::Name && is_number;
                    td class=[(column.content == Content::Message).then_some("message")]
                        data-label=[needs_label.then_some(column.name)] {
                        (self.cell(route, column, entry, tone))
                    }
                }
            }
        }
    }

    fn cell(&self, route: &Route, column: &Column, entry: Entry, status: Option<Tone>) -> Html {
        let text = column.text(entry);
        let ((namespace, _), row) = entry;
        let namespace = namespace_segment(namespace);
        let link = |namespace: &str, kind: &str, name: &str| {
            html! { a href=(route.link(&["objects", namespace, kind, name])) { (text) } }
        };
        let special = match column.content {
            Content::Age => row.created.map(ui::age),
            Content::Name => Some(link(namespace, &self.resource.qualified(), text)),
            _ if is_blank(text) => Some(html! { span.muted { "–" } }),
            Content::Namespace => Some(html! {
                a.muted href=(route.link_with(&["resources", &self.resource.qualified()], &[("ns", text)])) { (text) }
            }),
            Content::Node => Some(link(NO_NAMESPACE, "nodes", text)),
            Content::Reference => {
                text.split_once('/').map(|(kind, name)| link(namespace, kind, name))
            }
            Content::Time => row.time(text).map(ui::age),
            Content::Restarts => {
                let (count, age) = restarts(text);
                row.time(age)
                    .map(|time| html! { (count) span.muted { " (" (ui::age(time)) " ago)" } })
            }
            Content::Status => Some(ui::badge(status::tone(text), text)),
            Content::Ready => status::readiness(text, status)
                .map(|tone| html! { strong.toned.(tone.class()) { (text) } }),
            Content::Duration | Content::Usage | Content::Message | Content::Other => None,
        };
        special.unwrap_or_else(|| html! { (text) })
    }
}

fn status_column<'a>(columns: &'a [Column<'a>]) -> Option<&'a Column<'a>> {
    columns.iter().find(|column| column.content == Content::Status)
}

/// The rows whose visible text has all words of the filter, in any case.
fn filtered<'a>(rows: &'a Objects<Row>, columns: &[&Column], filter: &str) -> Vec<Entry<'a>> {
    let filter = filter.to_lowercase();
    let words = Vec::from_iter(filter.split_whitespace());
    // The browser shows other ages than those in the cells.
    let searched = columns
        .iter()
        .filter(|c| !matches!(c.content, Content::Age | Content::Time | Content::Usage));
    let mut line = String::new();
    let mut is_match = |entry: Entry| {
        line.clear();
        line.extend(searched.clone().flat_map(|column| [column.text(entry), " "]));
        let line = line.to_lowercase();
        words.iter().all(|word| line.contains(word))
    };
    rows.items.iter().filter(|entry| words.is_empty() || is_match(*entry)).collect()
}

/// The number of rows with each status, worst first, as links that select those rows.
fn status_counts(route: &Route, column: &Column, entries: &[Entry]) -> Html {
    let chosen = route.param(STATUS);
    let mut counts = BTreeMap::from([(chosen, 0)]);
    for entry in entries {
        *counts.entry(column.text(*entry)).or_default() += 1;
    }
    counts.retain(|text, _| !is_blank(text));
    if counts.len() > MAX_STATUSES {
        counts.retain(|text, _| *text == chosen);
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(text, _)| status::tone(text));
    html! {
        @for (text, count) in counts {
            @let is_chosen = text == chosen;
            a.badge.(status::tone(text).class()) data-key=(text) aria-current=[is_chosen.then_some("true")]
                href=(route.with(&[(STATUS, if is_chosen { "" } else { text }), ("page", "")])) {
                (count) " " (text)
                @if is_chosen { (icons::CLOSE) }
            }
        }
    }
}

/// Without a choice, events are shown newest first, and other rows keep the API's order.
fn sort<'a>(route: &Route, columns: &'a [Column<'a>]) -> Option<Sort<'a>> {
    let chosen = route.param(SORT);
    let name = chosen.strip_prefix('-').unwrap_or(chosen);
    let find = |name: &str| columns.iter().find(|column| column.name.eq_ignore_ascii_case(name));
    let column = find(name).or_else(|| find("Last Seen"))?;
    Some(Sort { column, is_descending: name != chosen })
}

fn heading(route: &Route, column: &Column, sort: Option<Sort>) -> Html {
    let sort = sort.filter(|sort| sort.column.name == column.name);
    let order = sort.map(|sort| if sort.is_descending { "descending" } else { "ascending" });
    let descends = order.map_or(column.content == Content::Usage, |order| order == "ascending");
    let sign = if descends { "-" } else { "" };
    let next = format!("{sign}{}", column.name.to_lowercase());
    let description = Some(column.description).filter(|text| !text.is_empty());
    html! {
        th scope="col" aria-sort=[order] title=[description] data-key=(column.name) {
            a href=(route.with(&[(SORT, &next), ("page", "")])) { (column.name) (icons::ARROW_UP) }
        }
    }
}
