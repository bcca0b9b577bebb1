//! `docker inspect`, with those of Docker's fields that have a meaning here.

use super::args::{InspectAnyArgs, InspectArgs, Type};
use super::containers::{Containers, address};
use super::definition::environment;
use super::host::Host;
use super::known::Known;
use super::lookup::{Found, Reach, locate};
use super::output::print_documents;
use super::{images, networks, volumes};
use crate::commands::inspect::processes;
use crate::ports::{Forwarded, target_of};
use crate::readable::unless_denied;
use crate::state::{Container, Snapshot, State, pod_of};
use crate::volume_names;
use jiff::Timestamp;
use rkube_api::extensions::docker::options_of_containers;
use rkube_api::kinds;
use rkube_api::object::{find_annotation, list, name, text, uid};
use rkube_api::quantity::Quantity;
use rkube_cli::client::query;
use rkube_cli::error::{Error, Result};
use rkube_cli::images::inventory;
use rkube_compose_planner::labels;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

/// What Docker prints for a time that has not come.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Tries each name as a container, a network, a volume and an image.
pub async fn any(
    home: &Host,
    InspectAnyArgs { objects: args, only }: &InspectAnyArgs,
) -> Result<()> {
    let is_sought = |kind: Type| only.is_none_or(|only| only == kind);
    let hosts = if is_sought(Type::Container) {
        locate(home, &args.names, Reach::Named).await?
    } else {
        Vec::new()
    };
    let found = Found::read(&hosts).await?;
    let listed_images = OnceCell::new();
    let describe = async |typed: &str| {
        if let Some((containers, known)) = found.lookup(typed)? {
            return container(containers, known, args).await;
        }
        if is_sought(Type::Network)
            && let Some(network) = networks::describe(home, typed).await?
        {
            return Ok(network);
        }
        if is_sought(Type::Volume)
            && let Some(volume) = volumes::describe(home, typed).await?
        {
            return Ok(volume);
        }
        if is_sought(Type::Image) {
            let listed =
                listed_images.get_or_try_init(|| inventory::list(&home.ctx, &args.names)).await?;
            if let Some(image) = images::describe(listed, typed)? {
                return Ok(image);
            }
        }
        Err(Error::msg(format!("No such {}: {typed}", only.map_or("object", Type::noun))))
    };
    print_documents(&home.ctx, args, describe).await
}

/// Whether the output can have a field. Some cost a request, and need a further permission.
fn may_show(args: &InspectArgs, field: &str) -> bool {
    let Some(format) = &args.format else { return true };
    let shows_whole_map =
        ["json", "range", "index", "with", "{{.}}"].iter().any(|word| format.contains(word));
    shows_whole_map || format.contains(field)
}

async fn container(
    containers: &Containers<'_>,
    known: &Known,
    args: &InspectArgs,
) -> Result<Value> {
    let session = &containers.deployed.session;
    let (claims, forwarded) =
        tokio::try_join!(volume_names::claims_of(session), Forwarded::read(session))?;
    let command = &known.service.command;
    let document = containers.view(known).read(|snapshot| {
        let container = known.find_in(snapshot)?;
        let pod = container.pod.unwrap_or(&Value::Null);
        Some(json!({
            "Id": known.id,
            "Name": format!("/{}", known.name),
            "Created": known.created,
            "Path": command.first(),
            "Args": command.get(1..).unwrap_or_default(),
            "LogPath": "",
            "RestartCount": container.restarts(),
            "State": state(&container, session.ctx.now()),
            "Config": config(known, &container),
            "HostConfig": host_config(known),
            "Mounts": mounts(known, &claims),
            "NetworkSettings": network_settings(known, snapshot, &container, &forwarded),
            "Kubernetes": {"Namespace": session.namespace, "Pod": name(pod), "Node": container.node()},
        }))
    })?;
    let mut document = document
        .ok_or_else(|| Error::msg(format!("the workload of {} has no replica", known.name)))?;
    // A field that the user may not read is absent, so that no script takes it for empty.
    if may_show(args, "Env")
        && let Some(variables) = unless_denied(environment(session, known.spec()).await)?
    {
        document["Config"]["Env"] =
            variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    }
    if may_show(args, "Image")
        && let Some(id) = image_id(containers, known).await
    {
        document["Image"] = id.into();
    }
    if may_show(args, "Pid")
        && let Some(pid) = pid(containers, known).await
    {
        document["State"]["Pid"] = pid.into();
    }
    let has_health = document["State"]["Health"].is_object();
    if has_health
        && may_show(args, "Log")
        && let Some(log) = unless_denied(health_log(containers, known).await)?
    {
        document["State"]["Health"]["Log"] = log;
    }
    Ok(document)
}

/// `None` if the container's node does not tell.
async fn image_id(containers: &Containers<'_>, known: &Known) -> Option<String> {
    if let Some(definition) = &known.definition {
        return Some(definition.image_id.clone());
    }
    let place = containers.examine(known, |container| {
        let mut specs = list(&container.pod?["spec"]["containers"]).iter();
        let spec = specs.find(|spec| spec["name"] == known.service.container)?;
        let is_reachable = !container.is_stranded && !container.node().is_empty();
        is_reachable.then(|| (container.node().to_owned(), text(&spec["image"]).to_owned()))
    });
    let (node, reference) = place.ok()???;
    let image = rkube_cli::images::find(&containers.host.ctx, &node, &reference).await.ok()??;
    Some(image.id)
}

/// The container's first process on its node, or 0 if it does not run. `None` if the node does not tell.
async fn pid(containers: &Containers<'_>, known: &Known) -> Option<u64> {
    let Ok(running) = containers.running(known) else {
        return (!containers.is_active(known).ok()?).then_some(0);
    };
    let all = processes(&containers.deployed.session, &running).await.ok()?;
    let is_top = |pid: u64| all.iter().all(|process| process.pid != pid);
    all.iter().find(|process| is_top(process.parent)).map(|process| process.pid)
}

/// The failed checks, which the node reports in events. Equal failures have one entry, with the time of the last.
async fn health_log(containers: &Containers<'_>, known: &Known) -> Result<Value> {
    let session = &containers.deployed.session;
    let pod =
        containers.examine(known, |container| container.pod.map(|pod| uid(pod).to_owned()))?;
    let selector =
        format!("involvedObject.uid={},reason=Unhealthy", pod.flatten().unwrap_or_default());
    let path = kinds::EVENT.collection(&session.namespace) + &query(&[("fieldSelector", selector)]);
    let mut events = kinds::EVENT.items(session.http.get(&path).await?);
    let field = format!("spec.containers{{{}}}", known.service.container);
    events.retain(|event| event["involvedObject"]["fieldPath"] == field);
    events.sort_by_key(|event| text(&event["lastTimestamp"]).to_owned());
    let entry = |event: &Value| {
        let message = text(&event["message"]);
        let output = message.split_once("failed: ").map_or(message, |(_, output)| output);
        json!({"Start": event["lastTimestamp"], "End": event["lastTimestamp"], "ExitCode": 1, "Output": output})
    };
    Ok(events.iter().map(entry).collect())
}

fn config(known: &Known, container: &Container<'_>) -> Value {
    let spec = known.spec();
    let pod = container.pod.unwrap_or(&Value::Null);
    let words = |field: &str| {
        let words = spec[field].as_array()?.iter();
        Some(Vec::from_iter(words.map(|word| text(word).replace("$$", "$"))))
    };
    let host_name =
        ["hostnameOverride", "hostname"].iter().find_map(|field| pod["spec"][field].as_str());
    json!({
        "Image": container.image(),
        "Hostname": host_name.unwrap_or(name(pod)),
        "Cmd": words("args"),
        "Entrypoint": words("command"),
        "ExposedPorts": Value::from_iter(container.exposed_ports().into_iter().map(|port| (port, json!({})))),
        "Labels": known.labels(),
        "User": user(known),
        "WorkingDir": text(&spec["workingDir"]),
        "Tty": spec["tty"] == true,
        "OpenStdin": spec["stdin"] == true,
    })
}

/// A user's name is an option of the container, and a number is a field.
fn user(known: &Known) -> String {
    let options = options_of_containers(pod_of(known.workload.value())).ok();
    let named = options.and_then(|mut all| all.remove(&known.service.container)?.user);
    let context = &known.spec()["securityContext"];
    let numbers = ["runAsUser", "runAsGroup"].iter().filter_map(|field| context[field].as_i64());
    named.unwrap_or_else(|| Vec::from_iter(numbers.map(|id| id.to_string())).join(":"))
}

fn host_config(known: &Known) -> Value {
    let spec = known.spec();
    let limit = |resource: &str| Quantity::from_value(&spec["resources"]["limits"][resource]).ok();
    let mut bindings = json!({});
    for port in &known.service.ports {
        let address = port.host_ip.map(|ip| ip.to_string()).unwrap_or_default();
        append(
            &mut bindings[target_of(port)],
            json!({"HostIp": address, "HostPort": port.published.to_string()}),
        );
    }
    json!({
        "AutoRemove": known.is_temporary(),
        "Memory": limit("memory").map_or(0, |bytes| bytes.value()),
        "NanoCpus": limit("cpu").map_or(0, |cores| cores.as_milli() * 1_000_000),
        "NetworkMode": known.networks().first(),
        "PortBindings": bindings,
        "Privileged": spec["securityContext"]["privileged"] == true,
        "ReadonlyRootfs": spec["securityContext"]["readOnlyRootFilesystem"] == true,
        "RestartPolicy": restart_policy(known),
    })
}

/// Only a definition distinguishes `unless-stopped` from `always`.
fn restart_policy(known: &Known) -> Value {
    let retries = known.workload.control(&known.service).map_or(0, |control| control.retries);
    let given = known
        .definition
        .as_ref()
        .and_then(|definition| definition.compose.service["restart"].as_str());
    let policy =
        known.spec().get("restartPolicy").unwrap_or(&known.workload.pod_spec()["restartPolicy"]);
    let name = match text(policy) {
        "Always" => given.unwrap_or("always"),
        "Never" if retries == 0 => "no",
        _ => "on-failure",
    };
    json!({"Name": name, "MaximumRetryCount": retries})
}

/// Appends to a list, which may be missing.
fn append(entries: &mut Value, entry: Value) {
    *entries = list(entries).iter().cloned().chain([entry]).collect();
}

fn state(container: &Container<'_>, now: Timestamp) -> Value {
    let state = container.state();
    let exit = container.exit();
    let started =
        container.status()["state"]["running"]["startedAt"].as_str().or(exit["startedAt"].as_str());
    let mut document = json!({
        "Status": state.as_str(),
        "Running": matches!(state, State::Running | State::Restarting(_)),
        "Restarting": matches!(state, State::Restarting(_)),
        "Paused": false,
        "Dead": false,
        "OOMKilled": exit["reason"] == "OOMKilled",
        "ExitCode": if state == State::Running { 0 } else { container.exit_code().unwrap_or(0) },
        "Error": if exit["reason"] == "StartError" { text(&exit["message"]) } else { "" },
        "StartedAt": started.unwrap_or(NEVER),
        "FinishedAt": exit["finishedAt"].as_str().unwrap_or(NEVER),
    });
    if let Some(health) = container.health(now) {
        document["Health"] = json!({"Status": health});
    }
    document
}

/// The volumes and bind mounts of a container.
fn mounts(known: &Known, claims: &[Value]) -> Vec<Value> {
    let spec = known.workload.pod_spec();
    let describe = |mount: &Value| {
        let volume =
            list(&spec["volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
        let claim =
            claims.iter().find(|claim| volume["persistentVolumeClaim"]["claimName"] == name(claim));
        let mut document = match claim.map(|claim| (claim, volume_names::name_of(claim))) {
            Some((_, Some(name))) => json!({"Type": "volume", "Name": name, "Driver": "local"}),
            Some((upload, None)) => {
                json!({"Type": "bind", "Source": find_annotation(upload, labels::NAME), "Claim": name(upload)})
            }
            None => json!({"Type": "bind", "Source": volume["hostPath"]["path"].as_str()?}),
        };
        document["Destination"] = mount["mountPath"].clone();
        document["RW"] = json!(mount["readOnly"] != true);
        Some(document)
    };
    list(&known.spec()["volumeMounts"]).iter().filter_map(describe).collect()
}

fn network_settings(
    known: &Known,
    snapshot: &Snapshot<'_>,
    container: &Container<'_>,
    forwarded: &Forwarded,
) -> Value {
    let address = address(container);
    let mut ports = json!({});
    for (at, port) in forwarded.of_container(snapshot, container) {
        append(
            &mut ports[target_of(port)],
            json!({"HostIp": at.ip(), "HostPort": at.port().to_string()}),
        );
    }
    let networks =
        known.networks().into_iter().map(|network| (network, json!({"IPAddress": address})));
    json!({"IPAddress": address, "Ports": ports, "Networks": Value::from_iter(networks)})
}
