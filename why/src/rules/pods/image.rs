//! Explains why an image cannot be pulled.

use super::case::{Case, Container};
use super::logs::pattern;
use super::references::suggestion;
use crate::finding::Finding;
use crate::nearest::nearest;
use crate::object::joined;
use crate::remedy::Remedy;
use rkube_api::extensions::images::{
    CONFIG_MAP, COPY_REPOSITORY, Catalog, Catalogs, qualified, registry, registry_and_path,
    repository,
};
use rkube_api::kinds;
use rkube_api::object::{list, name, text};
use serde::Deserialize;
use serde_json::json;

const PULL_SECRET_TYPES: [&str; 2] = ["kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg"];

pub fn diagnose<'a>(case: &Case<'_, 'a>, container: Container<'a>) -> Finding {
    let workload = &case.workload;
    let image = text(&container.spec["image"]);
    if let Some(finding) = of_another_namespace(case, image) {
        return finding;
    }
    let event =
        container.event(case, "Failed", "Failed to pull image").map(|e| text(&e["message"]));
    // Older kubelets leave the error out of the message of a back-off.
    let message = match event {
        Some(message) if container.waiting_reason() == "ImagePullBackOff" => message,
        _ => container.waiting_message(),
    };
    // The runtime repeats the image's name in each layer of the error.
    let detail = message.rsplit_once("\": ").map_or(message, |(_, detail)| detail);
    let error = message.replace(&qualified(image), "").replace(image, "");
    let is_denied = pattern!(r"(?i)unauthorized|denied|forbidden|authoriz|credentials|\b40[13] ")
        .is_match(&error);
    let is_unreachable = pattern!(
        r"(?i)dial tcp|no such host|timeout|refused|unreachable|x509|tls:|HTTPS client|lookup "
    )
    .is_match(&error);
    let is_absent = pattern!(r"(?i)not ?found|manifest unknown|name unknown").is_match(&error);
    let is_limited = pattern!(r"(?i)too ?many ?requests").is_match(&error);
    let similar = similar_images(case, container, is_absent || is_denied);
    let best = similar.first().map(String::as_str);
    let switch = best.map(|best| workload.set_image(format!("use {best}"), container.name(), best));
    let correct =
        || workload.set_image("correct the name, or push the image", container.name(), "IMAGE");
    let hint = suggestion(best);
    let host = registry(image);
    let finding = match container.waiting_reason() {
        "InvalidImageName" => {
            let cause = format!("the image name {image:?} of {container} is invalid{hint}");
            return Finding::error("ImageNameInvalid", workload, cause)
                .remedy(switch.unwrap_or_else(correct));
        }
        "ErrImageNeverPull" => {
            let node = text(&case.pod["spec"]["nodeName"]);
            let cause = format!(
                "image {image} is not on node {node}, and imagePullPolicy Never forbids pulling it{hint}"
            );
            let patch = json!({"imagePullPolicy": "IfNotPresent"});
            let allow = workload.patch_container("allow the pull", container.name(), patch);
            return Finding::error("ImageNeverPull", workload, cause).remedy(switch).remedy(allow);
        }
        _ if error.contains("no match for platform") => Finding::error(
            "ImagePullFailed",
            workload,
            format!("image {image} is not built for the node's architecture"),
        )
        .remedy(Remedy::new(
            "build the image for that architecture, or select other nodes by kubernetes.io/arch",
        )),
        _ if is_limited => limited(case, image),
        _ if is_unreachable => {
            let cause = format!("the node cannot reach the registry {host} to pull {image}{hint}");
            let action = format!(
                "correct the registry's name, or give the nodes DNS, a route and a trusted certificate for {host}"
            );
            Finding::error("RegistryUnreachable", workload, cause)
                .remedy(switch)
                .remedy(Remedy::new(action))
        }
        _ if is_denied => denied(case, image, &hint, switch),
        _ if is_absent => {
            let others = (similar.len() > 1)
                .then(|| format!("other similar images: {}", joined(&similar[1..])));
            Finding::error(
                "ImageNotFound",
                workload,
                format!("image {image} of {container} does not exist{hint}"),
            )
            .all_evidence(others)
            .remedy(switch.unwrap_or_else(correct))
        }
        _ => Finding::error(
            "ImagePullFailed",
            workload,
            format!("the node cannot pull image {image} of {container}{hint}"),
        )
        .remedy(switch)
        .remedy(Remedy::new(
            "resolve the error of the registry or the node; the pull is retried automatically",
        )),
    };
    finding.evidence(format!("pull error: {detail}"))
}

fn limited(case: &Case, image: &str) -> Finding {
    let host = registry(image);
    let cause = format!(
        "the registry {host} has a limit on pulls, which {image} exceeds; without a login, all nodes behind one address share it"
    );
    let log_in = format!(
        "log in to {host} and repeat `rkubectl compose up`, or give the pod an imagePullSecret"
    );
    Finding::error("ImagePullLimited", &case.workload, cause).remedy(Remedy::new(log_in)).remedy(
        Remedy::new(
            "give the nodes a --registry-mirror, or wait; the pull is retried automatically",
        ),
    )
}

/// Only a user who may read all catalogs learns of such a build.
fn of_another_namespace(case: &Case, image: &str) -> Option<Finding> {
    let cluster = case.cluster;
    let map =
        cluster.quietly(|| cluster.get(kinds::CONFIG_MAP, CONFIG_MAP.0, CONFIG_MAP.1).found())?;
    let catalogs = Catalogs::read(&Deserialize::deserialize(map).ok()?).ok()?;
    if catalogs.find(Some(case.namespace()), image).is_some() {
        return None;
    }
    let (owner, _) =
        catalogs.namespaces.iter().find(|(_, catalog)| catalog.find(image).is_some())?;
    let cause =
        format!("image {image} cannot be pulled, and its build belongs to the namespace {owner}");
    let remedy = format!(
        "build it with --cluster-wide or with -n {}, or push it to a registry",
        case.namespace()
    );
    Some(
        Finding::error("ImageOfAnotherNamespace", &case.workload, cause)
            .remedy(Remedy::new(remedy)),
    )
}

/// A registry responds in the same way to a private repository and to one that does not exist.
fn denied(case: &Case, image: &str, hint: &str, switch: Option<Remedy>) -> Finding {
    let cluster = case.cluster;
    let workload = &case.workload;
    let within = case.namespace();
    let host = registry(image);
    let create = |action: String, secret: &str| {
        let template = "create secret docker-registry {} --docker-server={} \
            --docker-username=USER --docker-password=PASSWORD";
        Remedy::new(action).run(within, template, &[secret, host])
    };
    let secrets = Vec::from_iter(
        list(&case.pod["spec"]["imagePullSecrets"]).iter().map(|s| text(&s["name"])),
    );
    if let Some(absent) =
        secrets.iter().find(|secret| cluster.get(kinds::SECRET, within, secret).is_absent())
    {
        let similar = cluster.nearest(kinds::SECRET, within, absent);
        let rename = similar.map(|similar| {
            let patch = json!({"imagePullSecrets": [{"name": absent, "$patch": "delete"}, {"name": similar}]});
            workload.patch_spec(format!("refer to {similar}"), patch)
        });
        let cause = format!(
            "the pull secret {absent} for image {image} does not exist{}",
            suggestion(similar)
        );
        let finding =
            Finding::error("PullSecretNotFound", workload, cause).part(format!("secret/{absent}"));
        return finding.remedy(rename).remedy(create("create it".into(), absent));
    }
    let mut found =
        secrets.iter().filter_map(|secret| cluster.get(kinds::SECRET, within, secret).found());
    let state = match found.find(|secret| !PULL_SECRET_TYPES.contains(&text(&secret["type"]))) {
        Some(secret) => format!(
            "secret/{} has type {}, not {}",
            name(secret),
            text(&secret["type"]),
            PULL_SECRET_TYPES[0]
        ),
        None if secrets.is_empty() => "the pod has no imagePullSecrets".into(),
        None => format!("none of its pull secrets grants access: {}", joined(&secrets)),
    };
    let fields = format!("type={}", PULL_SECRET_TYPES[0]);
    let existing = cluster.quietly(|| cluster.list_where(kinds::SECRET, within, &fields));
    let unused = existing.into_iter().flatten().map(name).find(|name| !secrets.contains(name));
    let secret = unused.unwrap_or("NAME");
    let patch = json!({"imagePullSecrets": [{"name": secret}]});
    let mut remedy = workload
        .patch_spec(format!("if the image is private, add a pull secret for {host}"), patch);
    if unused.is_none() {
        remedy.commands.splice(..0, create(String::new(), secret).commands);
    }
    let cause = format!(
        "the registry denies access to image {image}, which is private or does not exist{hint}"
    );
    Finding::error("ImagePullDenied", workload, cause).evidence(state).remedy(switch).remedy(remedy)
}

/// Existing images that the container's image may mean, nearest first: from the registry, or else among the images that
/// the user can see in the cluster.
fn similar_images(case: &Case, container: Container, ask_registry: bool) -> Vec<String> {
    let cluster = case.cluster;
    let image = text(&container.spec["image"]);
    let report = ask_registry.then(|| cluster.pod_diagnostics(case.pod)).flatten();
    let listed = report.and_then(|mut report| report.similar_images.remove(container.name()));
    if listed.as_ref().is_some_and(|listed| !listed.is_empty()) || cluster.is_loading() {
        return listed.unwrap_or_default();
    }
    let (nodes, catalog) = cluster.quietly(|| {
        (
            cluster.list(kinds::NODE, ""),
            cluster.get(kinds::CONFIG_MAP, CONFIG_MAP.0, CONFIG_MAP.1).found(),
        )
    });
    let catalog = catalog
        .and_then(|map| Catalog::read(&Deserialize::deserialize(map).ok()?).ok())
        .unwrap_or_default();
    let stored = nodes.into_iter().flatten().flat_map(|node| list(&node["status"]["images"]));
    let stored = stored.flat_map(|image| list(&image["names"])).map(text);
    let known = stored.chain(catalog.names.keys().map(String::as_str));
    let known = Vec::from_iter(
        known.filter(|name| !name.contains('@') && !name.starts_with(COPY_REPOSITORY)),
    );
    Vec::from_iter(nearest_image(&qualified(image.trim()), &known).map(Into::into))
}

/// Finds an image with another tag, with a misspelled path or registry, or with the same name in another registry.
fn nearest_image<'a>(wanted: &str, known: &[&'a str]) -> Option<&'a str> {
    let (host, path) = registry_and_path(repository(wanted));
    let base = |path: &str| path.rsplit('/').next().unwrap_or(path).to_owned();
    let is_close = |a: &str, b: &str| nearest(a, [b]).is_some();
    let rank = |name: &&'a str| {
        let (other_host, other_path) = registry_and_path(repository(name));
        let class = match (host == other_host, base(path) == base(other_path)) {
            (true, true) => 0,
            (true, false) if is_close(&base(path), &base(other_path)) => 1,
            (false, true)
                if is_close(host, other_host)
                    || wanted[repository(wanted).len()..] == name[repository(name).len()..] =>
            {
                2
            }
            _ => return None,
        };
        (*name != wanted).then(|| (class, strsim::osa_distance(wanted, name), *name))
    };
    // If the cluster has the image, its name is right.
    if known.contains(&wanted) {
        return None;
    }
    known.iter().filter_map(rank).min().map(|(_, _, name)| name)
}
