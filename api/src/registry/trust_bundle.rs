//! The registry entry of ClusterTrustBundle. The API server parses its certificates (`apiserver/src/certificates`).

use super::access::{get, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::print::or_none;
use super::rules::{Rules, spec};
use super::{Kind, certificate, names};
use crate::object;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use serde_json::Value;

const SPEC: Path<'static> = Path::root("spec");
const MAX_BYTES: usize = 1024 * 1024;

pub(super) fn entries() -> Vec<Kind> {
    vec![
        define::<ClusterTrustBundle>()
            .needs_revision()
            .columns(&[("Name", "string", 0), ("SignerName", "string", 0)])
            .selectable(&["spec.signerName"])
            .generation()
            .rules(Rules {
                name: names::path_segment,
                check,
                check_change: |errors, new, old| {
                    let now = spec(new);
                    let before = spec(old);
                    let key = "signerName";
                    errors.immutable(&SPEC.field(key), get(now, key), get(before, key));
                },
                cells: |object, _| vec![or_none(text(spec(object), "signerName"))],
                selectable: |object| vec![text(spec(object), "signerName").into()],
                ..Rules::default()
            }),
    ]
}

fn check(errors: &mut ErrorList, object: &Value) {
    let name = object::name(object);
    let signer = text(spec(object), "signerName");
    errors.each(&Path::root("metadata").field("name"), name, name_errors(name, signer));
    if !signer.is_empty() {
        certificate::signer(errors, &SPEC.field("signerName"), signer);
    }
    if text(spec(object), "trustBundle").len() > MAX_BYTES {
        errors.too_long(&SPEC.field("trustBundle"), MAX_BYTES);
    }
}

/// A signer's bundles must have the signer's name as a prefix.
fn name_errors(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() {
        let marked = name.contains(':');
        let message = "ClusterTrustBundle without signer name must not have \":\" in its name";
        return if marked { vec![message.into()] } else { names::dns_subdomain(name) };
    }
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns_subdomain(rest),
        None => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}
