//! Webhook servers in a pod behind Services, shared by all tests that need them. Each test registers webhooks for its
//! own namespaces only, and waits until they take effect.

use crate::cluster::Namespace;
use crate::image;
use crate::world::TestContext;
use anyhow::{Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace as NamespaceObject, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Client, Resource};
use kube_runtime::wait::await_condition;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::OnceCell;

const NAMESPACE: &str = "webhook-servers";
/// The names and ports of the Services, and the pod's port.
pub const ADMISSION: (&str, u16) = ("e2e-test-webhook", 8443);
pub const CONVERSION: (&str, u16) = ("e2e-test-crd-conversion-webhook", 9443);
const PORT: u16 = 8444;

/// The key and value that make the webhooks deny an object.
pub const DISALLOWED: (&str, &str) = ("webhook-e2e-test", "webhook-disallow");

static CA_BUNDLE: OnceCell<String> = OnceCell::const_new();

/// Returns the servers' CA as base64-encoded PEM. The first call starts them.
pub async fn ca_bundle(ctx: &TestContext<'_>) -> Result<&'static str> {
    Ok(CA_BUNDLE.get_or_try_init(|| start(&ctx.client)).await?)
}

/// A `clientConfig` for a path on the servers.
pub fn client_config((service, port): (&str, u16), path: &str, ca_bundle: Option<&str>) -> Value {
    let service = json!({"namespace": NAMESPACE, "name": service, "path": path, "port": port});
    match ca_bundle {
        Some(ca) => json!({"service": service, "caBundle": ca}),
        None => json!({"service": service}),
    }
}

/// Creates an object from JSON.
pub async fn create<K>(api: &Api<K>, object: Value) -> Result<K>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    Ok(api.create(&PostParams::default(), &serde_json::from_value(object)?).await?)
}

async fn start(client: &Client) -> Result<String> {
    let namespaces: Api<NamespaceObject> = Api::all(client.clone());
    create(&namespaces, json!({"metadata": {"name": NAMESPACE}})).await?;
    let binding = json!({"metadata": {"name": "webhook-auth-reader"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role",
            "name": "extension-apiserver-authentication-reader"},
        "subjects": [{"kind": "ServiceAccount", "name": "default", "namespace": NAMESPACE}]});
    create(&Api::<RoleBinding>::namespaced(client.clone(), "kube-system"), binding).await?;
    let names = [ADMISSION, CONVERSION].map(|(name, _)| name);
    let ca = serving_secret(client, NAMESPACE, "sample-webhook-secret", &names).await?;
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), NAMESPACE);
    create(&deployments, deployment()).await?;
    let available = |deployment: Option<&Deployment>| {
        let status = deployment.and_then(|d| d.status.as_ref());
        status.and_then(|s| s.available_replicas) == Some(1)
    };
    await_condition(deployments, "sample-webhook-deployment", available).await?;
    let services: Api<Service> = Api::namespaced(client.clone(), NAMESPACE);
    for (name, port) in [ADMISSION, CONVERSION] {
        let service = json!({"metadata": {"name": name}, "spec": {
            "selector": {"webhook": "true"},
            "ports": [{"protocol": "TCP", "port": port, "targetPort": PORT}]}});
        create(&services, service).await?;
        until_endpoints(client, NAMESPACE, name).await?;
    }
    Ok(ca)
}

fn deployment() -> Value {
    let directory = "/webhook.local.config/certificates";
    let labels = json!({"app": "sample-webhook", "webhook": "true"});
    let container = json!({
        "name": "sample-webhook", "image": image::SERVER, "ports": [{"containerPort": PORT}],
        "args": ["webhook", format!("--tls-cert-file={directory}/tls.crt"),
            format!("--tls-private-key-file={directory}/tls.key"), format!("--port={PORT}")],
        "readinessProbe": {"periodSeconds": 1, "successThreshold": 1, "failureThreshold": 30,
            "httpGet": {"scheme": "HTTPS", "port": PORT, "path": "/readyz"}},
        "volumeMounts": [{"name": "certificates", "readOnly": true, "mountPath": directory}]});
    let volume = json!({"name": "certificates", "secret": {"secretName": "sample-webhook-secret"}});
    json!({"metadata": {"name": "sample-webhook-deployment"}, "spec": {
        "replicas": 1, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container],
                "volumes": [volume]}}}})
}

/// Creates a Secret with a serving certificate for these Services, and returns its CA as base64-encoded PEM.
pub async fn serving_secret(
    client: &Client,
    namespace: &str,
    name: &str,
    services: &[&str],
) -> Result<String> {
    let ca_key = rkube_apiserver::pki::private_key::generate()?;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&ca_key)?;
    let issuer = Issuer::new(params, ca_key);
    let names: Vec<String> = services.iter().map(|s| format!("{s}.{namespace}.svc")).collect();
    let key = rkube_apiserver::pki::private_key::generate()?;
    let certificate = CertificateParams::new(names)?.signed_by(&key, &issuer)?;
    let data = json!({"tls.crt": STANDARD.encode(certificate.pem()),
        "tls.key": STANDARD.encode(key.serialize_pem())});
    let secret = json!({"metadata": {"name": name}, "type": "Opaque", "data": data});
    create(&Api::<Secret>::namespaced(client.clone(), namespace), secret).await?;
    Ok(STANDARD.encode(ca.pem()))
}

/// Waits until a Service has a ready endpoint.
pub async fn until_endpoints(client: &Client, namespace: &str, service: &str) -> Result<()> {
    let slices: Api<EndpointSlice> = Api::namespaced(client.clone(), namespace);
    let labels = ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
    loop {
        let list = slices.list(&labels).await?;
        let mut endpoints = list.items.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready = |c: &k8s_openapi::api::discovery::v1::EndpointConditions| c.ready == Some(true);
        if endpoints.any(|e| e.conditions.as_ref().is_some_and(ready)) {
            return Ok(());
        }
        pause().await;
    }
}

/// Sleeps between two polls of state that cannot be watched.
pub async fn pause() {
    tokio::time::sleep(Duration::from_millis(50)).await;
}

/// A test with webhooks that apply to its namespace. A configuration is known to be in effect once a marker ConfigMap
/// is denied in the markers' namespace.
pub struct WebhookFixture<'a> {
    pub ctx: &'a TestContext<'a>,
    pub ca_bundle: &'static str,
    markers: Namespace<'a>,
    /// The number of ConfigMaps that the test has tried to create.
    made: AtomicUsize,
}

impl<'a> WebhookFixture<'a> {
    pub async fn new(ctx: &'a TestContext<'a>) -> Result<Self> {
        let ca_bundle = ca_bundle(ctx).await?;
        let label = ctx.namespace();
        let markers = ctx.cluster.namespace(&format!("{label}-markers"));
        let hooked = WebhookFixture { ctx, ca_bundle, markers, made: AtomicUsize::default() };
        hooked.label(label, json!({label: "true"})).await?;
        let name = hooked.markers.name.clone();
        hooked.label(&name, json!({name.clone(): "true"})).await?;
        Ok(hooked)
    }

    /// The label key that this test's webhooks select on. It also serves as a unique name.
    pub fn label_key(&self) -> &str {
        self.ctx.namespace()
    }

    async fn label(&self, namespace: &str, labels: Value) -> Result<()> {
        let namespaces: Api<NamespaceObject> = Api::all(self.ctx.client.clone());
        let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
        namespaces.patch(namespace, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Creates another namespace that the webhooks apply to, with an additional label.
    pub async fn namespace(&self, suffix: &str, label: &str) -> Result<Namespace<'a>> {
        let key = self.label_key();
        let namespace = self.ctx.cluster.namespace(&format!("{key}-{suffix}"));
        self.label(&namespace.name, json!({key: "true", label: "yes"})).await?;
        Ok(namespace)
    }

    /// Builds a webhook that calls `path` on the admission servers for these operations on this resource.
    pub fn hook(&self, name: &str, path: &str, rule: (&[&str], [&str; 3])) -> Value {
        let (operations, [group, version, resource]) = rule;
        json!({
            "name": format!("{name}.k8s.io"), "sideEffects": "None",
            "admissionReviewVersions": ["v1", "v1beta1"],
            "clientConfig": client_config(ADMISSION, path, Some(self.ca_bundle)),
            "rules": [{"operations": operations, "apiGroups": [group],
                "apiVersions": [version], "resources": [resource]}],
            "namespaceSelector": {"matchLabels": {self.label_key(): "true"}}})
    }

    /// A webhook that denies disallowed ConfigMaps, unless their namespace is exempt.
    pub fn deny_configmaps(&self) -> Value {
        let operations = ["CREATE", "UPDATE", "DELETE"];
        let rule = (&operations[..], ["", "v1", "configmaps"]);
        let mut hook = self.hook("deny-unwanted-configmap-data", "/configmaps", rule);
        hook["namespaceSelector"]["matchExpressions"] = json!([
            {"key": "skip-webhook-admission", "operator": "NotIn", "values": ["yes"]}]);
        hook
    }

    /// A webhook that adds a key to ConfigMaps.
    pub fn mutate_configmaps(&self, stage: u8) -> Value {
        let name = format!("adding-configmap-data-stage-{stage}");
        self.hook(&name, "/mutating-configmaps", (&["CREATE"], ["", "v1", "configmaps"]))
    }

    /// A webhook that denies only markers.
    fn marker(&self) -> Value {
        let rule = (&["CREATE"][..], ["", "v1", "configmaps"]);
        let mut hook = self.hook("is-webhook-configuration-ready", "/always-deny", rule);
        hook["failurePolicy"] = "Ignore".into();
        hook["namespaceSelector"] = json!({"matchLabels": {&self.markers.name: "true"}});
        hook["objectSelector"] = json!({"matchLabels": {self.label_key(): "true"}});
        hook
    }

    fn configuration(&self, name: &str, hooks: &[Value]) -> Value {
        let hooks: Vec<Value> = hooks.iter().cloned().chain([self.marker()]).collect();
        json!({"metadata": {"name": name, "labels": {self.label_key(): "true"}}, "webhooks": hooks})
    }

    pub fn validating(&self) -> Api<ValidatingWebhookConfiguration> {
        Api::all(self.ctx.client.clone())
    }

    pub fn mutating(&self) -> Api<MutatingWebhookConfiguration> {
        Api::all(self.ctx.client.clone())
    }

    /// Registers validating webhooks and waits until they take effect.
    pub async fn validate(
        &self,
        name: &str,
        hooks: &[Value],
    ) -> Result<ValidatingWebhookConfiguration> {
        let created = create(&self.validating(), self.configuration(name, hooks)).await?;
        self.until_used().await?;
        Ok(created)
    }

    /// Registers mutating webhooks and waits until they take effect.
    pub async fn mutate(
        &self,
        name: &str,
        hooks: &[Value],
    ) -> Result<MutatingWebhookConfiguration> {
        let created = create(&self.mutating(), self.configuration(name, hooks)).await?;
        self.until_used().await?;
        Ok(created)
    }

    pub async fn until_used(&self) -> Result<()> {
        let maps: Api<ConfigMap> = Api::namespaced(self.ctx.client.clone(), &self.markers.name);
        let marker = json!({"metadata": {"generateName": "marker-",
            "labels": {self.label_key(): "true"}}});
        loop {
            match create(&maps, marker.clone()).await {
                Err(error) if error.to_string().contains("denied") => return Ok(()),
                Err(error) => return Err(error),
                Ok(_) => pause().await,
            }
        }
    }

    pub fn maps(&self) -> Api<ConfigMap> {
        Api::namespaced(self.ctx.client.clone(), self.ctx.namespace())
    }

    /// Creates a ConfigMap, deletes it, and returns its data as admitted.
    pub async fn made_of(&self, data: Value) -> Result<Value> {
        // Match conditions use the name, and a generated name would be assigned only after the webhooks.
        let name = format!("map-{}", self.made.fetch_add(1, Ordering::Relaxed));
        let map = json!({"metadata": {"name": name}, "data": data});
        let created = create(&self.maps(), map).await?;
        self.maps().delete(&name, &DeleteParams::default()).await?;
        Ok(json!(created.data))
    }
}

/// Checks that the result is an error that contains `words`.
pub fn rejected<T: Debug>(result: Result<T>, words: &str) -> Result<()> {
    match result {
        Ok(made) => bail!("not rejected: {made:?}"),
        Err(error) => {
            let text = error.to_string();
            ensure!(text.contains(words), "{words:?} is not in {text:?}");
            Ok(())
        }
    }
}
