//! The table of all annotations that rkube adds to API objects.
//!
//! Some of them hold what a kind of its own would have in its `status`. `undo`, the console's editor, differences and the
//! history use the table to distinguish those from settings. The constant of each key documents its value, and a test in
//! `tests/tidy/annotations.rs` fails if the code has a key that the table lacks.

use crate::claims;
use Content::{DurableStatus, Setting, Status, VolatileStatus};
use Writer::{Acme, Agent, ApiServer, Rkubectl, Scheduler, Storage, User};

/// A row of [`ANNOTATIONS`].
#[derive(Clone, Copy, Debug)]
pub struct Annotation {
    /// A final `*` stands for any suffix.
    pub key: &'static str,
    /// The objects that can have the annotation.
    pub objects: &'static str,
    pub writers: &'static [Writer],
    pub content: Content,
}

/// Who writes an annotation in normal operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Writer {
    User,
    /// A command of rkubectl, with the user's permissions.
    Rkubectl,
    Agent,
    ApiServer,
    Scheduler,
    /// The ACME controller.
    Acme,
    /// The built-in provisioner, and the controllers of backups, moves and standby copies.
    Storage,
}

/// Whether an annotation is a status, and which sort.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Content {
    /// It is edited and restored together with the spec.
    Setting,
    /// A component's state for this incarnation of the object. It is neither edited nor restored.
    Status,
    /// A status that is long and changes so often that differences omit it.
    VolatileStatus,
    /// A status that describes data or a machine, which outlive the object. An object that is created again needs it.
    DurableStatus,
}

const fn row(
    key: &'static str,
    objects: &'static str,
    writers: &'static [Writer],
    content: Content,
) -> Annotation {
    Annotation { key, objects, writers, content }
}

/// All annotations of rkube.
#[rustfmt::skip]
pub const ANNOTATIONS: &[Annotation] = &[
    // Volumes and their backups
    row("local.rkube.io/node",              "PersistentVolume, PersistentVolumeClaim", &[Storage],           DurableStatus),
    row("rkube.dev/standby.v1",             "PersistentVolume",                        &[Storage],           DurableStatus),
    row("rkube.dev/previous-node",          "PersistentVolume",                        &[Storage],           DurableStatus),
    row("rkube.dev/stale-copies",           "PersistentVolume",                        &[Storage],           DurableStatus),
    row("rkube.dev/owner.v1",               "PersistentVolume",                        &[Storage],           Status),
    row("rkube.dev/operation",              "PersistentVolume",                        &[Storage],           Status),
    row("rkube.dev/switching",              "PersistentVolume",                        &[Storage],           Status),
    row("rkube.dev/decision.v1",            "Lease",                                   &[Storage],           Status),
    row("rkube.dev/awaits-restore",         "PersistentVolumeClaim",                   &[Rkubectl, Storage], Status),
    row("rkube.dev/converted-to",           "PersistentVolumeClaim",                   &[Storage],           Status),
    row("rkube.dev/backup-status.v1",       "PersistentVolumeClaim",                   &[Storage],           Status),
    row("rkube.dev/activities.v1",          "PersistentVolumeClaim",                   &[Storage],           VolatileStatus),
    row("rkube.dev/standby-status.v1",      "PersistentVolumeClaim",                   &[Storage],           VolatileStatus),
    row("rkube.dev/backup",                 "PersistentVolumeClaim, Pod, workload",    &[User],              Setting),
    row("rkube.dev/backup-command",         "PersistentVolumeClaim",                   &[User],              Setting),
    row("rkube.dev/linked-paths",           "Pod",                                     &[User, Rkubectl],    Setting),
    // Nodes
    row("local.rkube.io/free-bytes",        "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/ca-hashes",              "Node, Service kubernetes",                &[Agent, ApiServer],  DurableStatus),
    row("rkube.dev/public-key",             "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/pod-network",            "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/machine-addresses",      "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/pod-mtu",                "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/wireguard",              "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/ingress-ports",          "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/closed-ingress-ports",   "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/ports-in-use",           "Node",                                    &[Agent],             DurableStatus),
    row("rkube.dev/unreachable-nodes",      "Node",                                    &[Agent],             Status),
    // Routes
    row("rkube.dev/request-headers",        "Ingress",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/response-headers",       "Ingress",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/redirects",              "Ingress",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/rewrites",               "Ingress",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/rate-limit",             "Ingress",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/compress",               "Ingress",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/forward-auth",           "Ingress",                                 &[User, Rkubectl],    Setting),
    // Certificates
    row("rkube.dev/acme",                   "Ingress, Gateway",                        &[User],              Setting),
    row("rkube.dev/retry",                  "Ingress, Gateway",                        &[User],              Setting),
    row("rkube.dev/certificates.v1",        "Ingress, Gateway",                        &[Acme],              Status),
    row("rkube.dev/issuer",                 "Secret",                                  &[Acme],              DurableStatus),
    // Diagnosis, history and users
    row("rkube.dev/scheduling-verdict.*",   "Pod",                                     &[Scheduler],         VolatileStatus),
    row("rkube.dev/denial.v1",              "Event",                                   &[ApiServer],         Status),
    row("rkube.dev/values-not-retained",    "Secret from the history",                 &[ApiServer],         Setting),
    row("rkube.dev/token-sha256",           "Secret",                                  &[Rkubectl],          Setting),
    row("rkube.dev/suspended",              "Secret",                                  &[Rkubectl],          Setting),
    row("rkube.dev/expires",                "Secret",                                  &[Rkubectl],          Setting),
    // Docker's behavior
    row("container.rkube.dev/*",            "Pod, workload",                           &[User, Rkubectl],    Setting),
    row("rkube.dev/attached-run",           "Pod",                                     &[Rkubectl],          Status),
    row("rkube.dev/temporary",              "Job, Pod",                                &[Rkubectl],          Setting),
    row("rkube.dev/container-options",      "Pod",                                     &[User, Rkubectl],    Setting),
    row("rkube.dev/host-gateway",           "Pod",                                     &[User, Rkubectl],    Setting),
    row("rkube.dev/networks",               "Pod",                                     &[User, Rkubectl],    Setting),
    row("rkube.dev/client-addresses",       "Service",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/network-aliases",        "Service",                                 &[User, Rkubectl],    Setting),
    row("rkube.dev/replica-names",          "Service",                                 &[User, Rkubectl],    Setting),
    // Compose. These describe the spec with which they were written, so they must be restored with it.
    row("compose.rkube.dev/applied-hash",   "any",                                     &[Rkubectl],          Setting),
    row("compose.rkube.dev/config-hash",    "Pod, workload",                           &[Rkubectl],          Setting),
    row("compose.rkube.dev/record",         "Pod, workload",                           &[Rkubectl],          Setting),
    row("compose.rkube.dev/definition",     "workload",                                &[Rkubectl],          Setting),
    row("compose.rkube.dev/http-probe",     "Pod",                                     &[Rkubectl],          Setting),
    row("compose.rkube.dev/name",           "Namespace, PersistentVolumeClaim",        &[Rkubectl],          Setting),
    row("compose.rkube.dev/requested",      "PersistentVolumeClaim",                   &[Rkubectl],          Setting),
    row("compose.rkube.dev/superseded",     "PersistentVolumeClaim",                   &[Rkubectl],          Setting),
    row("compose.rkube.dev/released-spec",  "Service",                                 &[Rkubectl],          Setting),
    row("compose.rkube.dev/target-ports",   "Service",                                 &[Rkubectl],          Setting),
    row("compose.rkube.dev/grace-seconds",  "Pod",                                     &[Rkubectl],          Setting),
    row("compose.rkube.dev/release.v1",     "ConfigMap",                               &[Rkubectl],          Setting),
    row("compose.rkube.dev/holder",         "Lease",                                   &[Rkubectl],          Setting),
    row("compose.rkube.dev/host-binding",   "NetworkPolicy",                           &[Rkubectl],          Setting),
    row("compose.rkube.dev/url",            "Ingress, Secret",                         &[Rkubectl],          Setting),
];

/// The annotations in which upstream's controllers keep their state, in the format of [`Annotation::key`].
const UPSTREAM_STATUS: [&str; 7] = [
    "deployment.kubernetes.io/*",
    "deprecated.daemonset.template.generation",
    claims::BIND_COMPLETED,
    claims::BOUND_BY_CONTROLLER,
    claims::OLD_PROVISIONER,
    claims::PROVISIONER,
    claims::SELECTED_NODE,
];

fn key_matches(pattern: &str, key: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix),
        None => key == pattern,
    }
}

/// The content of any annotation. One that neither rkube nor upstream's controllers write is a setting.
pub fn content(key: &str) -> Content {
    if let Some(annotation) = ANNOTATIONS.iter().find(|row| key_matches(row.key, key)) {
        return annotation.content;
    }
    if UPSTREAM_STATUS.iter().any(|pattern| key_matches(pattern, key)) { Status } else { Setting }
}

/// Whether an annotation is one of rkube's own settings.
pub fn is_own_setting(key: &str) -> bool {
    ANNOTATIONS.iter().any(|row| row.key == key && row.content == Setting)
}

/// Whether an annotation is any sort of status.
pub fn is_status(key: &str) -> bool {
    content(key) != Setting
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_exactly_unless_they_have_a_wildcard() {
        for (key, expected) in [
            ("rkube.dev/backup", Setting),
            ("rkube.dev/backup-status.v1", Status),
            ("rkube.dev/operation-notes", Setting),
            ("rkube.dev/scheduling-verdict.v2", VolatileStatus),
            ("deployment.kubernetes.io/revision", Status),
            ("example.com/team", Setting),
        ] {
            assert_eq!(content(key), expected, "{key}");
        }
    }
}
