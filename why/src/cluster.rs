//! What a rule can read. Every object that it returns has `apiVersion` and `kind`.

use crate::cache::{Cache, Format, Request, Response};
use crate::collection::{
    Collection, EVENT_REASON, EVENT_SUBJECT, INGRESS_HOST, Item, POD_CLAIM, hosts_of,
};
use crate::nearest::nearest;
use crate::object::{ObjectRef, last_seen, time};
use crate::source::ReadError;
use jiff::{SignedDuration, Timestamp};
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{name, namespace, text};
use rkube_api::selector::LabelSelector;
use rkube_api::uri::escape;
use rkube_wire::diagnostics::{DELETED_POD_PARAMETER, PodDiagnostics, WARNING_INTERVAL};
use rkube_wire::history::REDACTED_ANNOTATION;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

/// The number of lines, and of bytes, that are read from the end of a log.
const LOG_LINES: u32 = 50;
const MAX_LOG_BYTES: u32 = 256 << 10;

#[derive(Clone, Debug)]
pub struct Options {
    /// The time of the state that the source serves.
    pub now: Timestamp,
    /// Whether the source serves the present cluster, with its logs, and not the past or a plan.
    pub live: bool,
}

/// The outcome of a read.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Read<T> {
    Found(T),
    /// The server confirmed that the object does not exist.
    Absent,
    /// The read was forbidden, failed, or is still to be made. A rule must conclude nothing from it.
    Unknown,
}

impl<T> Read<T> {
    pub fn found(self) -> Option<T> {
        match self {
            Read::Found(value) => Some(value),
            _ => None,
        }
    }

    pub fn is_absent(&self) -> bool {
        matches!(self, Read::Absent)
    }
}

/// The view of the cluster during one evaluation of a rule.
pub struct Cluster<'a> {
    cache: &'a Cache,
    options: &'a Options,
    /// The requests that the rule made and that have no response yet.
    pub(crate) missing: RefCell<Vec<Request>>,
    /// The requests that the rule made and that were forbidden or failed.
    pub(crate) hidden: RefCell<Vec<(Request, ReadError)>>,
    /// The pods in whose place a selection has returned another pod, by that pod.
    represented: RefCell<HashMap<ObjectRef, Vec<ObjectRef>>>,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(cache: &'a Cache, options: &'a Options) -> Self {
        Cluster {
            cache,
            options,
            missing: RefCell::default(),
            hidden: RefCell::default(),
            represented: RefCell::default(),
        }
    }

    /// A view for one of several objects, whose [`Cluster::is_loading`] does not depend on the others.
    pub(crate) fn fork(&self) -> Self {
        Cluster::new(self.cache, self.options)
    }

    pub(crate) fn join(&self, fork: Self) {
        self.missing.borrow_mut().extend(fork.missing.take());
        self.hidden.borrow_mut().extend(fork.hidden.take());
    }

    pub fn now(&self) -> Timestamp {
        self.options.now
    }

    /// The time since a timestamp field, or zero if it is not set.
    pub fn age(&self, timestamp: &Value) -> SignedDuration {
        time(timestamp).map_or(SignedDuration::ZERO, |then| self.now().duration_since(then))
    }

    /// Whether logs and the reports of nodes can be read. They cannot for the past or for a plan.
    pub fn is_live(&self) -> bool {
        self.options.live
    }

    /// Whether the run examines every object, and not only those that the user named. A rule then makes no request
    /// for an object that looks healthy.
    pub fn is_survey(&self) -> bool {
        self.cache.is_survey()
    }

    /// Whether an earlier read of this evaluation is still to be made, so that the result will be discarded. A rule
    /// checks this before an expensive read that is only a fallback.
    pub fn is_loading(&self) -> bool {
        !self.missing.borrow().is_empty()
    }

    /// Reads an object. The namespace is ignored for a cluster-scoped kind.
    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Read<&'a Value> {
        if matches!(name, "" | "." | "..") {
            return Read::Absent;
        }
        if let Some(known) = self.cache.object(kind, namespace, name) {
            return known.map_or(Read::Absent, Read::Found);
        }
        self.json(Request::object(kind, namespace, name))
    }

    /// Reads a Secret for its values. They are unknown in the past, because the history does not retain them.
    pub fn secret_with_values(&self, namespace: &str, name: &str) -> Read<&'a Value> {
        match self.get(kinds::SECRET, namespace, name) {
            Read::Found(secret)
                if secret["metadata"]["annotations"].get(REDACTED_ANNOTATION).is_some() =>
            {
                let request = Request::other("", Format::Json, "check certificates and passwords");
                let error = ReadError::Failed("the history has no values of Secrets".into());
                self.hidden.borrow_mut().push((request, error));
                Read::Unknown
            }
            read => read,
        }
    }

    /// Lists a namespace, or all namespaces if it is empty. `None` corresponds to [`Read::Unknown`]. The objects stay
    /// in memory for the rest of the run, so a rule reads pods, ReplicaSets and events in a narrower way.
    pub fn list(&self, kind: Kind, namespace: &str) -> Option<&'a [Value]> {
        Some(self.all(kind, namespace, Format::List)?.values(namespace))
    }

    /// The namespace to list in order to read `namespace`: none in a survey of the cluster, which then needs one request.
    pub(crate) fn widest<'n>(&self, namespace: &'n str) -> &'n str {
        if self.cache.collection(kinds::NAMESPACE, "").is_some() { "" } else { namespace }
    }

    /// Lists objects without decoding them.
    pub(crate) fn items(&self, kind: Kind, namespace: &str, format: Format) -> Option<&'a [Item]> {
        Some(self.all(kind, namespace, format)?.within(namespace))
    }

    /// Lists the objects that match a label selector.
    pub fn select(
        &self,
        kind: Kind,
        namespace: &str,
        selector: &LabelSelector,
    ) -> Option<Vec<&'a Value>> {
        Some(self.select_items(kind, namespace, selector)?.into_iter().map(Item::value).collect())
    }

    /// Lists the objects that match a label selector, without decoding them.
    pub(crate) fn select_items(
        &self,
        kind: Kind,
        namespace: &str,
        selector: &LabelSelector,
    ) -> Option<Vec<&'a Item>> {
        let candidates = self.cache.collection(kind, namespace).or_else(|| {
            let query = format!("labelSelector={}", escape(&selector.to_string()));
            self.collection(Request::list(kind, namespace, &query, Format::List))
        });
        Some(candidates?.select(namespace, selector))
    }

    /// Lists the objects that match a field selector, such as `spec.nodeName=a`.
    pub fn list_where(&self, kind: Kind, namespace: &str, fields: &str) -> Option<&'a [Value]> {
        let query = format!("fieldSelector={}", escape(fields));
        Some(self.collection(Request::list(kind, namespace, &query, Format::List))?.values(""))
    }

    /// Lists objects of which only `metadata` is certain to be present.
    pub fn metadata(&self, kind: Kind, namespace: &str) -> Option<&'a [Value]> {
        Some(self.all(kind, namespace, Format::Metadata)?.values(namespace))
    }

    /// The existing name that a misspelled name most likely means.
    pub fn nearest(&self, kind: Kind, namespace: &str, wanted: &str) -> Option<&'a str> {
        nearest(
            wanted,
            self.items(kind, namespace, Format::Metadata)?.iter().map(|item| &*item.name),
        )
    }

    /// The pods that use a claim, including finished ones.
    pub fn users_of_claim(&self, claim: &Value) -> Vec<&'a Value> {
        let within = namespace(claim);
        let pods = self.all(kinds::POD, within, Format::List).into_iter();
        let users = pods.flat_map(|pods| pods.with_term(POD_CLAIM, name(claim)));
        users.filter(|pod| *pod.namespace == *within).map(Item::value).collect()
    }

    /// The Ingresses that have a host in common with one, including itself. They are those of its namespace if no others can be read.
    pub fn ingresses_sharing_hosts(&self, ingress: &Value) -> Vec<&'a Value> {
        let all = self.quietly(|| self.all(kinds::INGRESS, "", Format::List));
        let Some(all) = all.or_else(|| self.all(kinds::INGRESS, namespace(ingress), Format::List))
        else {
            return Vec::new();
        };
        let sharing =
            hosts_of(ingress).into_iter().flat_map(|host| all.with_term(INGRESS_HOST, host));
        let by_name =
            BTreeMap::from_iter(sharing.map(|item| ((&item.namespace, &item.name), item)));
        by_name.into_values().map(Item::value).collect()
    }

    /// Records that a selection has returned `pod` in place of `others`.
    pub(crate) fn represent(&self, pod: ObjectRef, others: Vec<ObjectRef>) {
        self.represented.borrow_mut().insert(pod, others);
    }

    /// A selected pod, and the pods in whose place it was returned.
    pub(crate) fn represented_by(&self, pod: &ObjectRef) -> Vec<ObjectRef> {
        let represented = self.represented.borrow();
        represented.get(pod).into_iter().flatten().chain([pod]).cloned().collect()
    }

    /// The events of an object, newest first.
    pub fn events(&self, object: &Value) -> Vec<&'a Value> {
        let kind = text(&object["kind"]);
        let name = name(object);
        let namespace = namespace(object);
        let all = match self.cache.collection(kinds::EVENT, namespace) {
            Some(all) => {
                // Projects have objects of the same names, and the events of a node are in any namespace.
                let is_near = |item: &&Item| namespace.is_empty() || *item.namespace == *namespace;
                all.with_term(EVENT_SUBJECT, name).filter(is_near).map(Item::value).collect()
            }
            None => {
                let fields = format!("involvedObject.kind={kind},involvedObject.name={name}");
                Vec::from_iter(self.list_where(kinds::EVENT, namespace, &fields).unwrap_or(&[]))
            }
        };
        let is_about = |event: &&Value| {
            let about = &event["involvedObject"];
            let uid = &object["metadata"]["uid"];
            // A kubelet puts the node's name into `uid`.
            let is_same = about["uid"].is_null() || about["uid"] == *uid || about["uid"] == name;
            about["kind"] == kind && text(&about["namespace"]) == namespace && is_same
        };
        let mut events = Vec::from_iter(all.into_iter().filter(is_about));
        events.sort_by_key(|event| std::cmp::Reverse(last_seen(event)));
        events
    }

    /// Whether a node still repeats its event about a fault that lasts.
    pub fn is_repeated(&self, event: &Value) -> bool {
        let age = last_seen(event).map(|seen| self.now().duration_since(seen).unsigned_abs());
        age.is_some_and(|age| age < WARNING_INTERVAL * 3 / 2)
    }

    /// The events of a namespace that have a reason.
    pub fn events_with_reason(&self, within: &str, reason: &str) -> Vec<&'a Value> {
        let Some(all) = self.cache.collection(kinds::EVENT, within) else {
            let events = self.list_where(kinds::EVENT, within, &format!("reason={reason}"));
            return events.into_iter().flatten().filter(|e| e["reason"] == reason).collect();
        };
        let events = all.with_term(EVENT_REASON, reason);
        events.filter(|event| *event.namespace == *within).map(Item::value).collect()
    }

    /// The newest Warning event of an object for each reason, newest first.
    pub fn warnings(&self, object: &Value) -> Vec<&'a Value> {
        let mut reasons = std::collections::HashSet::new();
        let mut events = self.events(object);
        events.retain(|event| event["type"] == "Warning" && reasons.insert(text(&event["reason"])));
        events
    }

    /// The last lines of a container's log, or of the log of its previous run.
    pub fn log(&self, pod: &Value, container: &str, previous: bool) -> Option<&'a str> {
        self.read_log(namespace(pod), name(pod), container, &format!("previous={previous}"))
    }

    /// The last lines of the log of a pod that has been deleted.
    pub fn deleted_log(&self, namespace: &str, pod: &str, container: &str) -> Option<&'a str> {
        self.read_log(namespace, pod, container, &format!("{DELETED_POD_PARAMETER}=true"))
    }

    fn read_log(&self, namespace: &str, pod: &str, container: &str, run: &str) -> Option<&'a str> {
        if !self.is_live() {
            return None;
        }
        let path = format!(
            "{}/log?container={}&{run}&tailLines={LOG_LINES}&limitBytes={MAX_LOG_BYTES}",
            kinds::POD.path(namespace, pod),
            escape(container)
        );
        let request = Request::other(&path, Format::Text, &log_permission(namespace));
        match self.if_served(|| self.response(request)) {
            Read::Found(Response::Text(log)) => Some(log),
            _ => None,
        }
    }

    /// What only a pod's node knows. `None` if the node or the server does not report it.
    pub fn pod_diagnostics(&self, pod: &Value) -> Option<PodDiagnostics> {
        if !self.is_live() || text(&pod["spec"]["nodeName"]).is_empty() {
            return None;
        }
        let path = PodDiagnostics::path(namespace(pod), name(pod));
        let report: PodDiagnostics =
            self.if_served(|| self.typed(&path, &log_permission(namespace(pod))))?;
        (pod["metadata"]["uid"] == report.uid).then_some(report)
    }

    /// Reads any other path. `what` completes "not permitted to …" in the report. A server without the path yields
    /// [`Read::Absent`].
    pub fn path(&self, path: &str, what: &str) -> Read<&'a Value> {
        self.json(Request::other(path, Format::Json, what))
    }

    /// Reads a path as [`Cluster::path`] does, and decodes the response.
    pub fn typed<T: DeserializeOwned>(&self, path: &str, what: &str) -> Option<T> {
        let decoded = T::deserialize(self.path(path, what).found()?);
        let report = |error: serde_json::Error| {
            let request = Request::other(path, Format::Json, what);
            self.hidden.borrow_mut().push((request, ReadError::Failed(error.to_string())));
        };
        decoded.map_err(report).ok()
    }

    /// Makes reads that can only refine a finding. The report does not mention their failure.
    pub fn quietly<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = self.hidden.borrow().len();
        let result = read();
        self.hidden.borrow_mut().truncate(before);
        result
    }

    /// Makes reads that many servers or nodes reject. The report mentions only a missing permission.
    fn if_served<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = self.hidden.borrow().len();
        let result = read();
        let mut hidden = self.hidden.borrow_mut();
        let added = hidden.split_off(before);
        hidden.extend(added.into_iter().filter(|(_, error)| *error == ReadError::Forbidden));
        result
    }

    /// The objects of a kind that match an owner's `spec.selector` and that it controls.
    pub fn owned(&self, kind: Kind, owner: &Value) -> Option<Vec<&'a Value>> {
        Some(self.owned_items(kind, owner)?.into_iter().map(Item::value).collect())
    }

    /// The objects of [`Cluster::owned`], without decoding them.
    pub(crate) fn owned_items(&self, kind: Kind, owner: &Value) -> Option<Vec<&'a Item>> {
        let selector = &owner["spec"]["selector"];
        let within = namespace(owner);
        let found = match text(&owner["kind"]) {
            "CronJob" => Vec::from_iter(self.items(kind, within, Format::List)?),
            "ReplicationController" => self.select_items(kind, within, &labels(selector))?,
            _ => self.select_items(kind, within, &LabelSelector::from_value(selector).ok()?)?,
        };
        let uid = &owner["metadata"]["uid"];
        let is_owned = |item: &&Item| !item.controller.is_null() && item.controller["uid"] == *uid;
        Some(found.into_iter().filter(is_owned).collect())
    }

    fn json(&self, request: Request) -> Read<&'a Value> {
        match self.response(request) {
            Read::Found(Response::Json(value)) => Read::Found(value),
            Read::Absent => Read::Absent,
            _ => Read::Unknown,
        }
    }

    /// A list that contains all objects of a kind in a namespace, and possibly those of other namespaces.
    fn all(&self, kind: Kind, namespace: &str, format: Format) -> Option<&'a Collection> {
        let preloaded = self.cache.collection(kind, namespace);
        preloaded.or_else(|| self.collection(Request::list(kind, namespace, "", format)))
    }

    pub(crate) fn collection(&self, request: Request) -> Option<&'a Collection> {
        static EMPTY: Collection = Collection::empty();
        match self.response(request) {
            Read::Found(Response::List(collection)) => Some(collection),
            // The server does not serve the kind.
            Read::Absent => Some(&EMPTY),
            _ => None,
        }
    }

    fn response(&self, request: Request) -> Read<&'a Response> {
        match self.cache.response(&request) {
            Some(Ok(response)) => return Read::Found(response),
            Some(Err(ReadError::NotFound)) => return Read::Absent,
            Some(Err(error)) => self.hidden.borrow_mut().push((request, error.clone())),
            None => self.missing.borrow_mut().push(request),
        }
        Read::Unknown
    }
}

/// The selector that requires all labels of a map, such as a Service's `spec.selector`.
pub fn labels(map: &Value) -> LabelSelector {
    let pairs = map.as_object().into_iter().flatten();
    LabelSelector::from_map(pairs.map(|(key, value)| (key.as_str(), text(value))))
}

fn log_permission(namespace: &str) -> String {
    format!("get pods/log in namespace {namespace}")
}
