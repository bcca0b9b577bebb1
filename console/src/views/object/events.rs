//! The events about one object.

use super::Subject;
use crate::events::{self, Event};
use crate::page::Page;
use crate::ui;
use maud::{Html, html};
use rkube_api::kinds::EVENT;
use rkube_cli::client::query;

const PAGE_ROWS: usize = 20;

pub fn panel(page: &Page, subject: &Subject) -> Html {
    // A kubelet's events have the node's name in place of its UID.
    let selector = if subject.is("Node") {
        format!("involvedObject.kind=Node,involvedObject.name={}", subject.name)
    } else {
        format!("involvedObject.uid={}", subject.uid())
    };
    let path = EVENT.collection(subject.namespace) + &query(&[("fieldSelector", selector)]);
    ui::panel("Events", || {
        let all = page.watch(&path, Event::new)?;
        let all = events::newest_first(all.iter());
        let (range, paging) = ui::paging_by(&page.route, "events", all.len(), PAGE_ROWS);
        Ok(html! { (events::list(&all[range], false)) (paging) })
    })
}
