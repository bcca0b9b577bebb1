//! A page for unit tests, whose API server is a function.

use crate::console::Console;
use crate::page::Page;
use crate::route::Route;
use crate::source::Sources;
use http::{Request, Response};
use kube::client::Body;
use maud::Html;
use rkube_cli::client::Http;
use rkube_cli::context::Context;
use rkube_cli::flags::GlobalFlags;
use rkube_cli::io::Io;
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;

/// Text that creates an element wherever it is not escaped.
pub const MARKUP: &str = "\"'><img src=x>";

/// Creates a page at `url`. `respond` receives the path and query of each request; `None` is a 404. Watches are
/// rejected as unsupported. It must be called within a Tokio runtime.
pub fn page(url: &str, respond: impl Fn(&str) -> Option<Value> + Send + 'static) -> Page {
    let send = move |request: Request<Body>| {
        let target = request.uri().to_string();
        let body = if target.contains("watch=true") { None } else { respond(&target) };
        let body =
            body.unwrap_or_else(|| json!({"kind": "Status", "code": 404, "reason": "NotFound"}));
        let code =
            if body["kind"] == "Status" { body["code"].as_u64().unwrap_or(200) } else { 200 };
        let body = Body::from(body.to_string().into_bytes());
        std::future::ready(Response::builder().status(code as u16).body(body))
    };
    page_with_client(url, kube::Client::new(tower::service_fn(send), "default"))
}

pub fn page_with_client(url: &str, client: kube::Client) -> Page {
    let io = Io::memory("").0;
    let http = Http::new(client, io.clone(), "https://cluster.test");
    let context = Context::with_http(GlobalFlags::default(), io, http.clone());
    let console = Rc::new(Console::new(context, http, "test".into(), "default".into()));
    let sources = Sources::new(Rc::clone(&console), tokio::sync::mpsc::channel(1).0);
    Page { console, route: Route::parse(url).expect("a valid URL"), sources }
}

/// Renders until no source is loading, and returns the HTML.
pub async fn settled(page: &Page, render: impl Fn(&Page) -> Html) -> String {
    let rendering = async {
        loop {
            let html = render(page).into_string();
            page.sources.stop_unused();
            if !page.sources.is_loading() {
                return html;
            }
            page.sources.changed().await;
        }
    };
    let rendering = tokio::time::timeout(Duration::from_secs(60), rendering);
    tokio::task::LocalSet::new().run_until(rendering).await.expect("all sources load")
}
