//! Whether the replacement of a pod would discard files of its containers.

use rkube_api::extensions::kept;
use rkube_api::object::{fields, list, text};
use serde_json::Value;

/// Whether a pod has a [kept] container whose own files may differ from its image's.
///
/// The node's statistics cannot rule that out. They omit stopped containers, are some seconds old, and count the mount
/// points that the runtime creates like a small file.
pub fn may_have_kept_files(pod: &Value) -> bool {
    let is_kept =
        fields(&pod["metadata"]["annotations"]).any(|(key, _)| key.starts_with(kept::PREFIX));
    let may_have_written = |container: &Value| {
        let mut statuses = list(&pod["status"]["containerStatuses"]).iter();
        let status = statuses.find(|status| status["name"] == container["name"]);
        let is_stopped =
            kept::Control::of(pod, text(&container["name"])).is_some_and(|control| control.stopped);
        let has_no_run = status.is_some_and(|status| {
            status["containerID"].is_null() && status["lastState"]["terminated"].is_null()
        });
        let is_only_created = is_stopped && has_no_run;
        let is_read_only = container["securityContext"]["readOnlyRootFilesystem"] == true;
        !is_only_created && !is_read_only
    };
    is_kept && list(&pod["spec"]["containers"]).iter().any(may_have_written)
}
