//! A view.

use crate::page::{Page, View};
pub fn view(_: &Page) -> View {
    View { title: "overview".into(), body: maud::html! {} }
}
