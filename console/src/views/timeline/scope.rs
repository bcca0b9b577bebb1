//! What a timeline is about, and where its history, pods and events are read.

use super::past::Subject;
use super::pods::Pod;
use crate::app::{App, AppId};
use crate::page::Page;
use crate::route::{NO_NAMESPACE, is_path_segment};
use crate::source::Missing;
use rkube_api::kinds::{EVENT, POD};
use rkube_api::uri::escape;
use rkube_cli::error::Error;
use rkube_why::ObjectRef;
use std::collections::HashSet;

/// Each poll sends one request for each workload of a Compose project.
const MAX_WORKLOADS: usize = 30;

pub struct Scope {
    pub subject: Subject,
    /// Empty for the cluster and for a cluster-scoped object.
    pub namespace: String,
    /// Empty for a namespace and for the cluster.
    pub objects: Vec<ObjectRef>,
    /// The collection that includes the pods, if there can be any.
    pub pods_path: Option<String>,
    /// The UIDs of pods that belong to it, whatever the names of their controllers.
    members: HashSet<String>,
}

impl Scope {
    /// A namespace, or the cluster.
    pub fn timeline(namespace: Option<&str>) -> Scope {
        Scope {
            subject: Subject::Timeline(namespace.map(Into::into)),
            namespace: namespace.unwrap_or_default().into(),
            objects: Vec::new(),
            pods_path: Some(POD.collection(namespace.unwrap_or_default())),
            members: HashSet::new(),
        }
    }

    /// The object that `NAMESPACE/TYPE/NAME` names. It need not exist.
    pub fn object(page: &Page, text: &str) -> Result<Scope, Missing> {
        let invalid = |why: &str| Error::msg(format!("invalid object {text:?} in the URL: {why}"));
        let parts = Vec::from_iter(text.split('/'));
        let (&[namespace, kind, name], true) =
            (&parts[..], parts.iter().all(|p| is_path_segment(p)))
        else {
            return Err(invalid("expected NAMESPACE/TYPE/NAME").into());
        };
        let resource = page.resource(kind)?;
        if resource.namespaced && namespace == NO_NAMESPACE {
            return Err(invalid("its type needs a namespace").into());
        }
        let namespace = if resource.namespaced { namespace } else { "" };
        let object = ObjectRef {
            namespace: namespace.into(),
            api_version: resource.api_version(),
            kind: resource.kind.clone(),
            name: name.into(),
        };
        Ok(Scope {
            subject: Subject::Objects(vec![resource.path(Some(namespace), name)]),
            namespace: namespace.into(),
            pods_path: AppId::of(&object).map(|_| POD.collection(namespace)),
            objects: vec![object],
            members: HashSet::new(),
        })
    }

    pub fn application(page: &Page, app: &App) -> Result<Scope, Missing> {
        if app.workloads.len() > MAX_WORKLOADS {
            let message = format!(
                "a timeline can include at most {MAX_WORKLOADS} workloads; use that of the namespace"
            );
            return Err(Error::msg(message).into());
        }
        let objects = Vec::from_iter(app.workloads.iter().map(|workload| workload.object.clone()));
        let path = |object: &ObjectRef| -> Result<String, Missing> {
            Ok(page.resource(&object.type_name())?.path(Some(&object.namespace), &object.name))
        };
        Ok(Scope {
            subject: Subject::Objects(objects.iter().map(path).collect::<Result<_, _>>()?),
            namespace: app.id.namespace.clone(),
            objects,
            pods_path: Some(app.pods_path()),
            members: app.pods(page).iter().flatten().map(|pod| pod.uid.clone()).collect(),
        })
    }

    pub fn is_timeline(&self) -> bool {
        matches!(self.subject, Subject::Timeline(_))
    }

    pub fn is_cluster(&self) -> bool {
        matches!(self.subject, Subject::Timeline(None))
    }

    pub fn includes(&self, pod: &Pod) -> bool {
        self.is_timeline()
            || self.members.contains(&pod.uid)
            || self.objects.iter().any(|object| pod.is_part_of(object))
    }

    /// The collection that includes the events.
    pub fn events_path(&self, only_warnings: bool) -> String {
        let only_object = if self.pods_path.is_none() { self.objects.first() } else { None };
        let kind = only_object.map(|object| format!("involvedObject.kind={}", object.kind));
        let terms = kind.into_iter().chain(only_warnings.then(|| "type=Warning".into()));
        let path = EVENT.collection(&self.namespace);
        match Vec::from_iter(terms).join(",") {
            selector if selector.is_empty() => path,
            selector => format!("{path}?fieldSelector={}", escape(&selector)),
        }
    }
}
