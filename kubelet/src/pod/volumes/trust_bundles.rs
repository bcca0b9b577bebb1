//! The file of a `clusterTrustBundle` projection. Pure.

use anyhow::{Result, bail};
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use rkube_api::selector::LabelSelector;
use std::collections::BTreeSet;

const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----";
const START_OF_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
/// The length of a line of Base64 in PEM.
const LINE_LEN: usize = 64;

/// The distinct certificates of the bundles that a projection selects, in PEM and without the text between them.
///
/// # Errors
/// The projection selects no bundle, and is not optional.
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
    let blocks = selected.iter().flat_map(|bundle| pem_blocks(&bundle.spec.trust_bundle));
    Ok(BTreeSet::from_iter(blocks).into_iter().collect())
}

/// Each certificate of a text, with uniform line breaks.
fn pem_blocks(text: &str) -> impl Iterator<Item = String> {
    text.split(START_OF_CERTIFICATE).skip(1).filter_map(|rest| {
        let (encoded, _) = rest.split_once(END_OF_CERTIFICATE)?;
        let digits = Vec::from_iter(encoded.chars().filter(|c| !c.is_whitespace()));
        let lines = Vec::from_iter(digits.chunks(LINE_LEN).map(String::from_iter));
        Some(format!("{START_OF_CERTIFICATE}\n{}\n{END_OF_CERTIFICATE}\n", lines.join("\n")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn pem(content: &str) -> String {
        format!("{START_OF_CERTIFICATE}\n{content}\n{END_OF_CERTIFICATE}\n")
    }

    fn projected(mut source: Value) -> Result<String> {
        let bundle = |name: &str, signer: &str, tier: &str, text: String| {
            let metadata = json!({"name": name, "labels": {"tier": tier}});
            let spec = json!({"signerName": signer, "trustBundle": text});
            from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
        };
        let bundles = [
            bundle("a.b:c:1", "a.b/c", "live", format!("A comment\n{}{}", pem("BB"), pem("AA"))),
            bundle("a.b:c:2", "a.b/c", "next", pem("A\r\nA") + &pem("CC")),
            bundle("a.b:d:1", "a.b/d", "live", pem("DD")),
        ];
        source["path"] = "ca.pem".into();
        certificates(&from_value(source).unwrap(), &bundles)
    }

    #[test]
    fn selected_bundles_are_joined_without_duplicates_and_comments() {
        let live = json!({"matchLabels": {"tier": "live"}});
        for (source, expected) in [
            (json!({"name": "a.b:d:1"}), &["DD"][..]),
            (json!({"signerName": "a.b/c", "labelSelector": {}}), &["AA", "BB", "CC"]),
            (json!({"signerName": "a.b/c", "labelSelector": live}), &["AA", "BB"]),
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
