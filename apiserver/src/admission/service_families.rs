//! Chooses the IP families of a Service from its spec and the cluster's families. Pure.

use rkube_api::FieldError;
use rkube_api::family::{Dual, Family};
use serde_json::Value;

/// The spec fields with one entry per IP family, each with its singular and plural name for messages.
const PER_FAMILY_FIELDS: [(&str, &str, &str); 2] =
    [("clusterIPs", "cluster IP", "cluster IPs"), ("ipFamilies", "IP family", "IP families")];

/// The IP families of a Service whose spec changes from `old` to `spec`, or `None` if its lists contradict each other.
///
/// # Errors
///
/// If `ipFamilyPolicy` or the cluster does not allow the requested families.
pub fn choose(
    cluster: Dual<Family>,
    spec: &Value,
    old: &Value,
) -> Result<Option<Dual<Family>>, FieldError> {
    let Some(families) = requested_families(spec) else { return Ok(None) };
    check_policy(spec, old)?;
    // A headless Service without a selector has externally managed endpoints, which may be of any family.
    let is_unmanaged = spec["clusterIP"] == "None"
        && spec["selector"].as_object().is_none_or(|selector| selector.is_empty());
    if !is_unmanaged {
        check_cluster(cluster, spec, &families)?;
    }
    let primary = families.first().copied().unwrap_or(cluster.primary());
    let has_both = is_dual(spec) && (is_unmanaged || cluster.has(primary.other()));
    Ok(Dual::first_of([primary].into_iter().chain(has_both.then_some(primary.other()))))
}

fn list<'a>(spec: &'a Value, key: &str) -> &'a [Value] {
    spec[key].as_array().map_or(&[], Vec::as_slice)
}

fn is_dual(spec: &Value) -> bool {
    matches!(spec["ipFamilyPolicy"].as_str(), Some("PreferDualStack" | "RequireDualStack"))
}

/// The IP families that the spec names or that its cluster IPs imply.
fn requested_families(spec: &Value) -> Option<Vec<Family>> {
    let named = list(spec, "ipFamilies").iter().map(|name| Family::named(name.as_str()?));
    let mut families: Vec<Family> = named.collect::<Option<_>>()?;
    let addresses = list(spec, "clusterIPs").iter().filter_map(Value::as_str);
    for (index, address) in addresses.take_while(|ip| !["None", ""].contains(ip)).enumerate() {
        let family = Family::of(address.parse().ok()?);
        match families.get(index) {
            None => families.push(family),
            Some(named) if *named == family => {}
            Some(_) => return None,
        }
    }
    let is_twice = families.len() > 2 || matches!(families[..], [first, second] if first == second);
    (!is_twice).then_some(families)
}

fn policy_error(spec: &Value, detail: String) -> FieldError {
    FieldError::Invalid {
        path: "spec.ipFamilyPolicy".into(),
        value: spec["ipFamilyPolicy"].clone(),
        detail,
    }
}

/// Adding or removing a second IP family requires a matching `ipFamilyPolicy`.
fn check_policy(spec: &Value, old: &Value) -> Result<(), FieldError> {
    for (key, one, several) in PER_FAMILY_FIELDS {
        let detail = match (is_dual(spec), list(old, key).len(), list(spec, key).len()) {
            (true, 2, 1) => format!("must be 'SingleStack' to release the secondary {one}"),
            (false, _, 2) => format!(
                "must be 'RequireDualStack' or 'PreferDualStack' when multiple {several} are specified"
            ),
            _ => continue,
        };
        return Err(policy_error(spec, detail));
    }
    Ok(())
}

fn check_cluster(
    cluster: Dual<Family>,
    spec: &Value,
    requested: &[Family],
) -> Result<(), FieldError> {
    if spec["ipFamilyPolicy"] == "RequireDualStack" && cluster.iter().count() < 2 {
        let detail = "this cluster is not configured for dual-stack services";
        return Err(policy_error(spec, detail.into()));
    }
    let Some(index) = requested.iter().position(|family| !cluster.has(*family)) else {
        return Ok(());
    };
    let missing = "not configured on this cluster";
    let (key, value, detail) = match list(spec, "ipFamilies").get(index) {
        Some(name) => ("ipFamilies", name, missing.to_owned()),
        None => ("clusterIPs", &spec["clusterIPs"], format!("{} is {missing}", requested[index])),
    };
    Err(FieldError::Invalid { path: format!("spec.{key}[{index}]"), value: value.clone(), detail })
}
