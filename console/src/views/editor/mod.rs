//! A view.

use crate::page::{Page, View};
pub fn new(_: &Page) -> View {
    View { title: "editor".into(), body: maud::html! {} }
}
pub fn edit(_: &Page, _namespace: &str, _kind: &str, _name: &str) -> View {
    View { title: "editor".into(), body: maud::html! {} }
}
