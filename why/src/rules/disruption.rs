//! PodDisruptionBudgets that block every drain, or protect nothing.

use crate::cluster::{Cluster, labels};
use crate::object::{counted, plain, shown};
use crate::rules::labels::{Correction, labels_text, of_pods, workloads};
use crate::{Diagnosis, Finding, Remedy};
use rkube_api::object::{namespace, number, text};
use rkube_api::percent;
use serde_json::{Value, json};

pub fn diagnose<'a>(cluster: &Cluster<'a>, budget: &'a Value) -> Diagnosis {
    let spec = &budget["spec"];
    let status = &budget["status"];
    let pods = number(&status["expectedPods"]);
    let allowed = number(&status["disruptionsAllowed"]);
    let mut diagnosis = Diagnosis::new(format!(
        "allows {} of {}",
        counted(allowed, "eviction"),
        counted(pods, "pod")
    ));
    if pods == 0 {
        diagnosis.findings.extend(misspelled_selector(cluster, budget));
        return diagnosis;
    }
    let count = |value: &Value| {
        let share = |percentage| {
            percent::share(percentage, i32::try_from(pods).unwrap_or(i32::MAX), true).into()
        };
        value.as_i64().or_else(|| percent::parse(text(value)).map(share))
    };
    let field = match (count(&spec["minAvailable"]), count(&spec["maxUnavailable"])) {
        (Some(min), _) if min >= pods => "minAvailable",
        (_, Some(0)) => "maxUnavailable",
        _ => return diagnosis,
    };
    let cause = format!(
        "it never allows an eviction, so a drain blocks: {field} is {} and it selects {}",
        plain(&spec[field]),
        counted(pods, "pod")
    );
    let patch = json!({"spec": {"minAvailable": null, "maxUnavailable": 1}});
    let more = spec["minAvailable"]
        .as_i64()
        .map(|min| Remedy::new(format!("run at least {} replicas", min + 1)));
    let finding = Finding::warning("BudgetBlocksEvictions", budget, cause);
    diagnosis.findings.push(
        finding
            .remedy(Remedy::new("allow one eviction at a time").patch(budget, &patch))
            .remedy(more),
    );
    diagnosis
}

fn misspelled_selector<'a>(cluster: &Cluster<'a>, budget: &'a Value) -> Option<Finding> {
    let wanted = budget["spec"]["selector"].get("matchLabels")?;
    let all = workloads(cluster, namespace(budget))?;
    if all.iter().any(|workload| labels(wanted).matches(of_pods(workload))) {
        return None;
    }
    let (correction, meant) =
        Correction::nearest(wanted, all, of_pods).filter(|(found, _)| found.is_typo())?;
    let corrected = labels_text(&correction.selector);
    let patch = json!([{"op": "replace", "path": "/spec/selector/matchLabels", "value": correction.selector}]);
    let cause = format!("its selector {} matches no pod", labels_text(wanted));
    let finding = Finding::warning("SelectorMatchesNoPods", budget, cause)
        .evidence(format!("the nearest labels are {corrected}, of {}", shown(meant)));
    Some(finding.remedy(Remedy::new(format!("select {corrected}")).patch(budget, &patch)))
}
