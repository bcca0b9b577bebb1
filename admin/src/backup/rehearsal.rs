//! Changes the objects of a backup so that the restored cluster can run beside its original, and does not act on the world.

use anyhow::Result;
use rkube_api::extensions::{acme, balancer};
use rkube_api::object::{controller, is_finished, name, namespace};
use rkube_apiserver::membership::restoration::Restoration;
use rkube_wire::backups::{self, Changes, Omission};
use rkube_wire::notifications;
use rkube_wire::rehearsal::{self, Permits, bypasses_isolation, end_isolation_command};
use serde_json::{Value, json};

pub fn apply(state: &mut Restoration, permits: Permits, changes: &mut Changes) -> Result<()> {
    let (namespace, name) = rehearsal::CONFIG_MAP;
    let metadata = json!({"namespace": namespace, "name": name});
    state.put(
        "configmaps",
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}),
    )?;
    changes.omissions.extend(disconnect(state)?);
    if !permits.egress {
        isolate(state, changes)?;
    }
    if !permits.schedules {
        suspend_schedules(state, changes)?;
    }
    Ok(())
}

fn isolate(state: &mut Restoration, changes: &mut Changes) -> Result<()> {
    state.put("networkpolicies.networking.k8s.io", isolation())?;
    let why = format!("`{}` permits them", end_isolation_command());
    changes.held.push(Omission::new("the pods' connections to addresses outside the cluster", why));
    // Admission rejects only new pods.
    for pod in state.list("pods")? {
        let Some(bypass) = bypasses_isolation(&pod) else { continue };
        if is_finished(&pod) {
            continue;
        }
        state.remove("pods", (namespace(&pod), name(&pod)))?;
        let what = format!("the pod {}/{}", namespace(&pod), name(&pod));
        let why = format!("with {bypass}, it could reach addresses outside the cluster");
        let is_created_again = controller(&pod).is_some();
        let entries = if is_created_again { &mut changes.held } else { &mut changes.omissions };
        entries.push(Omission::new(what, why));
    }
    Ok(())
}

/// No pod both has and lacks a label, so only the policy's name has an effect.
fn isolation() -> Value {
    let (namespace, name) = rehearsal::ISOLATION;
    let no_pod =
        ["Exists", "DoesNotExist"].map(|operator| json!({"key": name, "operator": operator}));
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"namespace": namespace, "name": name, "generation": 1},
        "spec": {"podSelector": {"matchExpressions": no_pod}, "policyTypes": ["Egress"]},
    })
}

fn suspend_schedules(state: &mut Restoration, changes: &mut Changes) -> Result<()> {
    for mut cron_job in state.list("cronjobs.batch")? {
        if cron_job["spec"]["suspend"] != true {
            changes.held.push(super::jobs::suspend(&mut cron_job, "a rehearsal runs no schedules"));
            state.put("cronjobs.batch", cron_job)?;
        }
    }
    Ok(())
}

/// Removes the objects through which the cluster itself would act on what the original uses.
fn disconnect(state: &mut Restoration) -> Result<Vec<Omission>> {
    let mut omissions = Vec::new();
    state.remove("configmaps", backups::CONFIG_MAP)?;
    state.remove("configmaps", notifications::OBJECTS)?;
    if state.remove("secrets", notifications::OBJECTS)?.is_some() {
        omissions.push(Omission::new("the targets of notifications", "a rehearsal sends none"));
    }
    if state.remove("configmaps", acme::SETTINGS)?.is_some() {
        omissions.push(Omission::new("the settings of ACME", "a rehearsal orders no certificates"));
    }
    if state.remove("configmaps", balancer::SETTINGS)?.is_some() {
        omissions
            .push(Omission::new("the address pool", "the original cluster uses those addresses"));
    }
    // Nodes announce the virtual IPs that a Service's status has.
    for mut service in state.list("services")? {
        if service["spec"]["type"] == "LoadBalancer" {
            service["status"] = json!({"loadBalancer": {}});
            state.put("services", service)?;
        }
    }
    for volume in state.list("persistentvolumes")? {
        let is_on_a_node =
            ["local", "hostPath"].iter().any(|source| volume["spec"][source].is_object());
        if !is_on_a_node {
            state.remove("persistentvolumes", ("", name(&volume)))?;
            let what = format!("the PersistentVolume {}", name(&volume));
            omissions.push(Omission::new(what, "the original cluster uses that storage"));
        }
    }
    Ok(omissions)
}
