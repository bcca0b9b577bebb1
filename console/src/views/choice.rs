//! The lists with which the log and the terminal choose a pod and a container.

use maud::{Html, html};

/// A longer list is cut off. The URL can still name any pod.
const MAX_OPTIONS: usize = 300;

/// A list for the query parameter `name`. `all` is the label of the empty value, if that is a choice.
pub fn select<'a>(
    name: &str,
    label: &str,
    all: Option<&str>,
    options: impl IntoIterator<Item = &'a str>,
    chosen: &str,
) -> Html {
    let options = Vec::from_iter(options);
    let (shown, omitted) = options.split_at(MAX_OPTIONS.min(options.len()));
    html! {
        select name=(name) aria-label=(label) title=(label) {
            @if let Some(all) = all { option value="" selected[chosen.is_empty()] { (all) } }
            @if !chosen.is_empty() && !shown.contains(&chosen) {
                option data-key=(chosen) value=(chosen) selected { (chosen) }
            }
            @for option in shown { option data-key=(option) value=(option) selected[*option == chosen] { (option) } }
            @if !omitted.is_empty() { option disabled { (omitted.len()) " more are not listed" } }
        }
    }
}
