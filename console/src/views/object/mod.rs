//! A view.

use crate::page::{Page, View};
pub fn view(_: &Page, _namespace: &str, _kind: &str, _name: &str) -> View {
    View { title: "object".into(), body: maud::html! {} }
}
