//! A view.

use crate::page::{Page, View};
pub fn view(_: &Page, _namespace: &str, _kind: &str, _name: &str, _tab: &str) -> View {
    View { title: "application".into(), body: maud::html! {} }
}
