//! `why`: fetches the objects that explain why a workload or its pods are not ready.

use crate::client::escape;
use crate::context::Context;
use crate::describe::{list, text};
use crate::error::{Error, Result};
use crate::resource::{self, Info, TargetFlags};
use crate::why::ingress::IngressEvidence;
use crate::why::{Evidence, chain, gateway, pod};
use rkube_api::gateway::{GROUP, parent_gateway};
use rkube_api::ingress::{Annotations, identity};
use serde_json::Value;
use std::collections::BTreeMap;

/// Tell why a workload, pod, service, ingress, gateway, route, claim or node isn't ready.
#[derive(clap::Args, Debug)]
pub struct WhyArgs {
    #[command(flatten)]
    target: TargetFlags,
}

/// The kinds of objects that may be owned by a workload.
const OWNED_KINDS: [(&str, &str, &str, &str); 7] = [
    ("/api/v1", "pods", "v1", "Pod"),
    ("/apis/apps/v1", "replicasets", "apps/v1", "ReplicaSet"),
    ("/apis/batch/v1", "jobs", "batch/v1", "Job"),
    ("/apis/apps/v1", "deployments", "apps/v1", "Deployment"),
    ("/apis/apps/v1", "statefulsets", "apps/v1", "StatefulSet"),
    ("/apis/apps/v1", "daemonsets", "apps/v1", "DaemonSet"),
    ("/api/v1", "replicationcontrollers", "v1", "ReplicationController"),
];

pub async fn run(ctx: &Context, args: &WhyArgs) -> Result<()> {
    if args.target.is_empty() {
        return Err(Error::msg(
            "specify the object to explain: rkubectl why deployment/NAME, pod/NAME, ...",
        ));
    }
    let wanted = args.target.wanted();
    let (infos, errors) = resource::fetch(ctx, &wanted).await?;
    let mut gathered: Option<(Option<String>, Evidence)> = None;
    for (i, info) in infos.iter().enumerate() {
        if gathered.as_ref().is_none_or(|(ns, _)| *ns != info.namespace) {
            gathered = Some((info.namespace.clone(), gather(ctx, info).await?));
        }
        let Some((_, evidence)) = &mut gathered else { continue };
        if info.object["kind"] == "Ingress" || gateway::concerns(&info.object) {
            evidence.ingress = ingress_evidence(ctx, &info.object).await?;
            for name in identity::NAMESPACES.into_iter().filter(|_| !evidence.policies.is_empty()) {
                let namespace =
                    named(ctx, &format!("/api/v1/namespaces/{name}")).await?.unwrap_or_default();
                let labels = serde_json::from_value(namespace["metadata"]["labels"].clone());
                evidence.ingress.namespaces.extend(labels.map(|labels| (name.to_owned(), labels)));
            }
        }
        if i > 0 {
            ctx.io.line("");
        }
        chain(&info.object, evidence).lines().iter().for_each(|line| ctx.io.line(line));
    }
    Error::collect(errors)
}

/// Fetches all related objects that the user is allowed to read.
pub async fn gather(ctx: &Context, info: &Info) -> Result<Evidence> {
    let mut evidence = Evidence::default();
    let Some(namespace) = &info.namespace else { return Ok(evidence) };
    let within =
        |base: &str, plural: &str| format!("{base}/namespaces/{}/{plural}", escape(namespace));
    for (base, plural, api_version, kind) in OWNED_KINDS {
        let found = items(ctx, &within(base, plural)).await?.unwrap_or_default();
        for mut object in found {
            object["apiVersion"] = api_version.into();
            object["kind"] = kind.into();
            evidence.objects.push(object);
        }
    }
    evidence.events = items(ctx, &within("/api/v1", "events")).await?.unwrap_or_default();
    evidence.nodes = items(ctx, "/api/v1/nodes").await?.unwrap_or_default();
    evidence.placed = items(ctx, "/api/v1/pods?fieldSelector=spec.nodeName%21%3D").await?;
    let mut claims =
        items(ctx, &within("/api/v1", "persistentvolumeclaims")).await?.unwrap_or_default();
    claims.iter_mut().for_each(|c| c["kind"] = "PersistentVolumeClaim".into());
    evidence.claims = claims;
    evidence.classes = items(ctx, "/apis/storage.k8s.io/v1/storageclasses").await?;
    evidence.volumes = items(ctx, "/api/v1/persistentvolumes").await?;
    let mut quotas = items(ctx, &within("/api/v1", "resourcequotas")).await?.unwrap_or_default();
    for quota in &mut quotas {
        quota["apiVersion"] = "v1".into();
        quota["kind"] = "ResourceQuota".into();
    }
    evidence.quotas = quotas;
    let policies = within("/apis/networking.k8s.io/v1", "networkpolicies");
    evidence.policies = items(ctx, &policies).await?.unwrap_or_default();
    evidence.missing = missing(ctx, namespace, &evidence.objects).await?;
    Ok(evidence)
}

/// Fetches the objects that an Ingress or a route depends on.
async fn ingress_evidence(ctx: &Context, object: &Value) -> Result<IngressEvidence> {
    let namespace = escape(text(&object["metadata"]["namespace"]));
    let networking = "/apis/networking.k8s.io/v1";
    let mut services =
        items(ctx, &format!("/api/v1/namespaces/{namespace}/services")).await?.unwrap_or_default();
    for service in &mut services {
        service["apiVersion"] = "v1".into();
        service["kind"] = "Service".into();
    }
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
    let ingresses = match items(ctx, &format!("{networking}/ingresses")).await? {
        Some(all) => Some(all),
        None => items(ctx, &format!("{networking}/namespaces/{namespace}/ingresses")).await?,
    };
    let mut secrets = BTreeMap::new();
    let names = list(&object["spec"]["tls"]).iter().map(|tls| text(&tls["secretName"]));
    let options = Annotations::of_json(object).unwrap_or_default().options;
    for name in names.filter(|name| !name.is_empty()).chain(options.secrets()) {
        let path = format!("/api/v1/namespaces/{namespace}/secrets/{}", escape(name));
        secrets.extend(named(ctx, &path).await?.map(|secret| (name.to_owned(), secret)));
    }
    Ok(IngressEvidence {
        namespaces: BTreeMap::new(),
        services,
        slices: items(ctx, &slices).await?.unwrap_or_default(),
        classes: items(ctx, &format!("{networking}/ingressclasses")).await?,
        ingresses: ingresses.unwrap_or_default(),
        secrets,
        gateways: parents(ctx, object).await?,
        now: ctx.now(),
    })
}

/// Fetches the parent Gateways of a route.
async fn parents(ctx: &Context, route: &Value) -> Result<BTreeMap<(String, String), Value>> {
    let (own, mut gateways) = (text(&route["metadata"]["namespace"]), BTreeMap::new());
    for key in list(&route["spec"]["parentRefs"]).iter().filter_map(|to| parent_gateway(to, own)) {
        let (namespace, name) = (escape(&key.0), escape(&key.1));
        let path = format!("/apis/{GROUP}/v1/namespaces/{namespace}/gateways/{name}");
        gateways.extend(named(ctx, &path).await?.map(|gateway| (key, gateway)));
    }
    Ok(gateways)
}

/// Fetches an object: null if it does not exist, `None` if it cannot be read.
async fn named(ctx: &Context, path: &str) -> Result<Option<Value>> {
    match ctx.http().await?.get(path).await {
        Ok(object) => Ok(Some(object)),
        Err(e) if e.is_not_found() => Ok(Some(Value::Null)),
        Err(e @ Error::Unreachable(_)) => Err(e),
        Err(_) => Ok(None),
    }
}

/// Finds the missing objects that unready pods reference.
async fn missing(
    ctx: &Context,
    namespace: &str,
    objects: &[Value],
) -> Result<Vec<(String, String)>> {
    let mut checked: Vec<(String, String)> = Vec::new();
    let mut missing = Vec::new();
    for waiting in objects.iter().filter(|o| o["kind"] == "Pod" && !pod::is_ready(o)) {
        for need in pod::needs(waiting) {
            if checked.contains(&need) {
                continue;
            }
            let path =
                format!("/api/v1/namespaces/{}/{}s/{}", escape(namespace), need.0, escape(&need.1));
            match ctx.http().await?.get(&path).await {
                Err(e) if e.is_not_found() && !e.is_unknown_path() => missing.push(need.clone()),
                Err(e @ Error::Unreachable(_)) => return Err(e),
                _ => {}
            }
            checked.push(need);
        }
    }
    Ok(missing)
}

async fn items(ctx: &Context, path: &str) -> Result<Option<Vec<Value>>> {
    match ctx.http().await?.get(path).await {
        Ok(mut list) => Ok(match list["items"].take() {
            Value::Array(items) => Some(items),
            _ => Some(Vec::new()),
        }),
        Err(e @ Error::Unreachable(_)) => Err(e),
        Err(_) => Ok(None),
    }
}
