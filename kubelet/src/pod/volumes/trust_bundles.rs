//! The file of a `clusterTrustBundle` projection. Pure.

use anyhow::{Context, Result, bail};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use kube::ResourceExt;
use rkube_api::selector::LabelSelector;
use rkube_api::tls_secret::to_pem;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::collections::BTreeSet;

/// The distinct certificates of the bundles that a projection selects, in PEM and without the text between them.
///
/// # Errors
/// The projection selects no bundle, and is not optional; or a certificate is not valid PEM.
pub fn certificates(
    source: &ClusterTrustBundleProjection,
    bundles: &[ClusterTrustBundle],
) -> Result<String> {
    // Unlike an empty selector, an absent one matches nothing.
    let selector = source.label_selector.as_ref().map(LabelSelector::from_typed).transpose()?;
    let is_selected = |bundle: &&ClusterTrustBundle| {
        if source.name.is_some() {
            return bundle.metadata.name == source.name;
        }
        let has_labels = selector.as_ref().is_some_and(|s| s.matches(&bundle.metadata.labels));
        has_labels && bundle.spec.signer_name == source.signer_name
    };
    let selected = Vec::from_iter(bundles.iter().filter(is_selected));
    if selected.is_empty() && source.optional != Some(true) {
        match &source.name {
            Some(name) => bail!("clustertrustbundle {name:?} not found"),
            None => bail!("no clustertrustbundle has the signer name and the labels"),
        }
    }
    let mut blocks = BTreeSet::new();
    for bundle in selected {
        for der in CertificateDer::pem_slice_iter(bundle.spec.trust_bundle.as_bytes()) {
            let der =
                der.with_context(|| format!("invalid clustertrustbundle {:?}", bundle.name_any()))?;
            blocks.insert(to_pem(&der));
        }
    }
    Ok(blocks.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn pem(content: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{content}\n-----END CERTIFICATE-----\n")
    }

    fn projected(mut source: Value) -> Result<String> {
        let bundle = |name: &str, signer: &str, tier: &str, text: String| {
            let metadata = json!({"name": name, "labels": {"tier": tier}});
            let spec = json!({"signerName": signer, "trustBundle": text});
            from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
        };
        let bundles = [
            bundle(
                "a.b:c:1",
                "a.b/c",
                "live",
                format!("A comment\n{}{}", pem("BBBB"), pem("AAAA")),
            ),
            bundle("a.b:c:2", "a.b/c", "next", pem("AA\r\nAA") + &pem("CCCC")),
            bundle("a.b:d:1", "a.b/d", "live", pem("DDDD")),
        ];
        source["path"] = "ca.pem".into();
        certificates(&from_value(source).unwrap(), &bundles)
    }

    #[test]
    fn selected_bundles_are_joined_without_duplicates_and_comments() {
        let live = json!({"matchLabels": {"tier": "live"}});
        for (source, expected) in [
            (json!({"name": "a.b:d:1"}), &["DDDD"][..]),
            (json!({"signerName": "a.b/c", "labelSelector": {}}), &["AAAA", "BBBB", "CCCC"]),
            (json!({"signerName": "a.b/c", "labelSelector": live}), &["AAAA", "BBBB"]),
            (json!({"signerName": "a.b/c", "optional": true}), &[]),
            (json!({"name": "absent", "optional": true}), &[]),
        ] {
            let expected = String::from_iter(expected.iter().copied().map(pem));
            assert_eq!(projected(source.clone()).unwrap(), expected, "{source}");
        }
    }

    #[test]
    fn a_required_bundle_must_exist() {
        let error = projected(json!({"name": "absent"})).unwrap_err();
        assert_eq!(error.to_string(), r#"clustertrustbundle "absent" not found"#);
        assert!(projected(json!({"signerName": "a.b/c"})).is_err());
    }
}
