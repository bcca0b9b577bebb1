//! A view.

use crate::page::{Page, View};
pub fn view(_: &Page) -> View {
    View { title: "applications".into(), body: maud::html! {} }
}
