//! Registers a CSI driver: queries its node info and publishes that to the API.

use super::Csi;
use super::driver::Driver;
use super::node::{Info, NodeError};
use anyhow::{Result, anyhow, bail};
use rkube_proto::plugins::PluginInfo;
use std::path::Path;

/// Why a driver was not registered.
pub enum Failure {
    /// The driver caused the error and must be notified of it.
    Rejected(String),
    /// Registration is retried.
    Retryable(String),
}

impl Failure {
    pub fn rejected(error: anyhow::Error) -> Self {
        Self::Rejected(format!("{error:#}"))
    }
}

/// Registers the driver at `endpoint`. It stays registered while its `socket` exists.
pub async fn install(
    csi: &Csi,
    socket: &Path,
    endpoint: &Path,
    info: &PluginInfo,
) -> Result<(), Failure> {
    check(info).map_err(Failure::rejected)?;
    let (driver, node) = Driver::connect(endpoint).await.map_err(|error| {
        if error.is_unanswered() {
            Failure::Retryable(format!("{}: {error}", endpoint.display()))
        } else {
            Failure::Rejected(error.to_string())
        }
    })?;
    let node = Info::of(&info.name, &node).map_err(Failure::rejected)?;
    csi.announce(node).await.map_err(|error| match error {
        NodeError::Rejected(why) => Failure::Rejected(why),
        NodeError::Api(why) => Failure::Retryable(why),
    })?;
    csi.remember(&info.name, socket, driver);
    Ok(())
}

/// Checks that a plugin has a name and supports CSI 1.x.
fn check(info: &PluginInfo) -> Result<()> {
    if info.name.is_empty() {
        bail!("the plugin has no name");
    }
    let is_first =
        |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
    if info.supported_versions.iter().any(is_first) {
        Ok(())
    } else {
        Err(anyhow!(
            "unsupported CSI versions {:?}; only 1.x is supported",
            info.supported_versions
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkube_testing::ErrorText;

    #[test]
    fn invalid_plugin_is_rejected_with_the_cause() {
        let plugin = |name: &str, version: &str| PluginInfo {
            r#type: "CSIPlugin".into(),
            name: name.into(),
            endpoint: String::new(),
            supported_versions: vec!["0.3.0".into(), version.into()],
        };
        check(&plugin("d", "1.0.0")).unwrap();
        check(&plugin("d", "v1.11.0")).unwrap();
        let rejected = [
            (plugin("", "1.0.0"), "the plugin has no name"),
            (
                plugin("d", "10.0.0"),
                "unsupported CSI versions [\"0.3.0\", \"10.0.0\"]; only 1.x is supported",
            ),
        ];
        for (plugin, why) in rejected {
            assert_eq!(check(&plugin).error_text(), why);
        }
    }
}
