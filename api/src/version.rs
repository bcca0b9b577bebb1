//! The Kubernetes version that rkube implements. To raise it, also raise the feature of `k8s-openapi`.

/// The Kubernetes major version.
pub const MAJOR: &str = "1";
/// The Kubernetes minor version.
pub const MINOR: &str = "37";
/// The Kubernetes version whose API is implemented.
pub const API: &str = "v1.37.0";
/// The API version with rkube's version, as servers and nodes report it.
pub const FULL: &str = concat!("v1.37.0+rkube.", env!("CARGO_PKG_VERSION"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_constants_are_consistent() {
        assert_eq!(API, format!("v{MAJOR}.{MINOR}.0"));
        assert!(FULL.starts_with(&format!("{API}+")));
    }
}
