//! `docker inspect`, with those of Docker's fields that have a meaning here.

use super::args::InspectArgs;
use super::containers::{Containers, Known, address};
use super::guests::Guests;
use super::host::Host;
use super::output::print_documents;
use super::{images, networks, volumes};
use crate::ports::Forwarded;
use crate::state::{Container, Snapshot, State};
use crate::volume_names;
use jiff::Timestamp;
use rkube_api::object::{find_annotation, list, name, text};
use rkube_cli::error::{Error, Result};
use rkube_cli::images::inventory;
use rkube_compose_planner::labels;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

/// What Docker prints for a time that has not come.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Tries each name as a container, a network, a volume and an image.
pub async fn any(host: &Host, args: &InspectArgs) -> Result<()> {
    let (containers, guests) = tokio::try_join!(Containers::current(host), Guests::read(host))?;
    let listed_images = OnceCell::new();
    let describe = async |typed: &str| {
        let located = guests.host_of(typed).await?;
        if located.home.is_some() {
            let containers = Containers::read(&located).await?;
            return container(&containers, containers.get(typed)?).await;
        }
        if let Some(known) = containers.lookup(typed)? {
            return container(&containers, known).await;
        }
        if let Some(network) = networks::describe(&containers, typed).await? {
            return Ok(network);
        }
        if let Some(volume) = volumes::describe(host, typed).await? {
            return Ok(volume);
        }
        let listed =
            listed_images.get_or_try_init(|| inventory::list(&host.ctx, &args.names)).await?;
        let image = images::describe(listed, typed)?;
        image.ok_or_else(|| Error::msg(format!("No such object: {typed}")))
    };
    print_documents(&host.ctx, args, describe).await
}

async fn container(containers: &Containers<'_>, known: &Known) -> Result<Value> {
    let session = &containers.deployed.session;
    let (fragment, claims, forwarded) = tokio::try_join!(
        known.definition.compose.clone().with_environment(session, &known.workload),
        volume_names::claims_of(session),
        Forwarded::read(session),
    )?;
    let service = &fragment.service;
    let definition = &known.definition;
    let command = &known.workload.owner().command;
    let restart = service["restart"].as_str().unwrap_or("no");
    let (policy, retries) = restart.split_once(':').unwrap_or((restart, "0"));
    let document = containers.deployed.tracker.read(|snapshot| {
        let container = known.find_in(snapshot)?;
        let pod = container.pod.unwrap_or(&Value::Null);
        Some(json!({
            "Id": definition.id,
            "Name": format!("/{}", known.name()),
            "Created": definition.created,
            "Path": command.first(),
            "Args": command.get(1..).unwrap_or_default(),
            "Image": definition.image_id,
            "RestartCount": container.restarts(),
            "State": state(&container, session.ctx.now()),
            "Config": {
                "Image": container.image(),
                "Cmd": service["command"],
                "Entrypoint": service["entrypoint"],
                "Env": list(&service["environment"]),
                "Labels": known.labels(),
                "User": text(&service["user"]),
                "WorkingDir": text(&service["working_dir"]),
                "Tty": service["tty"] == true,
                "OpenStdin": service["stdin_open"] == true,
            },
            "HostConfig": {
                "AutoRemove": definition.is_temporary,
                "NetworkMode": known.networks().first(),
                "Privileged": service["privileged"] == true,
                "RestartPolicy": {"Name": policy, "MaximumRetryCount": retries.parse::<u32>().unwrap_or(0)},
            },
            "Mounts": mounts(known.workload.pod_spec(), &claims),
            "NetworkSettings": network_settings(known, snapshot, &container, &forwarded),
            "Kubernetes": {"Namespace": session.namespace, "Pod": name(pod), "Node": container.node()},
        }))
    })?;
    document.ok_or_else(|| Error::msg(format!("the workload of {} has no replica", known.name())))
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

/// The volumes and bind mounts of a pod's container.
fn mounts(spec: &Value, claims: &[Value]) -> Vec<Value> {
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
    list(&spec["containers"][0]["volumeMounts"]).iter().filter_map(describe).collect()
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
        let key = format!("{}/{}", port.target, port.protocol);
        let binding = json!({"HostIp": at.ip(), "HostPort": at.port().to_string()});
        ports[&key] = list(&ports[&key]).iter().cloned().chain([binding]).collect();
    }
    let networks =
        known.networks().into_iter().map(|network| (network, json!({"IPAddress": address})));
    json!({"IPAddress": address, "Ports": ports, "Networks": Value::from_iter(networks)})
}
