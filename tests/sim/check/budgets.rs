//! Disruption budgets: each eviction is deducted from the budget, and while only evictions remove pods, enough stay
//! ready after each.

use super::{Invariant, State};
use crate::history::{Event, name_of};
use crate::rest::{is_active, is_ready, is_terminating};
use serde_json::Value;

pub struct Budgets;

impl Invariant for Budgets {
    fn take(
        &mut self,
        now: &State,
        event: &Event,
        old: Option<&Value>,
        violations: &mut Vec<String>,
    ) {
        let Some(old) = old else { return };
        match event.kind {
            "PodDisruptionBudget" => violations.extend(unpaid(old, &event.object)),
            "Pod"
                if now.is_drain
                    && is_active(old)
                    && is_ready(old)
                    && is_terminating(&event.object) =>
            {
                violations.extend(too_few(now, &event.object));
            }
            _ => {}
        }
    }
}

/// Detects evictions that were recorded without decrementing `disruptionsAllowed`.
fn unpaid(old: &Value, new: &Value) -> Option<String> {
    let noted = |budget: &Value| budget["status"]["disruptedPods"].as_object().cloned();
    let before = noted(old).unwrap_or_default();
    let after = noted(new).unwrap_or_default();
    let fresh = after.iter().filter(|(pod, at)| before.get(*pod) != Some(at)).count() as i64;
    let left = |budget: &Value| budget["status"]["disruptionsAllowed"].as_i64().unwrap_or(0);
    let paid = left(new) == left(old) - fresh && left(new) >= 0;
    (fresh > 0 && !paid)
        .then(|| format!("{fresh} evictions, allowed {} → {}", left(old), left(new)))
}

fn too_few(now: &State, pod: &Value) -> Option<String> {
    let app = &pod["metadata"]["labels"]["app"];
    let of_app =
        |o: &Value, labels: &Value| name_of(o).0 == name_of(pod).0 && labels["app"] == *app;
    let budget = now.all("PodDisruptionBudget");
    let mut budget = budget.filter(|b| of_app(b, &b["spec"]["selector"]["matchLabels"]));
    let desired = budget.next()?["status"]["desiredHealthy"].as_u64()?;
    let pods = now.all("Pod").filter(|p| of_app(p, &p["metadata"]["labels"]));
    let healthy = pods.filter(|p| is_active(p) && is_ready(p)).count() as u64;
    (healthy < desired).then(|| format!("evicted though {desired} must serve and {healthy} do"))
}
