//! Watches Gateway API objects, whose kinds are added and removed with their CustomResourceDefinitions.
//!
//! Until GatewayClass is defined, only that one definition is watched, by name.

use crate::list_watch::{Event, ListWatch};
use futures::FutureExt;
use futures::future::select_all;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, Client, ResourceExt};
use rkube_api::gateway::{GROUP, Kind, Object, Objects};
use rkube_api::meta::api_version;
use rkube_api::object::list;
use serde_json::Value;

/// The API resource of a kind at a version.
pub fn resource(kind: Kind, version: &str) -> ApiResource {
    let names = GroupVersionKind::gvk(GROUP, version, kind.name());
    ApiResource::from_gvk_with_plural(&names, kind.plural())
}

/// Watches one CustomResourceDefinition.
pub fn watch_definition(client: &Client, name: &str) -> ListWatch<DynamicObject> {
    let names = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    let all = ListWatch::new(Api::all_with(client.clone(), &ApiResource::from_gvk(&names)));
    all.fields(&format!("metadata.name={name}"))
}

/// The watches and the objects they have delivered.
pub struct GatewayWatch {
    client: Client,
    /// In the order of [`Kind::ALL`].
    kinds: [KindWatch; Kind::ALL.len()],
    namespaces: ListWatch<Namespace>,
    are_namespaces_listed: bool,
    objects: Objects,
}

struct KindWatch {
    kind: Kind,
    definition: ListWatch<DynamicObject>,
    /// The watched version and its watch; `None` while the CRD is not installed.
    served: Option<(String, ListWatch<DynamicObject>)>,
    /// The objects have been listed, or the kind is known not to be defined.
    is_complete: bool,
}

enum KindEvent {
    Definition(Event<DynamicObject>),
    Objects(Event<DynamicObject>),
}

impl GatewayWatch {
    /// Sends no request until `next` is called.
    pub fn new(client: Client) -> Self {
        GatewayWatch {
            kinds: Kind::ALL.map(|kind| KindWatch::new(&client, kind)),
            namespaces: ListWatch::new(Api::all(client.clone())),
            are_namespaces_listed: false,
            objects: Objects::default(),
            client,
        }
    }

    /// Returns all objects after the next change. Never returns a partial set, in which a grant not yet listed would
    /// look revoked. Cancellation safe.
    pub async fn next(&mut self) -> Objects {
        loop {
            self.step().await;
            while self.step().now_or_never().is_some() {}
            if self.is_complete() {
                return self.objects.clone();
            }
        }
    }

    fn is_installed(&self) -> bool {
        self.kinds[0].served.is_some()
    }

    fn is_complete(&self) -> bool {
        if self.is_installed() {
            self.are_namespaces_listed && self.kinds.iter().all(|kind| kind.is_complete)
        } else {
            self.kinds[0].is_complete
        }
    }

    async fn step(&mut self) {
        let was_installed = self.is_installed();
        let watched = if was_installed { &mut self.kinds[..] } else { &mut self.kinds[..1] };
        let next_event = select_all(watched.iter_mut().map(|kind| kind.next().boxed()));
        tokio::select! {
            (kind_event, at) = next_event.map(|(event, at, _)| (event, at)) => {
                let watch = &mut self.kinds[at];
                if let Err(error) = watch.handle_event(kind_event, &self.client, &mut self.objects) {
                    tracing::warn!(%error, "failed to watch {}, will retry", watch.kind.definition());
                }
            }
            event = self.namespaces.next(), if was_installed => self.take_namespace(event),
        }
        if was_installed && !self.is_installed() {
            *self = GatewayWatch::new(self.client.clone());
        }
    }

    fn take_namespace(&mut self, event: Event<Namespace>) {
        let entry = |namespace: &Namespace| (namespace.name_any(), namespace.labels().clone());
        let known = &mut self.objects.namespaces;
        match event {
            Event::Listed { items, skipped, .. } => {
                known.retain(|name, _| skipped.contains("", name));
                known.extend(items.iter().map(entry));
                self.are_namespaces_listed = true;
            }
            Event::Applied(namespace) => known.extend([entry(&namespace)]),
            Event::Deleted(namespace) => _ = known.remove(&namespace.name_any()),
            Event::Undecodable(_) => {}
            Event::Failed(error) => {
                tracing::warn!(%error, "failed to watch namespaces for Gateways, will retry")
            }
        }
    }
}

impl KindWatch {
    fn new(client: &Client, kind: Kind) -> Self {
        let definition = watch_definition(client, &kind.definition());
        KindWatch { kind, definition, served: None, is_complete: false }
    }

    async fn next(&mut self) -> KindEvent {
        let definition = self.definition.next().map(KindEvent::Definition);
        let Some((_, objects)) = &mut self.served else { return definition.await };
        tokio::select! {
            crd_event = definition => crd_event,
            event = objects.next() => KindEvent::Objects(event),
        }
    }

    fn handle_event(
        &mut self,
        kind_event: KindEvent,
        client: &Client,
        objects: &mut Objects,
    ) -> kube::Result<()> {
        match kind_event {
            KindEvent::Definition(event) => {
                self.define(event.applied()?.first().and_then(served_version), client, objects);
            }
            KindEvent::Objects(Event::Listed { items, skipped, .. }) => {
                let known = objects.kinds.entry(self.kind).or_default();
                known.retain(|(namespace, name), _| skipped.contains(namespace, name));
                items.into_iter().for_each(|item| objects.insert(self.read(item)));
                self.is_complete = true;
            }
            KindEvent::Objects(Event::Applied(object)) => objects.insert(self.read(object)),
            KindEvent::Objects(Event::Deleted(object)) => {
                objects.kinds.entry(self.kind).or_default().remove(&self.read(object).name());
            }
            KindEvent::Objects(Event::Undecodable(_)) => {}
            KindEvent::Objects(Event::Failed(error)) => return Err(error),
        }
        Ok(())
    }

    fn version(&self) -> Option<&str> {
        self.served.as_ref().map(|(version, _)| version.as_str())
    }

    fn define(&mut self, version: Option<&str>, client: &Client, objects: &mut Objects) {
        if version.is_some() && version == self.version() {
            return;
        }
        objects.kinds.remove(&self.kind);
        self.is_complete = version.is_none();
        self.served = version.map(|version| {
            let api = Api::all_with(client.clone(), &resource(self.kind, version));
            (version.to_owned(), ListWatch::new(api))
        });
    }

    fn read(&self, DynamicObject { mut metadata, mut data, .. }: DynamicObject) -> Object {
        metadata.managed_fields = None;
        metadata.annotations.take_if(|_| self.kind != Kind::Gateway);
        let api_version = api_version(GROUP, self.version().unwrap_or_default());
        let spec = data["spec"].take();
        let status = data["status"].take();
        Object { api_version, kind: self.kind, metadata, spec, status }
    }
}

/// The version to watch. Gateway API releases serve different versions, whose fields have nearly the same meaning.
fn served_version(definition: &DynamicObject) -> Option<&str> {
    let is_established = |c: &Value| c["type"] == "Established" && c["status"] == "True";
    let is_served = list(&definition.data["status"]["conditions"]).iter().any(is_established)
        && definition.metadata.deletion_timestamp.is_none();
    let versions = list(&definition.data["spec"]["versions"]).iter();
    let served = versions.filter(|version| is_served && version["served"] == true);
    served.max_by_key(|version| version["storage"] == true)?["name"].as_str()
}
