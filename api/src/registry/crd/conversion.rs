//! Validates the `spec.conversion` of a CustomResourceDefinition.

use super::super::access::{get, items, text};
use super::super::field::{ErrorList, Path};
use super::SPEC;
use serde_json::Value;

/// The supported ConversionReview versions.
const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];

/// Validates `spec.conversion`. An unchanged conversion is skipped, so that unsupported review versions do not block
/// other updates.
pub(super) fn check(errors: &mut ErrorList, spec: &Value, old: Option<&Value>) {
    let path = SPEC.field("conversion");
    let Some(conversion) = get(spec, "conversion") else {
        return errors.required(&path, "");
    };
    if old.and_then(|old| old.get("conversion")) == Some(conversion) {
        return;
    }
    let strategy = text(conversion, "strategy");
    errors.one_of(&path.field("strategy"), strategy, &["None", "Webhook"]);
    let webhook = get(conversion, "webhook");
    let path = path.field("webhook");
    let client_path = path.field("clientConfig");
    let reviews_path = path.field("conversionReviewVersions");
    if strategy != "Webhook" {
        if webhook.is_some() {
            let detail = "should not be set when strategy is not set to Webhook";
            errors.forbidden(&path, detail);
        }
        return;
    }
    match webhook.and_then(|w| get(w, "clientConfig")) {
        None => errors.required(&client_path, "required when strategy is set to Webhook"),
        Some(config) => client(errors, &client_path, config),
    }
    let versions: Vec<&str> = webhook
        .into_iter()
        .flat_map(|w| items(w, "conversionReviewVersions"))
        .filter_map(|(_, v)| v.as_str())
        .collect();
    if versions.is_empty() {
        errors.required(&reviews_path, "");
    } else if !versions.iter().any(|v| REVIEW_VERSIONS.contains(v)) {
        let list = Value::from(versions);
        let detail = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.invalid(&reviews_path, list, detail);
    }
}

fn client(errors: &mut ErrorList, path: &Path<'_>, config: &Value) {
    let url = get(config, "url");
    let service = get(config, "service");
    if url.is_some() == service.is_some() {
        return errors.required(path, "exactly one of url or service is required");
    }
    if let Some(url) = url.and_then(Value::as_str) {
        self::url(errors, &path.field("url"), url);
    }
    let Some(service) = service else { return };
    let path = path.field("service");
    if text(service, "name").is_empty() {
        errors.required(&path.field("name"), "service name is required");
    }
    if text(service, "namespace").is_empty() {
        errors.required(&path.field("namespace"), "service namespace is required");
    }
    if let Some(port) = service.get("port").and_then(Value::as_i64)
        && !(1..=65535).contains(&port)
    {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&path.field("port"), port, detail);
    }
    let place = text(service, "path");
    if !place.is_empty() && !place.starts_with('/') {
        errors.invalid(&path.field("path"), place, "must start with a '/'");
    }
}

fn url(errors: &mut ErrorList, path: &Path<'_>, url: &str) {
    const URL_FORMAT_HINT: &str = "; desired format: https://host[/path]";
    let Some(rest) = url.strip_prefix("https://") else {
        let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
        let detail = format!("'https' is the only allowed URL scheme{URL_FORMAT_HINT}");
        return errors.invalid(path, scheme, detail);
    };
    let host = rest.split(['/', '?', '#']).next().unwrap_or("");
    if host.is_empty() {
        errors.invalid(path, "", format!("host must be specified{URL_FORMAT_HINT}"));
    }
    if let Some((user, _)) = host.split_once('@') {
        errors.invalid(path, user, "user information is not permitted in the URL");
    }
    if let Some((_, fragment)) = rest.split_once('#') {
        errors.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if let Some((_, query)) = rest.split_once('?') {
        errors.invalid(path, query, "query parameters are not permitted in the URL");
    }
}
