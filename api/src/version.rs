//! The Kubernetes version that rkube implements. To raise it, also raise the feature of `k8s-openapi`.

/// The Kubernetes major version.
pub const MAJOR: &str = "1";
/// The Kubernetes minor version.
pub const MINOR: &str = "37";
/// The Kubernetes version whose API is implemented.
pub const API: &str = "v1.37.0";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_constants_are_consistent() {
        assert_eq!(API, format!("v{MAJOR}.{MINOR}.0"));
    }
}
