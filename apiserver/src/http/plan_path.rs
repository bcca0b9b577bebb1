//! Recognizes the paths of plans.

use rkube_wire::plan::PLANS;

/// A path under `/rkube/v1/plans`, with the ID of the plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlanPath {
    Collection,
    Plan(String),
    Settle(String),
    Report(String),
    /// An API request to the plan's copy of the cluster.
    Copy(String),
}

/// Returns the route of a plan, if the path is one, and the path that describes the request: the part after the prefix
/// for a request to the copy, and otherwise the whole.
pub fn split(path: &str) -> (Option<PlanPath>, &str) {
    if path == PLANS {
        return (Some(PlanPath::Collection), path);
    }
    let Some(rest) = path.strip_prefix(PLANS).and_then(|rest| rest.strip_prefix('/')) else {
        return (None, path);
    };
    let (id, inner) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match inner {
        "" => (Some(PlanPath::Plan(id.into())), path),
        "/settle" => (Some(PlanPath::Settle(id.into())), path),
        "/report" => (Some(PlanPath::Report(id.into())), path),
        _ if is_api(inner) => (Some(PlanPath::Copy(id.into())), inner),
        _ => (None, path),
    }
}

/// Whether a path belongs to the Kubernetes API, and not to the administration of a server.
pub fn is_api(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("api" | "apis" | "openapi" | "version"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_api_paths_lose_the_prefix() {
        let copy = Some(PlanPath::Copy("a".into()));
        assert_eq!(split("/rkube/v1/plans/a/api/v1/pods"), (copy, "/api/v1/pods"));
        assert_eq!(split("/rkube/v1/plans/a/report").0, Some(PlanPath::Report("a".into())));
        for path in [
            "/api/v1/pods",
            "/rkube/v1/plansx",
            "/rkube/v1/plans/a/rkube/v1/join",
            "/rkube/v1/plans/a/metrics",
            "/rkube/v1/plans/a/apix",
        ] {
            assert_eq!(split(path), (None, path));
        }
    }
}
