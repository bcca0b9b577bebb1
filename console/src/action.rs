//! Actions.

pub fn dialog(_: &crate::page::Page) -> maud::Markup {
    maud::html! {}
}
