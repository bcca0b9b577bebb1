//! `describe`: fetches an object's related objects and formats them.

use crate::describe::{
    Page, autoscaler, deployment, generic, node, pod, simple, storage, workload,
};
use rkube_api::object::controller;
use rkube_cli::at::AtFlag;
use rkube_cli::client::escape;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result, Status};
use rkube_cli::manifest::FileFlags;
use rkube_cli::resource::{self, Info, SelectFlags, Selection};
use serde_json::Value;

/// Show details of a resource or a group of resources.
#[derive(clap::Args, Debug)]
pub struct DescribeArgs {
    /// TYPE [NAME or name prefix…] or TYPE/NAME…
    resources: Vec<String>,
    #[command(flatten)]
    files: FileFlags,
    #[command(flatten)]
    select: SelectFlags,
    #[command(flatten)]
    at: AtFlag,
    /// Include all namespaces
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Include each object's events
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    show_events: bool,
    /// Ignored; accepted for compatibility with kubectl
    #[arg(long, default_value_t = 500, hide = true)]
    chunk_size: u32,
}

pub async fn run(ctx: &Context, args: &DescribeArgs) -> Result<()> {
    let past = args.at.context(ctx).await?;
    let ctx = past.as_ref().unwrap_or(ctx);
    let (infos, errors, by_prefix) = found(ctx, args).await?;
    for (i, info) in infos.iter().enumerate() {
        let text = describe(ctx, info, args.show_events).await?;
        match (by_prefix, i) {
            (true, _) => ctx.io.print(format!("{text}\n")),
            (false, 0) => ctx.io.print(text),
            (false, _) => ctx.io.print(format!("\n\n{text}")),
        }
    }
    if infos.is_empty() && errors.is_empty() {
        let namespace = ctx.namespace().await?;
        ctx.io.note(if args.all_namespaces {
            "No resources found".into()
        } else {
            format!("No resources found in {namespace} namespace.")
        });
    }
    Error::collect(errors)
}

/// The objects, the errors for missing ones, and whether names were matched as prefixes.
async fn found(ctx: &Context, args: &DescribeArgs) -> Result<(Vec<Info>, Vec<Error>, bool)> {
    let mut by_prefix = false;
    let http = ctx.http().await?;
    let mut infos = Vec::new();
    let mut errors = Vec::new();
    if !args.files.is_empty() {
        let query = resource::ObjectQuery { files: Some(&args.files), ..Default::default() };
        let (infos, errors) = resource::fetch(ctx, &query).await?;
        return Ok((infos, errors, false));
    }
    let Some(selection) = resource::parse_args(ctx, &args.resources).await? else {
        return Err(Error::msg(
            "You must specify the type of resource to describe. Use \"rkubectl api-resources\" for a complete list of supported resources.",
        ));
    };
    match selection {
        Selection::Types(types) => {
            for r in types {
                let namespace = ctx.namespace().await?;
                let namespace = (!args.all_namespaces).then_some(namespace.as_str());
                infos.extend(resource::list(ctx, &r, namespace, Some(&args.select)).await?);
            }
        }
        Selection::Named(named) => {
            for (r, name) in named {
                let mut info = resource::bare(ctx, r, &name).await?;
                match http.get(&info.path()).await {
                    Ok(object) => {
                        info.object = object;
                        infos.push(info);
                    }
                    Err(e) if e.is_not_found() => match with_prefix(ctx, &info).await? {
                        some if !some.is_empty() => {
                            by_prefix = true;
                            infos.extend(some);
                        }
                        _ => errors.push(resource::no_such_type(e, &info.resource)),
                    },
                    Err(e @ Error::Status(_)) => errors.push(e),
                    Err(other) => return Err(other),
                }
            }
        }
    }
    Ok((infos, errors, by_prefix))
}

/// The objects whose names have the missing object's name as a prefix.
async fn with_prefix(ctx: &Context, info: &Info) -> Result<Vec<Info>> {
    let mut all = match resource::list(ctx, &info.resource, info.namespace.as_deref(), None).await {
        Ok(all) => all,
        Err(Error::Unreachable(e)) => return Err(Error::Unreachable(e)),
        Err(_) => return Ok(Vec::new()),
    };
    all.retain(|other| other.name.starts_with(&info.name));
    Ok(all)
}

async fn describe(ctx: &Context, info: &Info, show_events: bool) -> Result<String> {
    let mut page = Page::new(ctx.now());
    let events = if show_events { Some(events_of(ctx, info).await) } else { None };
    let events = events.as_deref();
    let object = &info.object;
    match (info.resource.group.as_str(), info.resource.kind.as_str()) {
        ("", "Pod") => pod::pod(&mut page, object, events),
        ("apps", "Deployment") => {
            let sets = owned(ctx, info, "/apis/apps/v1", "replicasets").await?;
            deployment::deployment(&mut page, object, &sets, events);
        }
        ("apps", "ReplicaSet") => {
            let pods = owned(ctx, info, "/api/v1", "pods").await?;
            deployment::replica_set(&mut page, object, &pods, events);
        }
        ("", "Node") => {
            let pods = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", escape(&info.name));
            let pods = items(ctx, &pods).await?;
            let lease = format!(
                "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}",
                escape(&info.name)
            );
            let lease = ctx.http().await?.get(&lease).await;
            let lease = lease.as_ref().map_err(Error::unprefixed);
            node::node(&mut page, object, lease, &pods, events);
        }
        ("", "Service") => {
            let slices = slices_of(ctx, info, &info.name).await;
            simple::service(&mut page, object, &slices, events);
        }
        ("", "ConfigMap") => simple::config_map(&mut page, object, events),
        ("", "Secret") => simple::secret(&mut page, object),
        ("", "Namespace") => {
            let within =
                |plural: &str| format!("/api/v1/namespaces/{}/{plural}", escape(&info.name));
            let quotas = items(ctx, &within("resourcequotas")).await.ok();
            let limits = items(ctx, &within("limitranges")).await.ok();
            simple::namespace(&mut page, object, quotas.as_deref(), limits.as_deref());
        }
        ("", "ServiceAccount") => simple::service_account(&mut page, object, events),
        _ => return other_kinds(ctx, info, page, events).await,
    }
    Ok(page.finish())
}

async fn other_kinds(
    ctx: &Context,
    info: &Info,
    mut page: Page,
    events: Option<&[Value]>,
) -> Result<String> {
    let object = &info.object;
    let group = info.resource.group.as_str();
    match (group, info.resource.kind.as_str()) {
        ("apps", "StatefulSet") => {
            let pods = owned(ctx, info, "/api/v1", "pods").await?;
            workload::stateful_set(&mut page, object, &pods, events);
        }
        ("apps", "DaemonSet") => {
            let pods = owned(ctx, info, "/api/v1", "pods").await?;
            workload::daemon_set(&mut page, object, &pods, events);
        }
        ("", "ReplicationController") => {
            let all = pods_in(ctx, info).await;
            let uid = &object["metadata"]["uid"];
            let ours = |p: &Value| {
                rkube_api::object::list(&p["metadata"]["ownerReferences"])
                    .iter()
                    .any(|r| r["uid"] == *uid)
            };
            let pods: Vec<Value> = all.into_iter().filter(ours).collect();
            workload::replication_controller(&mut page, object, &pods, events);
        }
        ("batch", "Job") => workload::job(&mut page, object, events),
        ("batch", "CronJob") => workload::cron_job(&mut page, object, events),
        ("policy", "PodDisruptionBudget") => workload::disruption_budget(&mut page, object, events),
        ("autoscaling", "HorizontalPodAutoscaler") if info.resource.version == "v2" => {
            autoscaler::describe(&mut page, object, events);
        }
        ("", "PersistentVolumeClaim") => {
            storage::claim(&mut page, object, &pods_in(ctx, info).await, events);
        }
        ("", "PersistentVolume") => storage::volume(&mut page, object, events),
        ("storage.k8s.io", "StorageClass") => storage::storage_class(&mut page, object, events),
        ("", "ResourceQuota") => storage::quota(&mut page, object),
        ("", "LimitRange") => storage::limit_range(&mut page, object),
        ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => storage::role(&mut page, object),
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => {
            storage::binding(&mut page, object);
        }
        ("networking.k8s.io", "Ingress") => {
            let services = services(ctx, info).await;
            storage::ingress(&mut page, object, &services, events);
        }
        ("networking.k8s.io", "IngressClass") => storage::ingress_class(&mut page, object, events),
        ("scheduling.k8s.io", "PriorityClass") => {
            storage::priority_class(&mut page, object, events)
        }
        ("networking.k8s.io", "NetworkPolicy") => storage::network_policy(&mut page, object),
        _ => generic::object(&mut page, object, events),
    }
    Ok(page.finish())
}

/// Lists the EndpointSlices of a Service in the object's namespace; empty if they cannot be listed.
async fn slices_of(ctx: &Context, info: &Info, service: &str) -> Vec<Value> {
    let path = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3D{}",
        info.namespace.as_deref().unwrap_or(""),
        escape(service)
    );
    optional_items(ctx, &path).await
}

/// Fetches an Ingress's backend Services and their EndpointSlices.
async fn services(ctx: &Context, info: &Info) -> storage::Services {
    let mut found = storage::Services::new();
    for name in storage::services_of(&info.object) {
        let namespace = escape(info.namespace.as_deref().unwrap_or(""));
        let path = format!("/api/v1/namespaces/{namespace}/services/{}", escape(&name));
        let service = match ctx.http().await {
            Ok(http) => http.get(&path).await,
            Err(e) => Err(e),
        };
        let known = match service {
            Ok(service) => Ok((service, slices_of(ctx, info, &name).await)),
            Err(e) => Err(e.unprefixed()),
        };
        found.insert(name, known);
    }
    found
}

/// Lists the pods in the object's namespace; empty if they cannot be listed.
async fn pods_in(ctx: &Context, info: &Info) -> Vec<Value> {
    let namespace = escape(info.namespace.as_deref().unwrap_or(""));
    optional_items(ctx, &format!("/api/v1/namespaces/{namespace}/pods")).await
}

async fn items(ctx: &Context, path: &str) -> Result<Vec<Value>> {
    let mut list = ctx.http().await?.get(path).await?;
    match list["items"].take() {
        Value::Array(items) => Ok(items),
        _ => Ok(Vec::new()),
    }
}

/// As in kubectl, a failed list counts as empty. A missing part of the history is reported, because the user cannot
/// expect it.
async fn optional_items(ctx: &Context, path: &str) -> Vec<Value> {
    items(ctx, path).await.unwrap_or_else(|error| {
        let is_of_history = |s: &&Status| s.code == 410 || s.message.contains("cannot history");
        if let Some(status) = error.status().filter(is_of_history) {
            ctx.io.warn(&format!("events or related objects are missing: {}", status.message));
        }
        Vec::new()
    })
}

/// The objects that match an object's selector and are controlled by it.
pub async fn owned(ctx: &Context, info: &Info, base: &str, plural: &str) -> Result<Vec<Value>> {
    let selector = rkube_cli::printers::text::selector_text(&info.object["spec"]["selector"]);
    let path = format!(
        "{base}/namespaces/{}/{plural}?labelSelector={}",
        info.namespace.as_deref().unwrap_or(""),
        escape(&selector)
    );
    let uid = &info.object["metadata"]["uid"];
    let mut all = items(ctx, &path).await?;
    all.retain(|o| controller(o).is_some_and(|owner| owner["uid"] == *uid));
    Ok(all)
}

/// The events about an object; empty if they cannot be listed.
async fn events_of(ctx: &Context, info: &Info) -> Vec<Value> {
    let mut fields = vec![
        format!("involvedObject.name={}", info.name),
        format!("involvedObject.kind={}", info.resource.kind),
    ];
    if let Some(ns) = &info.namespace {
        fields.insert(1, format!("involvedObject.namespace={ns}"));
    }
    if let Some(uid) = info.object["metadata"]["uid"].as_str()
        && info.resource.kind != "Node"
    {
        fields.push(format!("involvedObject.uid={uid}"));
    }
    let scope = match &info.namespace {
        Some(ns) => format!("/api/v1/namespaces/{ns}/events"),
        None => "/api/v1/events".to_owned(),
    };
    let path = format!("{scope}?fieldSelector={}&limit=500", escape(&fields.join(",")));
    optional_items(ctx, &path).await
}
