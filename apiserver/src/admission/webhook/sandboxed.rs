//! The admission webhooks of a plan. It calls only those of the real cluster, and only as a dry run.

use super::hook::Hook;
use crate::sandbox::Sandbox;
use rkube_store::Object;
use serde_json::{Value, json};

/// The webhooks of a configuration, or none if the plan has written it. Those are not even matched, because their match
/// conditions could probe the objects that controllers write.
pub fn hooks(sandbox: &Sandbox, config: &Object) -> Vec<Hook> {
    let mut hooks = Hook::all(config);
    if !sandbox.is_real(config) {
        for hook in hooks.drain(..) {
            skip(sandbox, &hook, "the plan creates or changes its configuration");
        }
    }
    hooks
}

/// Whether to call a matching webhook. If not, the reason is recorded.
pub fn may_call(sandbox: &Sandbox, hook: &Hook) -> bool {
    let allowed = if !hook.dry_run_safe {
        Err("it may have side effects".into())
    } else if hook.target.as_ref().is_ok_and(|target| target.is_changed_by(sandbox)) {
        Err("the plan changes its Service".into())
    } else {
        sandbox.count_admission_call()
    };
    allowed.inspect_err(|why| skip(sandbox, hook, why)).is_ok()
}

/// Turns an AdmissionReview into that of a dry run.
pub fn mark_dry_run(review: &mut Value) {
    let request = &mut review["request"];
    request["dryRun"] = true.into();
    if let Some(options) = request["options"].as_object_mut() {
        options.insert("dryRun".into(), json!(["All"]));
    }
}

fn skip(sandbox: &Sandbox, hook: &Hook, why: &str) {
    sandbox.skip(format!("admission webhook {:?}", hook.name), why);
}
