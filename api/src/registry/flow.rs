//! API Priority and Fairness: FlowSchema and PriorityLevelConfiguration.

use super::access::{child, default_to, existing, get, int, items, len, text};
use super::builder::define;
use super::field::{ErrorList, Path};
use super::rules::{Rules, condition, spec};
use super::{Kind, names};
use crate::object;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration};
use serde_json::{Value, json};

const SPEC: Path<'static> = Path::root("spec");
const MAX_PRECEDENCE: i64 = 10_000;
const DISTINGUISHERS: &[&str] = &["ByNamespace", "ByUser"];
const SUBJECTS: &[&str] = &["Group", "ServiceAccount", "User"];

pub(super) fn entries() -> Vec<Kind> {
    vec![schema(), level()]
}

fn schema() -> Kind {
    define::<FlowSchema>()
        .needs_revision()
        .idle("prioritize requests by it")
        .columns(&[
            ("Name", "string", 0),
            ("PriorityLevel", "string", 0),
            ("MatchingPrecedence", "string", 0),
            ("DistinguisherMethod", "string", 0),
            ("Age", "string", 0),
            ("MissingPL", "string", 0),
        ])
        .generation()
        .status_ignoring(&["metadata", "spec"])
        .rules(Rules {
            default: |object| {
                if let Some(spec) = child(object, "spec")
                    && int(spec, "matchingPrecedence").unwrap_or(0) == 0
                {
                    spec["matchingPrecedence"] = 1000.into();
                }
            },
            check: check_schema,
            cells: |object, _| {
                let spec = spec(object);
                let level = get(spec, "priorityLevelConfiguration").unwrap_or(&Value::Null);
                let distinguisher =
                    get(spec, "distinguisherMethod").map_or("<none>", |d| text(d, "type"));
                let dangling = match condition(object, "Dangling") {
                    "" => "?",
                    status => status,
                };
                vec![
                    text(level, "name").into(),
                    int(spec, "matchingPrecedence").unwrap_or(0).into(),
                    distinguisher.into(),
                    dangling.into(),
                ]
            },
            ..Rules::default()
        })
}

fn check_schema(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let precedence = int(spec, "matchingPrecedence").unwrap_or(0);
    let path = SPEC.field("matchingPrecedence");
    if precedence <= 0 {
        errors.invalid(&path, precedence, "must be a positive value");
    }
    if precedence > MAX_PRECEDENCE {
        let detail = format!("must not be greater than {MAX_PRECEDENCE}");
        errors.invalid(&path, precedence, detail);
    }
    let name = object::name(object);
    if precedence == 1 && name != "exempt" {
        errors.invalid(
            &path,
            precedence,
            "only the schema named 'exempt' may have matchingPrecedence 1",
        );
    }
    if let Some(distinguisher) = get(spec, "distinguisherMethod") {
        let path = SPEC.field("distinguisherMethod");
        let kind = text(distinguisher, "type");
        if kind.is_empty() {
            errors.required(&path, "must specify distinguisher type");
        } else if !DISTINGUISHERS.contains(&kind) {
            errors.not_supported(&path, kind, DISTINGUISHERS);
        }
    }
    let path = SPEC.field("priorityLevelConfiguration");
    let level = get(spec, "priorityLevelConfiguration").map_or("", |l| text(l, "name"));
    if level.is_empty() {
        errors.required(&path.field("name"), "must reference a priority level");
    } else {
        errors.each(&path.field("name"), level, names::dns_subdomain(level));
    }
    let list = SPEC.field("rules");
    for (index, rule) in items(spec, "rules") {
        self::rule(errors, &list.index(index), rule);
    }
}

fn rule(errors: &mut ErrorList, path: &Path<'_>, rule: &Value) {
    let list = path.field("subjects");
    if len(rule, "subjects") == 0 {
        errors.required(&list, "subjects must contain at least one value");
    }
    for (index, subject) in items(rule, "subjects") {
        let path = list.index(index);
        let (kind, key) = match text(subject, "kind") {
            "ServiceAccount" => ("ServiceAccount", "serviceAccount"),
            "User" => ("User", "user"),
            "Group" => ("Group", "group"),
            other => {
                errors.not_supported(&path.field("kind"), other, SUBJECTS);
                continue;
            }
        };
        match get(subject, key) {
            None => {
                let detail = format!("{key} is required when subject kind is '{kind}'");
                errors.required(&path.field(key), &detail);
            }
            Some(one) if text(one, "name").is_empty() => {
                let path = path.field(key);
                errors.required(&path.field("name"), "");
            }
            Some(_) => {}
        }
    }
    if len(rule, "resourceRules") + len(rule, "nonResourceRules") == 0 {
        let detail = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.required(path, detail);
    }
    let list = path.field("resourceRules");
    for (index, one) in items(rule, "resourceRules") {
        let path = list.index(index);
        for (key, detail) in [
            ("verbs", "verbs must contain at least one value"),
            ("apiGroups", "resource rules must supply at least one api group"),
            ("resources", "resource rules must supply at least one resource"),
        ] {
            if len(one, key) == 0 {
                errors.required(&path.field(key), detail);
            }
        }
        if len(one, "namespaces") == 0 && one["clusterScope"] != true {
            let detail =
                "resource rules that are not cluster scoped must supply at least one namespace";
            errors.required(&path.field("namespaces"), detail);
        }
    }
    let list = path.field("nonResourceRules");
    for (index, one) in items(rule, "nonResourceRules") {
        let path = list.index(index);
        if len(one, "verbs") == 0 {
            errors.required(&path.field("verbs"), "verbs must contain at least one value");
        }
        if len(one, "nonResourceURLs") == 0 {
            let detail = "nonResourceURLs must contain at least one value";
            errors.required(&path.field("nonResourceURLs"), detail);
        }
    }
}

fn level() -> Kind {
    define::<PriorityLevelConfiguration>()
        .needs_revision()
        .idle("prioritize requests by it")
        .columns(&[
            ("Name", "string", 0),
            ("Type", "string", 0),
            ("NominalConcurrencyShares", "string", 0),
            ("Queues", "string", 0),
            ("HandSize", "string", 0),
            ("QueueLengthLimit", "string", 0),
            ("Age", "string", 0),
        ])
        .generation()
        .status_ignoring(&["metadata", "spec"])
        .rules(Rules {
            default: default_level,
            check: check_level,
            cells: level_cells,
            ..Rules::default()
        })
}

fn default_level(object: &mut Value) {
    let Some(spec) = child(object, "spec") else { return };
    if text(spec, "type") == "Exempt"
        && let Some(exempt) = child(spec, "exempt")
    {
        default_to(exempt, "nominalConcurrencyShares", 0);
        default_to(exempt, "lendablePercent", 0);
    }
    if let Some(limited) = existing(spec, "limited") {
        default_to(limited, "nominalConcurrencyShares", 30);
        default_to(limited, "lendablePercent", 0);
        if let Some(queuing) =
            existing(limited, "limitResponse").and_then(|r| existing(r, "queuing"))
        {
            for (key, value) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
                if int(queuing, key).unwrap_or(0) == 0 {
                    queuing[key] = value.into();
                }
            }
        }
    }
}

fn check_level(errors: &mut ErrorList, object: &Value) {
    let spec = spec(object);
    let name = object::name(object);
    let limited = get(spec, "limited");
    let exempt = get(spec, "exempt");
    match text(spec, "type") {
        "Exempt" => {
            if name != "exempt" {
                let detail = "type must be 'Limited' if the name is not 'exempt'";
                errors.invalid(&SPEC.field("type"), "Exempt", detail);
            }
            if limited.is_some() {
                let detail = "must be nil if the type is not Limited";
                errors.forbidden(&SPEC.field("limited"), detail);
            }
        }
        "Limited" => {
            if name == "exempt" {
                let detail = "type must be 'Exempt' if the name is 'exempt'";
                errors.invalid(&SPEC.field("type"), "Limited", detail);
            }
            if exempt.is_some() {
                errors.forbidden(&SPEC.field("exempt"), "must be nil if the type is Limited");
            }
            match limited {
                None => {
                    let detail = "must not be empty when type is Limited";
                    errors.required(&SPEC.field("limited"), detail);
                }
                Some(limited) => check_limited(errors, limited),
            }
        }
        other => errors.not_supported(&SPEC.field("type"), other, &["Exempt", "Limited"]),
    }
}

fn check_limited(errors: &mut ErrorList, limited: &Value) {
    let path = SPEC.field("limited");
    let shares = int(limited, "nominalConcurrencyShares").unwrap_or(0);
    if shares < 0 {
        let detail = "must be a non-negative integer";
        errors.invalid(&path.field("nominalConcurrencyShares"), shares, detail);
    }
    if let Some(percent) = int(limited, "lendablePercent").filter(|p| !(0..=100).contains(p)) {
        let detail = "must be between 0 and 100, inclusive";
        errors.invalid(&path.field("lendablePercent"), percent, detail);
    }
    let response = get(limited, "limitResponse").unwrap_or(&Value::Null);
    let path = path.field("limitResponse");
    let queuing = get(response, "queuing");
    match (text(response, "type"), queuing) {
        ("Reject", Some(_)) => {
            let detail = "must be nil if limited.limitResponse.type is not Limited";
            errors.forbidden(&path.field("queuing"), detail);
        }
        ("Reject", None) => {}
        ("Queue", None) => {
            let detail = "must not be empty if limited.limitResponse.type is Limited";
            errors.required(&path.field("queuing"), detail);
        }
        ("Queue", Some(queuing)) => check_queuing(errors, &path.field("queuing"), queuing),
        (other, _) => errors.not_supported(&path.field("type"), other, &["Queue", "Reject"]),
    }
}

fn check_queuing(errors: &mut ErrorList, path: &Path<'_>, queuing: &Value) {
    for key in ["queueLengthLimit", "queues", "handSize"] {
        let value = int(queuing, key).unwrap_or(0);
        if value <= 0 {
            errors.invalid(&path.field(key), value, "must be positive");
        }
    }
    let hand = int(queuing, "handSize");
    let queues = int(queuing, "queues");
    if hand > queues {
        let detail = format!("should not be greater than queues ({})", queues.unwrap_or(0));
        errors.invalid(&path.field("handSize"), hand.unwrap_or(0), detail);
    }
}

fn level_cells(object: &Value, _now: Timestamp) -> Vec<Value> {
    let spec = spec(object);
    let limited = get(spec, "limited").unwrap_or(&Value::Null);
    let queuing = limited.pointer("/limitResponse/queuing").unwrap_or(&Value::Null);
    let number = |of: &Value, key: &str| int(of, key).map_or(json!("<none>"), Value::from);
    vec![
        text(spec, "type").into(),
        number(limited, "nominalConcurrencyShares"),
        number(queuing, "queues"),
        number(queuing, "handSize"),
        number(queuing, "queueLengthLimit"),
    ]
}
