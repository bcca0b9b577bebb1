//! The conditions and expiry of CertificateSigningRequests.

use jiff::Timestamp;
use rkube_api::object::list;
use serde_json::Value;

/// How long a finished request and a pending one are kept, in seconds, as in upstream.
const FINISHED_TTL_SECONDS: i64 = 3600;
const PENDING_TTL_SECONDS: i64 = 24 * 3600;

/// Whether a CSR has a condition of this type.
pub fn has(csr: &Value, kind: &str) -> bool {
    let conditions = list(&csr["status"]["conditions"]).iter();
    conditions.into_iter().any(|c| c["type"] == kind)
}

/// When a request expires and may be deleted, in Unix seconds.
pub fn expiry(csr: &Value) -> Option<i64> {
    let seconds = |text: &Value| Some(text.as_str()?.parse::<Timestamp>().ok()?.as_second());
    let conditions = list(&csr["status"]["conditions"]).iter();
    let settled = conditions.filter_map(|c| seconds(&c["lastUpdateTime"])).max();
    match (
        settled,
        has(csr, "Approved") && csr["status"]["certificate"].is_null() && !has(csr, "Failed"),
    ) {
        (Some(settled), false) => Some(settled + FINISHED_TTL_SECONDS),
        (Some(settled), true) => Some(settled + PENDING_TTL_SECONDS),
        (None, _) => Some(seconds(&csr["metadata"]["creationTimestamp"])? + PENDING_TTL_SECONDS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn csr(conditions: &[&str]) -> Value {
        let conditions = conditions.iter();
        let conditions: Vec<Value> = conditions
            .map(|c| json!({"type": c, "lastUpdateTime": "1970-01-01T00:01:40Z"}))
            .collect();
        json!({
            "metadata": {"creationTimestamp": "1970-01-01T00:00:00Z"},
            "status": {"conditions": conditions},
        })
    }

    #[test]
    fn finished_requests_expire_sooner_than_pending_ones() {
        assert_eq!(expiry(&csr(&[])), Some(PENDING_TTL_SECONDS));
        assert_eq!(expiry(&csr(&["Denied"])), Some(100 + FINISHED_TTL_SECONDS));
        assert_eq!(expiry(&csr(&["Approved"])), Some(100 + PENDING_TTL_SECONDS));
        let mut signed = csr(&["Approved"]);
        signed["status"]["certificate"] = "x".into();
        assert_eq!(expiry(&signed), Some(100 + FINISHED_TTL_SECONDS));
    }
}
