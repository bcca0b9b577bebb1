//! A view.

use crate::page::{Page, View};
pub fn index(_: &Page) -> View {
    View { title: "lists".into(), body: maud::html! {} }
}
pub fn view(_: &Page, _resource: &str) -> View {
    View { title: "lists".into(), body: maud::html! {} }
}
