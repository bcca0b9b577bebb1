//! Reports the requests that the API server denies to a pod, with the role that would allow them.

use super::case::{Case, Container};
use super::logs::pattern;
use crate::cluster::{Cluster, Read};
use crate::finding::Finding;
use crate::object::{last_seen, shown};
use crate::remedy::Remedy;
use jiff::SignedDuration;
use rkube_api::kinds;
use rkube_api::object::{is_ready, list, text};
use rkube_wire::diagnostics::{AT_LIMIT_REASON, Denial, STATUS_FAILURE_REASON};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// How long a denial is reported if the user may not read the bindings that could have ended it.
const MAX_UNVERIFIED_AGE: SignedDuration = SignedDuration::from_mins(5);

/// The names of the pods in a namespace whose status does not show their fault: they have been denied a request, their
/// status cannot be updated, or they are at a limit of their processes.
pub fn pods_with_hidden_faults<'a>(cluster: &Cluster<'a>, namespace: &str) -> HashSet<&'a str> {
    let reasons = [Denial::EVENT_REASON, STATUS_FAILURE_REASON, AT_LIMIT_REASON];
    let events =
        reasons.into_iter().flat_map(|reason| cluster.events_with_reason(namespace, reason));
    events.map(|event| text(&event["involvedObject"]["name"])).collect()
}

/// One finding for each resource to which the pod still lacks access.
pub fn denials(case: &Case) -> Vec<Finding> {
    let account = case.pod["spec"]["serviceAccountName"].as_str().unwrap_or("default");
    let events = case.events.iter().filter(|event| event["reason"] == Denial::EVENT_REASON);
    let mut denials = Vec::from_iter(events.filter_map(|event| {
        let denial =
            serde_json::from_str(text(&event["metadata"]["annotations"][Denial::ANNOTATION]));
        let is_recent = case.cluster.now().duration_since(last_seen(event)?) < MAX_UNVERIFIED_AGE;
        Some((denial.ok()?, is_recent))
    }));
    if denials.is_empty() {
        denials.extend(logged(case, account).map(|denial| (denial, true)));
    }
    let mut groups = BTreeMap::<(String, String), Vec<Denial>>::new();
    for (denial, is_recent) in denials.into_iter().filter(|(denial, _)| is_plausible(denial)) {
        if is_allowed(case, account, &denial).map_or(is_recent, |is_allowed| !is_allowed) {
            groups.entry((target(&denial), denial.namespace.clone())).or_default().push(denial);
        }
    }
    groups.into_values().map(|denials| finding(case, account, &denials)).collect()
}

/// A user who can write events or logs must not be able to put wildcards or further resources into a remedy.
fn is_plausible(denial: &Denial) -> bool {
    let Denial { verb, group, resource, subresource, name, namespace, path, .. } = denial;
    let is_plain = |part: &&String| !part.contains(['*', ',']) && !part.starts_with('-');
    !verb.is_empty()
        && [verb, group, resource, subresource, name, namespace, path].iter().all(is_plain)
}

/// Finds a denial in the log of a failing container, for servers that record none.
fn logged(case: &Case, account: &str) -> Option<Denial> {
    let message = pattern!(
        r#"User "system:serviceaccount:([^"]+)" cannot (\w+) resource "([^"/]+)/?([^"]*)" in API group "([^"]*)"(?: in the namespace "([^"]+)")?"#
    );
    let failing = Container::all(case.pod).filter(|c| !c.is_ready() && !c.has_succeeded());
    let mut logs = failing.filter(|c| !c.last_exit().is_null()).filter_map(|c| c.exit_log(case));
    logs.find_map(|log| {
        let log = log.replace('\\', "");
        let found = message.captures_iter(&log).last()?;
        let part = |i| found.get(i).map_or("", |part| part.as_str()).to_owned();
        (part(1) == format!("{}:{account}", case.namespace())).then(|| Denial {
            verb: part(2),
            resource: part(3),
            subresource: part(4),
            group: part(5),
            namespace: part(6),
            ..Denial::default()
        })
    })
}

/// The resource as `create role --resource` takes it, or the path of a non-resource request.
fn target(denial: &Denial) -> String {
    let parts = [
        ("", &denial.path),
        ("", &denial.resource),
        (".", &denial.group),
        ("/", &denial.subresource),
    ];
    let present = parts.into_iter().filter(|(_, part)| !part.is_empty());
    present.flat_map(|(separator, part)| [separator, part]).collect()
}

/// Whether RBAC allows a request now. `None` if a binding or role that might allow it is hidden.
fn is_allowed(case: &Case, account: &str, denial: &Denial) -> Option<bool> {
    let cluster = case.cluster;
    let home = case.namespace();
    let groups = [
        "system:authenticated".into(),
        "system:serviceaccounts".into(),
        format!("system:serviceaccounts:{home}"),
    ];
    let lists = bindings(cluster, denial);
    let mut is_complete = lists.iter().all(Option::is_some);
    for binding in lists.into_iter().flatten().flatten() {
        let is_account = |subject: &Value| match (text(&subject["kind"]), text(&subject["name"])) {
            ("ServiceAccount", name) => {
                name == account
                    && subject["namespace"]
                        .as_str()
                        .unwrap_or(rkube_api::object::namespace(binding))
                        == home
            }
            ("User", name) => name == format!("system:serviceaccount:{home}:{account}"),
            (_, name) => groups.iter().any(|group: &String| group == name),
        };
        if !list(&binding["subjects"]).iter().any(is_account) {
            continue;
        }
        match grants(cluster, binding, denial) {
            Some(true) => return Some(true),
            known => is_complete &= known.is_some(),
        }
    }
    is_complete.then_some(false)
}

/// The lists of the bindings that can allow a request.
fn bindings<'a>(cluster: &Cluster<'a>, denial: &Denial) -> Vec<Option<&'a [Value]>> {
    let local = (!denial.namespace.is_empty())
        .then(|| cluster.list(kinds::ROLE_BINDING, &denial.namespace));
    Vec::from_iter([cluster.list(kinds::CLUSTER_ROLE_BINDING, "")].into_iter().chain(local))
}

/// Whether a binding's role allows a request. `None` if the role is hidden.
fn grants(cluster: &Cluster<'_>, binding: &Value, denial: &Denial) -> Option<bool> {
    let kind = if binding["roleRef"]["kind"] == "Role" { kinds::ROLE } else { kinds::CLUSTER_ROLE };
    match cluster.get(kind, &denial.namespace, text(&binding["roleRef"]["name"])) {
        Read::Found(role) => Some(list(&role["rules"]).iter().any(|rule| allows(rule, denial))),
        read => read.is_absent().then_some(false),
    }
}

/// The evidence and the remedy for a binding that would allow a request, but names the account in a namespace that does
/// not have it.
fn misplaced_subject(case: &Case, account: &str, denial: &Denial) -> Option<(String, Remedy)> {
    let cluster = case.cluster;
    let home = case.namespace();
    bindings(cluster, denial).into_iter().flatten().flatten().find_map(|binding| {
        let mut subjects = list(&binding["subjects"]).iter().enumerate();
        let (index, subject) = subjects.find(|(_, s)| s["kind"] == "ServiceAccount" && s["name"] == account)?;
        let named = subject["namespace"].as_str().filter(|named| *named != home)?;
        let is_absent = cluster.quietly(|| cluster.get(kinds::SERVICE_ACCOUNT, named, account)).is_absent();
        (is_absent && grants(cluster, binding, denial)?).then(|| {
            let patch = json!([{"op": "replace", "path": format!("/subjects/{index}/namespace"), "value": home}]);
            let evidence = format!("{} would allow the request, but its subject is in namespace {named}, which has no such account", shown(binding));
            (evidence, Remedy::new("if that binding is meant for this application, correct its subject").patch(binding, &patch))
        })
    })
}

fn allows(rule: &Value, denial: &Denial) -> bool {
    let has =
        |field: &str, wanted: &str| list(&rule[field]).iter().any(|v| v == "*" || v == wanted);
    if denial.resource.is_empty() {
        let covers = |url: &str| {
            url.strip_suffix('*').map_or(url == denial.path, |start| denial.path.starts_with(start))
        };
        return has("verbs", &denial.verb)
            && list(&rule["nonResourceURLs"]).iter().map(text).any(covers);
    }
    let has_resource = match denial.subresource.as_str() {
        "" => has("resources", &denial.resource),
        sub => {
            has("resources", &format!("{}/{sub}", denial.resource))
                || has("resources", &format!("*/{sub}"))
        }
    };
    let names = list(&rule["resourceNames"]);
    has("verbs", &denial.verb)
        && has("apiGroups", &denial.group)
        && has_resource
        && (names.is_empty() || names.iter().any(|name| *name == denial.name))
}

/// The finding for denials that differ only in verb and name.
fn finding(case: &Case, account: &str, denials: &[Denial]) -> Finding {
    let first = &denials[0];
    let home = case.namespace();
    let verbs =
        Vec::from_iter(BTreeSet::from_iter(denials.iter().map(|denial| denial.verb.as_str())));
    let target = target(first);
    let scope = first.namespace.as_str();
    let (role_kind, place) = match scope {
        "" => ("clusterrole", "at the cluster scope".into()),
        scope => ("role", format!("in namespace {scope}")),
    };
    // Access to Secrets is limited to those that were requested.
    let names = BTreeSet::from_iter(denials.iter().map(|denial| denial.name.as_str()));
    let is_limited_by_name = target == "secrets" && !names.contains("");
    let names = if is_limited_by_name { Vec::from_iter(names) } else { Vec::new() };
    let foreign_namespace = (scope != home).then_some(home);
    let words = foreign_namespace.into_iter().chain([account]).chain(verbs.iter().copied());
    let words = words
        .chain(target.split(['/', '.']).filter(|word| !word.is_empty()))
        .chain(names.iter().copied());
    let role = Vec::from_iter(words).join("-");
    let create = match first.resource.as_str() {
        "" => "create {} {} --verb={} --non-resource-url={}",
        _ => "create {} {} --verb={} --resource={} --resource-name={}...",
    };
    let bind = "create {}binding {} --{}={} --serviceaccount={}:{}";
    let remedy = Remedy::new("if the application should have this access, grant it")
        .run(scope, create, &[&[role_kind, &role, &verbs.join(","), &target], &names[..]].concat())
        .run(scope, bind, &[role_kind, &role, role_kind, &role, home, account]);
    let cause = format!(
        "service account {account} is not permitted to {} {target} {place}",
        verbs.join(", ")
    );
    let shared = (account == "default").then(|| {
        "every pod of the namespace without its own service account shares `default`".into()
    });
    let (evidence, remedy) = misplaced_subject(case, account, first).unwrap_or_else(|| {
        ("the API server responded 403 Forbidden to the pod, and none of its roles allows the request".into(), remedy)
    });
    Finding::error("AccessDenied", &case.workload, cause)
        .part(format!("{target} {scope}"))
        .evidence(evidence)
        .all_evidence(shared)
        .remedy(remedy)
        .warning_if(is_ready(case.pod) && Container::all(case.pod).all(|c| c.restarts() == 0))
}
