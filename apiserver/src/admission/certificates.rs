//! Admission of CertificateSigningRequests and ClusterTrustBundles: the permissions to request, approve
//! and sign a certificate, and to attest for a signer.

use crate::authz::rbac::escalation::only_gc_fields_differ;
use crate::authz::{Attributes, Authorizer};
use crate::certificates::{CLIENT_SIGNER, PLURAL, bundle, parse, signer};
use crate::context::Cx;
use crate::identity::MASTERS;
use rkube_api::object;
use rkube_api::registry::certificate::CERTIFICATES;
use rkube_api::registry::{Kind, Target};
use rkube_api::{ApiError, FieldError};
use serde_json::{Value, json};

const BUNDLES: &str = "clustertrustbundles";

/// Records the requesting user in a new CertificateSigningRequest.
///
/// # Errors
///
/// 422 if the request cannot be parsed, 403 if it is for a client certificate in `system:masters`.
pub fn admit_create(cx: &Cx, csr: &mut Value) -> Result<(), ApiError> {
    let name = object::name(csr).to_owned();
    let spec = &mut csr["spec"];
    spec["username"] = cx.identity.user.as_str().into();
    spec["groups"] = json!(cx.identity.groups);
    if !cx.identity.uid.is_empty() {
        spec["uid"] = cx.identity.uid.as_str().into();
    }
    if !cx.identity.extra.is_empty() {
        spec["extra"] = json!(cx.identity.extra);
    }
    if csr["spec"]["request"].as_str().unwrap_or("").is_empty() {
        // Validation reports the missing request.
        return Ok(());
    }
    let request = parse(csr).map_err(|why| {
        let value = csr["spec"]["request"].clone();
        let error = FieldError::Invalid { path: "spec.request".into(), value, detail: why };
        ApiError::invalid(CERTIFICATES, "CertificateSigningRequest", &name, &[error])
    })?;
    if signer(csr) == CLIENT_SIGNER && request.organizations.iter().any(|o| o == MASTERS) {
        let why = format!("use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed");
        return Err(ApiError::forbidden(CERTIFICATES, PLURAL, &name, why));
    }
    Ok(())
}

/// Checks that the user may approve or sign requests of the signer.
///
/// # Errors
///
/// 403 with upstream's message.
pub fn admit_update(
    authorizer: &Authorizer,
    cx: &Cx,
    kind: &Kind,
    target: Target,
    new: &Value,
    old: &Value,
) -> Result<(), ApiError> {
    if (kind.group.as_str(), kind.plural.as_str()) != (CERTIFICATES, PLURAL) {
        return Ok(());
    }
    let verb = match target {
        Target::Approval => "approve",
        Target::Status if new["status"] != old["status"] => "sign",
        _ => return Ok(()),
    };
    let name = signer(old);
    if may(authorizer, cx, verb, name) {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} requests with signerName {name:?}");
    Err(ApiError::forbidden(CERTIFICATES, PLURAL, object::name(old), why))
}

/// Whether the user may perform `verb` on the signer, or on all signers of its domain.
fn may(authorizer: &Authorizer, cx: &Cx, verb: &str, signer: &str) -> bool {
    let domain = format!("{}/*", signer.split('/').next().unwrap_or(""));
    let may = |name: &str| {
        let attributes = Attributes {
            is_resource: true,
            verb,
            group: CERTIFICATES,
            resource: "signers",
            name,
            ..Attributes::default()
        };
        authorizer.decide(&cx.identity, &attributes).is_ok()
    };
    may(signer) || may(&domain)
}

/// Checks that the user may attest for the signer of a ClusterTrustBundle, and validates the certificates if they have
/// changed.
///
/// # Errors
///
/// 403 or 422 with upstream's messages.
pub fn admit_bundle(
    authorizer: &Authorizer,
    cx: &Cx,
    kind: &Kind,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    if (kind.group.as_str(), kind.plural.as_str()) != (CERTIFICATES, BUNDLES) {
        return Ok(());
    }
    let name = object::name(new);
    let signer = signer(new);
    let is_gc_update = old.is_some_and(|old| only_gc_fields_differ(new, old));
    if !signer.is_empty() && !is_gc_update && !may(authorizer, cx, "attest", signer) {
        let why = format!("user not permitted to attest for signerName {signer:?}");
        return Err(ApiError::forbidden(CERTIFICATES, BUNDLES, name, why));
    }
    let text = |bundle: &Value| bundle["spec"]["trustBundle"].as_str().unwrap_or("").to_owned();
    let errors = match old {
        Some(old) if text(old) == text(new) => Vec::new(),
        _ => bundle::validate(&text(new)),
    };
    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid(CERTIFICATES, &kind.kind, name, &errors))
    }
}
