//! Icons, each one stroked SVG path on a grid of 16 by 16.

use maud::{Output, ToHtml, html};

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Icon(&'static str);

/// An icon is decorative: the text beside it has its meaning.
impl ToHtml for Icon {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            svg.icon viewBox="0 0 16 16" aria-hidden="true" { path d=(self.0) {} }
        });
    }
}

macro_rules! circled {
    ($path:literal) => {
        Icon(concat!("M8 1.75a6.25 6.25 0 1 0 .01 0z", $path))
    };
}

pub const ADD: Icon = Icon("M8 3v10M3 8h10");
pub const APPLICATION: Icon = Icon("M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3");
pub const ARROW_UP: Icon = Icon("M8 13V3M4 7l4-4 4 4");
pub const CHECK: Icon = circled!("M5.4 8.2l1.8 1.8 3.4-3.8");
pub const CLOCK: Icon = circled!("M8 4.6V8l2.4 1.5");
pub const CLOSE: Icon = Icon("M4 4l8 8M12 4l-8 8");
pub const CONFIG: Icon = Icon("M4 2h5l3.5 3.5V14H4zM9 2v3.5h3.5M6.2 8.5h4M6.2 11h4");
pub const COPY: Icon = Icon("M6 6h7.5v7.5H6zM10 3.8V2.5H2.5V10h1.3");
pub const CPU: Icon =
    Icon("M4 4h8v8H4zM6.5 4V2M9.5 4V2M6.5 12v2M9.5 12v2M4 6.5H2M4 9.5H2M12 6.5h2M12 9.5h2");
pub const DELETE: Icon = Icon("M2.8 4.3h10.4M6.2 4V2.3h3.6V4M4.2 4.5l.6 9.2h6.4l.6-9.2");
pub const EDIT: Icon = Icon("M2.5 13.5l.7-3.2 7.6-7.6 2.5 2.5-7.6 7.6zM9.3 4.3l2.4 2.4");
pub const ERROR: Icon = circled!("M8 4.8v3.8M8 11.1v.1");
pub const EVENT: Icon = Icon("M9 1.8L3.5 9h4L7 14.2 12.5 7h-4z");
pub const EXTERNAL: Icon = Icon("M6.5 3.5H3V13h9.5V9.5M9.5 2.5h4v4M13.3 2.7L7.5 8.5");
pub const INFO: Icon = circled!("M8 7.4v3.8M8 4.9v.1");
pub const INGRESS: Icon =
    circled!("M2 8h12M8 1.8c-3.3 3.4-3.3 9 0 12.4M8 1.8c3.3 3.4 3.3 9 0 12.4");
pub const LIST: Icon = Icon("M5.5 4h8M5.5 8h8M5.5 12h8M2.5 4h.1M2.5 8h.1M2.5 12h.1");
pub const LOCK: Icon = Icon("M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2");
pub const LOGS: Icon = Icon("M2.5 3.5h11M2.5 6.5h7M2.5 9.5h10M2.5 12.5h5");
pub const MEMORY: Icon =
    Icon("M2 4h12v6.5H2zM5 6.3v2M8 6.3v2M11 6.3v2M4 10.5v2M8 10.5v2M12 10.5v2");
pub const NEXT: Icon = Icon("M6 3.5L10.5 8 6 12.5");
pub const NODE: Icon = Icon("M2.5 2.5h11V7h-11zM2.5 9h11v4.5h-11zM5 4.75h.1M5 11.25h.1");
pub const OVERVIEW: Icon =
    Icon("M2.5 2.5H7V9H2.5zM9 2.5h4.5v3H9zM9 7.5h4.5v6H9zM2.5 11H7v2.5H2.5z");
pub const POD: Icon = Icon("M8 1.8l5.5 3v6.4l-5.5 3-5.5-3V4.8zM2.7 5L8 8l5.3-3M8 8v6");
pub const PREVIOUS: Icon = Icon("M10 3.5L5.5 8l4.5 4.5");
pub const RESTART: Icon = Icon("M13.3 8.5a5.3 5.3 0 1 1-1.6-4.2l1.6 1.5M13.5 2.5V6H10");
pub const SCALE: Icon = Icon("M5 13V3M2.5 5.5L5 3l2.5 2.5M11 3v10M8.5 10.5L11 13l2.5-2.5");
pub const SEARCH: Icon = Icon("M7 2.5a4.5 4.5 0 1 0 .01 0zM10.4 10.4l3.3 3.3");
pub const SERVICE: Icon =
    Icon("M6 2h4v3.5H6zM2 10.5h4V14H2zM10 10.5h4V14h-4zM8 5.5V8M4 10.5V8h8v2.5");
pub const START: Icon = Icon("M4.5 2.8v10.4L13 8z");
pub const STOP: Icon = Icon("M3.5 3.5h9v9h-9z");
pub const TERMINAL: Icon = Icon("M2 3h12v10H2zM4.7 6.2l2 1.8-2 1.8M8.5 10.2h2.8");
pub const THEME: Icon = circled!("M8 2v12M8 5h5M8 8h6M8 11h5");
pub const UNDO: Icon = Icon("M5.5 2.8L2.5 6l3 3.2M2.8 6H10a3.5 3.5 0 0 1 0 7H7");
pub const USER: Icon = Icon("M8 2.3a2.7 2.7 0 1 0 .01 0zM3 13.7c.4-4.9 9.6-4.9 10 0");
pub const VOLUME: Icon =
    Icon("M3 4c0-2.6 10-2.6 10 0S3 6.6 3 4v8c0 2.6 10 2.6 10 0V4M3 8c0 2.6 10 2.6 10 0");
pub const WARNING: Icon = Icon("M8 2.2l6.3 11H1.7zM8 6.5v3M8 11.4v.1");
pub const WORKLOAD: Icon = Icon("M2.5 5.5h8v8h-8zM5.5 5.5v-3h8v8h-3");
pub const ZOOM_IN: Icon = Icon("M7 2.5a4.5 4.5 0 1 0 .01 0zM10.4 10.4l3.3 3.3M5 7h4M7 5v4");
pub const ZOOM_OUT: Icon = Icon("M7 2.5a4.5 4.5 0 1 0 .01 0zM10.4 10.4l3.3 3.3M5 7h4");
