//! The health endpoints `/healthz`, `/livez` and `/readyz`.

use crate::http::body::Body;
use crate::http::query::Query;
use crate::http::response;
use crate::storage::Storage;
use crate::storage::retention::Retention;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use std::time::Duration;

/// The check that fails until the member has caught up. It shows its reason, so that an operator can see what a
/// starting member waits for.
pub const CATCH_UP_CHECK: &str = "bootstrap";
/// The check that fails while the disk is full. It shows its reason too.
pub const DISK_CHECK: &str = "disk";
/// The check that reports which tasks are down.
pub const COMPONENTS_CHECK: &str = "components";
/// The same for the tasks of the node in this process. It does not affect the server's readiness.
pub const NODE_CHECK: &str = "node";

/// The delay between catch-up attempts. Each attempt also waits for a leader.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Whether this member has applied everything that the leader had committed, at least once since it started.
pub struct CaughtUp(Mutex<Option<String>>);

impl Default for CaughtUp {
    fn default() -> Self {
        CaughtUp(Mutex::new(Some("this member has had no contact with a leader yet".into())))
    }
}

impl CaughtUp {
    pub fn is_done(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Why the member has not caught up yet.
    pub fn failure(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Waits until the member has caught up, by doing a linearizable read. That read is the first checkpoint, so a
    /// member that is ready can resume a watch from any list that it has served.
    pub async fn catch_up(&self, storage: &Storage, retention: &Retention) {
        while let Err(error) = retention.checkpoint(storage).await {
            *self.0.lock() = Some(error.message);
            tokio::time::sleep(RETRY_DELAY).await;
        }
        *self.0.lock() = None;
    }
}

/// The result of one health check.
pub struct Check {
    /// The name of the check, such as `ping`, `store`, `bootstrap` or `disk`.
    pub name: &'static str,
    /// Why the check failed; `None` if it passed.
    pub failure: Option<String>,
}

/// The response for `root` (`healthz`, `livez` or `readyz`), or for a single check under it.
pub fn report(root: &str, only: Option<&str>, query: &Query, checks: &[Check]) -> Response<Body> {
    if let Some(only) = only {
        return match checks.iter().find(|c| c.name == only) {
            None => response::text(StatusCode::NOT_FOUND, "404 page not found\n"),
            Some(Check { failure: None, .. }) => response::text(StatusCode::OK, "ok"),
            Some(Check { failure: Some(_), .. }) => response::text(
                StatusCode::INTERNAL_SERVER_ERROR,
                "internal server error: check failed\n",
            ),
        };
    }
    let excluded: Vec<&str> = query.all("exclude").collect();
    let counted = |c: &&Check| !excluded.contains(&c.name);
    let failed = checks.iter().filter(counted).any(|c| c.failure.is_some() && c.name != NODE_CHECK);
    let verbose = query.get("verbose").is_some();
    let code = if failed { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK };
    if !failed && !verbose {
        return response::text(code, "ok");
    }
    let mut lines: String = checks.iter().map(|c| line(c, counted(&c))).collect();
    let unknown: Vec<String> = excluded
        .iter()
        .filter(|name| !checks.iter().any(|c| c.name == **name))
        .map(|name| format!("{name:?}"))
        .collect();
    if !unknown.is_empty() {
        lines.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {}\n",
            unknown.join(",")
        ));
    }
    let verdict = if failed { "failed" } else { "passed" };
    response::text(code, format!("{lines}{root} check {verdict}\n"))
}

/// `/metrics/slis`: the current result of each check, as a gauge.
pub fn metrics(checks: impl Fn(&str) -> Vec<Check>) -> Response<Body> {
    let mut text = String::from(
        "# HELP kubernetes_healthcheck Whether a health check passes.\n# TYPE kubernetes_healthcheck gauge\n",
    );
    for root in ["healthz", "livez", "readyz"] {
        for Check { name, failure: check_failure } in checks(root) {
            let value = u8::from(check_failure.is_none());
            text += &format!("kubernetes_healthcheck{{name=\"{name}\",type=\"{root}\"}} {value}\n");
        }
    }
    response::bytes(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text)
}

fn line(check: &Check, counted: bool) -> String {
    match (&check.failure, counted) {
        (_, false) => format!("[+]{} excluded: ok\n", check.name),
        (None, true) => format!("[+]{} ok\n", check.name),
        (Some(why), true)
            if [CATCH_UP_CHECK, DISK_CHECK, COMPONENTS_CHECK, NODE_CHECK].contains(&check.name) =>
        {
            format!("[-]{} failed: {why}\n", check.name)
        }
        // As in upstream, withhold the reason, because anonymous clients can read the response.
        (Some(_), true) => format!("[-]{} failed: reason withheld\n", check.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(query: &str, only: Option<&str>) -> u16 {
        let checks = [
            Check { name: "ping", failure: None },
            Check { name: "store", failure: Some("gone".into()) },
            Check { name: NODE_CHECK, failure: Some("dns failed".into()) },
        ];
        report("readyz", only, &Query::parse(query), &checks).status().as_u16()
    }

    #[test]
    fn failed_check_fails_the_endpoint_unless_excluded() {
        assert_eq!(code("", None), 500);
        assert_eq!(code("exclude=store", None), 200);
        assert_eq!(code("", Some("ping")), 200);
        assert_eq!(code("", Some("store")), 500);
        assert_eq!(code("", Some("none")), 404);
    }
}
