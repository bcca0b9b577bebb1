//! `rollout status`: reports a rollout's progress until it is complete.

use crate::describe::deployment::revision;
use futures::StreamExt;
use rkube_api::object::{list, number, text};
use rkube_cli::client::JSON;
use rkube_cli::context::Context;
use rkube_cli::error::{Error, Result};
use rkube_cli::resource::Info;
use serde_json::{Value, json};
use std::time::Duration;

/// Follows a rollout until the timeout; zero means no timeout.
pub async fn status(
    ctx: &Context,
    info: &Info,
    watch: bool,
    timeout: Duration,
    revision: i64,
) -> Result<()> {
    let work = follow(ctx, info, watch, revision);
    if timeout.is_zero() {
        return work.await;
    }
    tokio::time::timeout(timeout, work)
        .await
        .unwrap_or_else(|_| Err(Error::msg("timed out waiting for the condition")))
}

/// Prints the rollout's progress on each change, until it is complete.
async fn follow(ctx: &Context, info: &Info, watch: bool, revision: i64) -> Result<()> {
    let http = ctx.http().await?;
    let mut last_printed = String::new();
    let mut report = |object: &Value| -> Result<bool> {
        let (text, done) = progress(info, object, revision)?;
        if text != last_printed {
            ctx.io.line(&text);
            last_printed = text;
        }
        if !done {
            ctx.io.waiting(&rkube_cli::progress::until_ready(&info.shown(), object));
        }
        Ok(done || !watch)
    };
    let mut object = info.object.clone();
    while !report(&object)? {
        if let Ok(events) = http.watch(&info.watch_path(&object), JSON).await {
            let mut events = std::pin::pin!(events);
            while let Some(Ok(event)) = events.next().await {
                if event["type"] == "DELETED" {
                    return Err(Error::msg("object has been deleted"));
                }
                if report(&event["object"])? {
                    return Ok(());
                }
            }
        }
        // The watch has ended: fetch the object again and restart from there.
        tokio::time::sleep(Duration::from_millis(200)).await;
        object = http.get(&info.path()).await?;
    }
    Ok(())
}

/// The progress message, and whether the rollout is complete.
fn progress(info: &Info, object: &Value, wanted_revision: i64) -> Result<(String, bool)> {
    let name = &info.name;
    match info.resource.kind.as_str() {
        "Deployment" => deployment(name, object, wanted_revision),
        "DaemonSet" => daemon_set(name, object),
        "StatefulSet" => stateful_set(object),
        _ => {
            let kind = super::group_kind(info);
            Err(Error::msg(format!("no status viewer has been implemented for {kind}")))
        }
    }
}

fn deployment(name: &str, d: &Value, wanted_revision: i64) -> Result<(String, bool)> {
    if wanted_revision > 0 && revision(d) != wanted_revision {
        return Err(Error::msg(format!(
            "desired revision ({wanted_revision}) is different from the running revision ({})",
            revision(d)
        )));
    }
    let status = &d["status"];
    if number(&d["metadata"]["generation"]) > number(&status["observedGeneration"]) {
        return Ok(("Waiting for deployment spec update to be observed...".into(), false));
    }
    let conditions = list(&status["conditions"]);
    if conditions
        .iter()
        .any(|c| c["type"] == "Progressing" && c["reason"] == "ProgressDeadlineExceeded")
    {
        return Err(Error::msg(format!("deployment {name:?} exceeded its progress deadline")));
    }
    let desired = d["spec"]["replicas"].as_i64().unwrap_or(1);
    let updated = number(&status["updatedReplicas"]);
    let total = number(&status["replicas"]);
    let available = number(&status["availableReplicas"]);
    let waiting = |what: String| {
        Ok((format!("Waiting for deployment {name:?} rollout to finish: {what}..."), false))
    };
    if updated < desired {
        return waiting(format!("{updated} out of {desired} new replicas have been updated"));
    }
    if total > updated {
        return waiting(format!("{} old replicas are pending termination", total - updated));
    }
    if available < updated {
        return waiting(format!("{available} of {updated} updated replicas are available"));
    }
    Ok((format!("deployment {name:?} successfully rolled out"), true))
}

fn daemon_set(name: &str, d: &Value) -> Result<(String, bool)> {
    only_rolling(d)?;
    let status = &d["status"];
    if number(&d["metadata"]["generation"]) > number(&status["observedGeneration"]) {
        return Ok(("Waiting for daemon set spec update to be observed...".into(), false));
    }
    let desired = number(&status["desiredNumberScheduled"]);
    let updated = number(&status["updatedNumberScheduled"]);
    let available = number(&status["numberAvailable"]);
    let waiting = |what: String| {
        Ok((format!("Waiting for daemon set {name:?} rollout to finish: {what}..."), false))
    };
    if updated < desired {
        return waiting(format!("{updated} out of {desired} new pods have been updated"));
    }
    if available < desired {
        return waiting(format!("{available} of {desired} updated pods are available"));
    }
    Ok((format!("daemon set {name:?} successfully rolled out"), true))
}

fn stateful_set(s: &Value) -> Result<(String, bool)> {
    only_rolling(s)?;
    let spec = &s["spec"];
    let status = &s["status"];
    let observed = number(&status["observedGeneration"]);
    if observed == 0 || number(&s["metadata"]["generation"]) > observed {
        return Ok(("Waiting for statefulset spec update to be observed...".into(), false));
    }
    let desired = spec["replicas"].as_i64().unwrap_or(1);
    let ready = number(&status["readyReplicas"]);
    if ready < desired {
        return Ok((format!("Waiting for {} pods to be ready...", desired - ready), false));
    }
    let updated = number(&status["updatedReplicas"]);
    if let Some(partition) = spec["updateStrategy"]["rollingUpdate"]["partition"].as_i64() {
        let due = desired - partition;
        return Ok(if updated < due {
            (
                format!(
                    "Waiting for partitioned roll out to finish: {updated} out of {due} new pods have been updated..."
                ),
                false,
            )
        } else {
            (
                format!("partitioned roll out complete: {updated} new pods have been updated..."),
                true,
            )
        });
    }
    let new = text(&status["updateRevision"]);
    let old = text(&status["currentRevision"]);
    Ok(if new != old {
        (
            format!(
                "waiting for statefulset rolling update to complete {updated} pods at revision {new}..."
            ),
            false,
        )
    } else {
        (
            format!(
                "statefulset rolling update complete {} pods at revision {old}...",
                number(&status["currentReplicas"])
            ),
            true,
        )
    })
}

fn only_rolling(object: &Value) -> Result<()> {
    if object["spec"]["updateStrategy"]["type"] == json!("RollingUpdate") {
        Ok(())
    } else {
        Err(Error::msg("rollout status is only available for RollingUpdate strategy type"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployment_progress_messages() {
        let d = |generation: i64, updated: i64, all: i64, available: i64| {
            json!({"metadata": {"generation": generation}, "spec": {"replicas": 3}, "status": {
                "observedGeneration": 2, "updatedReplicas": updated, "replicas": all, "availableReplicas": available}})
        };
        let cases = [
            (d(3, 0, 0, 0), "Waiting for deployment spec update to be observed..."),
            (
                d(2, 1, 3, 3),
                "Waiting for deployment \"web\" rollout to finish: 1 out of 3 new replicas have been updated...",
            ),
            (
                d(2, 3, 4, 3),
                "Waiting for deployment \"web\" rollout to finish: 1 old replicas are pending termination...",
            ),
            (
                d(2, 3, 3, 2),
                "Waiting for deployment \"web\" rollout to finish: 2 of 3 updated replicas are available...",
            ),
            (d(2, 3, 3, 3), "deployment \"web\" successfully rolled out"),
        ];
        for (object, want) in cases {
            assert_eq!(deployment("web", &object, 0).unwrap().0, want);
        }
    }

    #[test]
    fn daemon_set_progress_messages() {
        let d = |updated: i64, available: i64| {
            json!({"metadata": {"generation": 1},
            "spec": {"updateStrategy": {"type": "RollingUpdate"}},
            "status": {"observedGeneration": 1, "desiredNumberScheduled": 3, "updatedNumberScheduled": updated, "numberAvailable": available}})
        };
        for (object, want) in [
            (
                d(1, 3),
                "Waiting for daemon set \"x\" rollout to finish: 1 out of 3 new pods have been updated...",
            ),
            (
                d(3, 2),
                "Waiting for daemon set \"x\" rollout to finish: 2 of 3 updated pods are available...",
            ),
            (d(3, 3), "daemon set \"x\" successfully rolled out"),
        ] {
            assert_eq!(daemon_set("x", &object).unwrap().0, want);
        }
        let e = daemon_set("x", &json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}))
            .unwrap_err();
        assert!(e.to_string().contains("only available for RollingUpdate"));
    }

    #[test]
    fn stateful_set_progress_messages() {
        let s = |ready: i64, updated: i64, partition: Value, new: &str| {
            json!({"metadata": {"generation": 1},
            "spec": {"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": partition}},
            "status": {"observedGeneration": 1, "readyReplicas": ready, "updatedReplicas": updated,
                "currentReplicas": 3, "updateRevision": new, "currentRevision": "r1"}})
        };
        for (object, want) in [
            (s(1, 0, Value::Null, "r1"), "Waiting for 2 pods to be ready..."),
            (
                s(3, 1, json!({"partition": 1}), "r2"),
                "Waiting for partitioned roll out to finish: 1 out of 2 new pods have been updated...",
            ),
            (
                s(3, 3, json!({"partition": 0}), "r2"),
                "partitioned roll out complete: 3 new pods have been updated...",
            ),
            (
                s(3, 2, Value::Null, "r2"),
                "waiting for statefulset rolling update to complete 2 pods at revision r2...",
            ),
            (
                s(3, 3, Value::Null, "r1"),
                "statefulset rolling update complete 3 pods at revision r1...",
            ),
        ] {
            assert_eq!(stateful_set(&object).unwrap().0, want);
        }
    }
}
