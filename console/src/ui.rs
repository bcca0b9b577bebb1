//! The components that all views use. console.css styles them.

use crate::icons::{self, Icon};
use crate::page::Page;
use crate::route::Route;
use crate::source::Missing;
use jiff::Timestamp;
use maud::{Html, Output, ToHtml, html};
use rkube_cli::error::Error;
use std::fmt::Display;
use std::ops::Range;

/// The health that a color stands for. The worst sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Error,
    Warning,
    /// On its way to the desired state.
    Progress,
    Ok,
    /// Finished, idle or unknown.
    Neutral,
}

impl Tone {
    /// The class that sets the CSS variables `--tone`, `--tone-text` and `--tone-fill`.
    pub fn class(self) -> &'static str {
        match self {
            Tone::Error => "error",
            Tone::Warning => "warning",
            Tone::Progress => "progress",
            Tone::Ok => "ok",
            Tone::Neutral => "neutral",
        }
    }

    pub fn icon(self) -> Icon {
        match self {
            Tone::Error => icons::ERROR,
            Tone::Warning => icons::WARNING,
            Tone::Progress => icons::CLOCK,
            Tone::Ok => icons::CHECK,
            Tone::Neutral => icons::INFO,
        }
    }
}

/// The top of a page. `context` stands above the title, and `aside` to its right.
pub fn header(context: impl ToHtml, title: impl ToHtml, aside: Html) -> Html {
    html! {
        header.page-header {
            div { div.context { (context) } h1 tabindex="-1" { (title) } }
            div.row { (aside) }
        }
    }
}

/// A card with a heading, which shows its own placeholder or error.
pub fn panel(title: &str, body: impl FnOnce() -> Result<Html, Missing>) -> Html {
    panel_with(title, html! {}, body)
}

/// Like [`panel`], with `aside` to the right of the heading.
pub fn panel_with(title: &str, aside: Html, body: impl FnOnce() -> Result<Html, Missing>) -> Html {
    html! {
        section.panel aria-label=(title) data-key=(title) {
            header { h2 { (title) } div.row { (aside) } }
            div.panel-body { (loaded(body)) }
        }
    }
}

/// The markup, or else a placeholder or the error.
pub fn loaded(body: impl FnOnce() -> Result<Html, Missing>) -> Html {
    body().unwrap_or_else(|missing| missing.to_html())
}

/// The length of markup in bytes. maud gives no access to the text of a borrowed [`Html`].
pub fn length(markup: &Html) -> usize {
    markup.clone().into_string().len()
}

impl ToHtml for Missing {
    fn append_html_to(&self, output: &mut Output) {
        output.push(match self.error() {
            None => html! { div.loading role="status" aria-label="Loading" { i {} i {} i {} } },
            Some(failure) => error(failure),
        });
    }
}

pub fn error(error: &Error) -> Html {
    let message = error.unprefixed();
    if error.is_forbidden() {
        callout(Tone::Neutral, icons::LOCK, html! { strong { "Access denied. " } (message) })
    } else if error.is_unauthorized() {
        notice(
            Tone::Error,
            "The cluster does not accept your credentials. They have expired, or were revoked. Ask an administrator for a new \
             kubeconfig, and start the console again.",
        )
    } else {
        notice(Tone::Error, message)
    }
}

/// A message in a tinted box.
pub fn notice(tone: Tone, message: impl ToHtml) -> Html {
    callout(tone, tone.icon(), message)
}

fn callout(tone: Tone, icon: Icon, message: impl ToHtml) -> Html {
    html! { div.notice.(tone.class()) { (icon) div { (message) } } }
}

/// A table that scrolls sideways.
pub fn table(label: &str, headings: &[&str], rows: Html) -> Html {
    table_with_head(
        label,
        html! { @for heading in headings { th scope="col" { (heading) } } },
        rows,
    )
}

/// A [`table`] whose `th` elements come from the caller.
pub fn table_with_head(label: &str, head: Html, rows: Html) -> Html {
    html! {
        div.table.list tabindex="0" role="group" aria-label=(label) {
            table { thead { tr { (head) } } tbody { (rows) } }
        }
    }
}

/// Takes the place of content that does not exist.
pub fn empty(icon: Icon, title: &str, hint: impl ToHtml) -> Html {
    html! { div.empty { (icon) strong { (title) } div { (hint) } } }
}

/// A status in a colored pill.
pub fn badge(tone: Tone, text: impl ToHtml) -> Html {
    html! { span.badge.(tone.class()) { (text) } }
}

/// A command line with a button that copies it.
pub fn command(page: &Page, line: impl Display) -> Html {
    html! {
        div.command {
            code { (page.console.qualify(&line.to_string())) }
            button.quiet type="button" data-copy aria-label="Copy the command" { (icons::COPY) }
        }
    }
}

/// The time since `time`, such as `5m`. The browser writes the text and keeps it current.
pub fn age(time: Timestamp) -> Html {
    html! { time datetime=(time) data-format="age" {} }
}

/// A time of day in the browser's time zone, with the date unless it is today.
pub fn clock(time: Timestamp) -> Html {
    html! { time datetime=(time) data-format="clock" {} }
}

/// Links to the parts of a page: icon, label, URL, and whether it is the current one.
pub fn tabs(tabs: impl IntoIterator<Item = (Icon, &'static str, String, bool)>) -> Html {
    html! {
        nav.tabs aria-label="Sections" {
            @for (icon, label, url, is_current) in tabs {
                a href=(url) aria-current=[is_current.then_some("page")] { (icon) (label) }
            }
        }
    }
}

/// A search field for a query parameter, to be used in a `form data-query`. The key `/` focuses it.
pub fn search(route: &Route, param: &str, label: &str) -> Html {
    html! {
        label.search {
            (icons::SEARCH)
            input type="search" name=(param) value=(route.param(param)) placeholder=(label) aria-label=(label)
                autocomplete="off" spellcheck="false";
        }
    }
}

/// The items that the parameter `page` selects, and links to the neighboring pages.
pub fn paging(route: &Route, total: usize, page_size: usize) -> (Range<usize>, Html) {
    paging_by(route, "page", total, page_size)
}

/// Like [`paging`], with another parameter, for a second list on the same page.
pub fn paging_by(
    route: &Route,
    param: &str,
    total: usize,
    page_size: usize,
) -> (Range<usize>, Html) {
    let last = total.div_ceil(page_size).max(1);
    let page = route.param(param).parse().unwrap_or(1).clamp(1, last);
    let range = (page - 1) * page_size..total.min(page * page_size);
    let link = |label: &str, target: usize| {
        let url = (1..=last).contains(&target).then(|| route.with(&[(param, &target.to_string())]));
        html! { a.button href=[&url] aria-disabled=[url.is_none().then_some("true")] { (label) } }
    };
    let links = html! {
        @if last > 1 {
            nav.paging aria-label="Pages" {
                span { (range.start + 1) "–" (range.end) " of " (total) }
                (link("Previous", page - 1)) (link("Next", page + 1))
            }
        }
    };
    (range, links)
}
