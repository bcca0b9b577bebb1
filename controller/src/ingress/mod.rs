//! The Ingress controller: publishes the addresses of the Ingresses that the nodes serve. Events report unsupported
//! annotations and paths that an older Ingress has taken.

mod addresses;
mod controller;

pub(crate) use addresses::Addresses;
pub(crate) use controller::start;

use crate::common::{namespace, uid};
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use rkube_api::ingress::{Annotations, Classes, PathConflict, lost, name_of};
use rkube_runtime::{Plan, Reconcile};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// All Ingresses and what their status depends on.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The Ingresses of all classes.
    pub ingresses: Vec<Arc<Ingress>>,
    pub classes: Vec<Arc<IngressClass>>,
    /// The addresses of all Ingresses.
    pub addresses: BTreeSet<String>,
    /// The addresses whose HTTP port belongs to a load balancer or another process.
    pub without_http: BTreeSet<String>,
    /// The addresses whose HTTPS port belongs to a load balancer or another process.
    pub without_https: BTreeSet<String>,
    /// The warnings already recorded, as Ingress uid and message.
    pub reported: HashSet<(String, String)>,
    pub warnings: AnnotationWarnings,
}

/// The reason and message of an event.
type Warning = (&'static str, String);

/// The warnings about the annotations of each Ingress, by its uid. Reading annotations compiles regular expressions, so
/// it is repeated only for an Ingress that has changed.
#[derive(Clone, Debug, Default)]
pub struct AnnotationWarnings(HashMap<String, (Arc<Ingress>, Vec<Warning>)>);

impl AnnotationWarnings {
    fn update(&mut self, ingresses: &[Arc<Ingress>]) {
        let mut previous = std::mem::take(&mut self.0);
        for ingress in ingresses {
            let uid = uid(&ingress.metadata);
            let unchanged = previous.remove(uid).filter(|(old, _)| Arc::ptr_eq(old, ingress));
            let read = || (ingress.clone(), Annotations::of(ingress).warnings());
            self.0.insert(uid.to_owned(), unchanged.unwrap_or_else(read));
        }
    }

    fn of(&self, ingress: &Ingress) -> impl Iterator<Item = Warning> {
        self.0.get(uid(&ingress.metadata)).into_iter().flat_map(|(_, warnings)| warnings).cloned()
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Write these addresses to its status.
    Publish(Arc<Ingress>, BTreeSet<String>),
    /// Emit a warning event with this reason and message.
    Warn(Arc<Ingress>, &'static str, String),
}

#[derive(Debug)]
pub struct Reconciler;

impl Reconcile for Reconciler {
    type View = View;
    type Action = Action;

    fn reconcile(&self, view: &View, _now: Timestamp) -> Plan<Action> {
        let mut classes = Classes::default();
        view.classes.iter().for_each(|class| classes.insert(class));
        let is_served = |ingress: &&Arc<Ingress>| {
            classes.serve(ingress) && ingress.metadata.deletion_timestamp.is_none()
        };
        let mut served: Vec<&Arc<Ingress>> = view.ingresses.iter().filter(is_served).collect();
        served.sort_by_key(|ingress| name_of(ingress));
        let lost = lost(served.iter().map(|ingress| ingress.as_ref()));
        let mut plan = Plan::none();
        for ingress in served {
            let has_tls =
                ingress.spec.iter().any(|spec| spec.tls.iter().any(|tls| !tls.is_empty()));
            let mut addresses = view.addresses.clone();
            addresses.retain(|at| {
                !view.without_http.contains(at) || has_tls && !view.without_https.contains(at)
            });
            if published(ingress) != addresses {
                plan.push(Action::Publish(ingress.clone(), addresses));
            }
            let lost = lost.get(&name_of(ingress));
            let conflict = lost.map(|lost| ("Conflict", text(lost, namespace(&ingress.metadata))));
            for (reason, text) in view.warnings.of(ingress).chain(conflict) {
                if !view.reported.contains(&(uid(&ingress.metadata).to_owned(), text.clone())) {
                    plan.push(Action::Warn(ingress.clone(), reason, text));
                }
            }
        }
        plan
    }
}

/// The addresses in the Ingress's status.
fn published(ingress: &Ingress) -> BTreeSet<String> {
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    points.filter_map(|point| point.ip.clone().or(point.hostname.clone())).collect()
}

/// Describes the first conflicting path and counts the others. An Ingress of another namespace is not named, since it
/// may belong to another tenant.
fn text(lost: &[PathConflict], own: &str) -> String {
    let Some(first) = lost.first() else { return String::new() };
    let host = if first.host.is_empty() { "every host" } else { &first.host };
    let owner = if first.to.0 == own {
        format!("Ingress {}", first.to.1)
    } else {
        "an Ingress of another namespace".to_owned()
    };
    let more = match lost.len() {
        1 => String::new(),
        count => format!("; {} more of this Ingress's rules also conflict", count - 1),
    };
    format!("{} of {host} is routed by {owner}, which is older{more}", first.path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;
    use rkube_api::ingress::CONTROLLER;
    use serde_json::{Value, json};

    fn read<K: serde::de::DeserializeOwned>(object: Value) -> Arc<K> {
        Arc::new(serde_json::from_value(object).unwrap())
    }

    fn ingress(name: &str, class: &str, address: &str) -> Arc<Ingress> {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path = |path: &str| json!({"path": path, "pathType": "Prefix", "backend": backend});
        let points = if address.is_empty() { json!([]) } else { json!([{"ip": address}]) };
        read(json!({
            "metadata": {"namespace": "shop", "name": name, "uid": name,
                "creationTimestamp": format!("2026-01-01T00:00:0{}Z", name.len())},
            "spec": {"ingressClassName": class,
                "rules": [{"host": "a.example", "http": {"paths": [path("/"), path("/x")]}}]},
            "status": {"loadBalancer": {"ingress": points}},
        }))
    }

    #[test]
    fn warnings_follow_the_annotations_of_a_changed_ingress() {
        let plain = ingress("i", "rkube", "");
        let mut annotated = Ingress::clone(&plain);
        let unknown = ("nginx.ingress.kubernetes.io/unknown".to_owned(), "1".to_owned());
        annotated.metadata.annotations = Some([unknown].into());
        let mut warnings = AnnotationWarnings::default();
        let annotated = Arc::new(annotated);
        for (version, count) in [(&plain, 0), (&annotated, 1), (&annotated, 1), (&plain, 0)] {
            warnings.update(std::slice::from_ref(version));
            assert_eq!(warnings.of(version).count(), count);
        }
    }

    #[test]
    fn addresses_are_published_and_newer_conflicting_ingress_gets_a_warning() {
        let class = |name: &str, controller: &str| {
            read(json!({"metadata": {"name": name}, "spec": {"controller": controller}}))
        };
        let old = ingress("i", "rkube", "10.0.0.1");
        let new = ingress("ii", "rkube", "10.0.0.9");
        let mut view = View {
            ingresses: vec![new.clone(), old.clone(), ingress("iii", "nginx", "")],
            classes: vec![class("rkube", CONTROLLER), class("nginx", "k8s.io/ingress-nginx")],
            addresses: ["10.0.0.1".to_owned()].into(),
            ..View::default()
        };
        let warning = "/ of a.example is routed by Ingress i, which is older; 1 more of this Ingress's rules also \
             conflict";
        let addresses = BTreeSet::from(["10.0.0.1".to_owned()]);
        let publish = Action::Publish(new.clone(), addresses);
        let actions = |view: &View| Reconciler.reconcile(view, at(0)).actions;
        assert_eq!(
            actions(&view),
            [publish.clone(), Action::Warn(new, "Conflict", warning.into())]
        );
        view.reported.insert(("ii".into(), warning.into()));
        assert_eq!(actions(&view), [publish]);
        view.addresses = ["10.0.0.9".to_owned()].into();
        assert_eq!(actions(&view), [Action::Publish(old, ["10.0.0.9".to_owned()].into())]);
        view.without_http = view.addresses.clone();
        assert!(
            actions(&view).iter().all(|a| matches!(a, Action::Publish(_, at) if at.is_empty()))
        );
        view.addresses.clear();
        assert_eq!(actions(&view).len(), 2, "addresses that are gone are removed");
    }
}
