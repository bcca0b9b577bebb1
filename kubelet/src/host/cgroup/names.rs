//! Names of pod and container cgroups. As in containerd, a name that ends in `.slice` is managed by systemd, and so is
//! everything below it.

const SLICE_SUFFIX: &str = ".slice";
/// Prefix and suffix around a container's ID.
const SCOPE: (&str, &str) = ("cri-containerd-", ".scope");
/// Begins the UID of a sandbox that the node starts for a build.
pub const BUILD_UID_PREFIX: &str = "builder-";

/// The systemd unit name of a cgroup, if the cgroup is a slice.
pub fn slice(cgroup: &str) -> Option<&str> {
    cgroup.trim_end_matches('/').rsplit('/').next().filter(|name| name.ends_with(SLICE_SUFFIX))
}

/// Converts a cgroup path to systemd slices; `None` for the root of the hierarchy.
pub fn as_slice(cgroup: &str) -> Option<String> {
    if slice(cgroup).is_some() {
        return Some(cgroup.to_owned());
    }
    let mut parts = cgroup.split('/').filter(|part| !part.is_empty());
    let top = format!("/{}{SLICE_SUFFIX}", parts.next()?.replace('-', "_"));
    Some(parts.fold(top, |parent, name| child(&parent, name)))
}

/// A slice's name contains the names of its ancestors, separated by dashes.
fn child(parent: &str, name: &str) -> String {
    let parent = parent.trim_end_matches('/');
    match stem(parent) {
        Some(above) => format!("{parent}/{above}-{}{SLICE_SUFFIX}", name.replace('-', "_")),
        None => format!("{parent}/{name}"),
    }
}

fn stem(cgroup: &str) -> Option<&str> {
    slice(cgroup)?.strip_suffix(SLICE_SUFFIX)
}

/// The cgroup that contains the sandboxes of builds.
pub fn of_builds(root: &str) -> String {
    child(root, "builds")
}

/// Whether the cgroup of a pod is below [`of_builds`].
pub fn is_build(uid: &str) -> bool {
    uid.starts_with(BUILD_UID_PREFIX)
}

/// The cgroup of a pod.
pub fn of_pod(root: &str, uid: &str) -> String {
    let parent = if is_build(uid) { of_builds(root) } else { root.to_owned() };
    child(&parent, &format!("pod{uid}"))
}

/// Extracts the pod UID from a cgroup name.
pub fn pod_uid(name: &str) -> Option<String> {
    match stem(name) {
        Some(stem) => Some(stem.rsplit_once("-pod")?.1.replace('_', "-")),
        None => name.strip_prefix("pod").map(str::to_owned),
    }
}

/// The cgroup that the runtime creates for a container, below its pod's.
pub fn of_container(pod: &str, id: &str) -> String {
    let (before, after) = slice(pod).map_or(("", ""), |_| SCOPE);
    format!("{pod}/{before}{id}{after}")
}

/// Extracts the container ID from a cgroup name.
pub fn container_id(name: &str) -> &str {
    name.strip_prefix(SCOPE.0).and_then(|rest| rest.strip_suffix(SCOPE.1)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_uid_and_container_id_are_parsed_from_cgroup_names() {
        for (root, pod, container) in [
            ("/rkube", "pod1-2", "c0"),
            ("/rkube.slice", "rkube-pod1_2.slice", "cri-containerd-c0.scope"),
        ] {
            let cgroup = of_container(&of_pod(root, "1-2"), "c0");
            assert_eq!(cgroup, format!("{root}/{pod}/{container}"));
            assert_eq!((pod_uid(pod).as_deref(), container_id(container)), (Some("1-2"), "c0"));
        }
        assert_eq!(pod_uid("rkube-other.slice"), None);
    }

    #[test]
    fn sandboxes_of_builds_have_a_common_parent() {
        for (root, parent, pod) in [
            ("/rkube", "builds", "podbuilder-1"),
            ("/rkube.slice", "rkube-builds.slice", "rkube-builds-podbuilder_1.slice"),
        ] {
            assert_eq!(of_pod(root, "builder-1"), format!("{root}/{parent}/{pod}"));
            assert_eq!((pod_uid(parent), pod_uid(pod).as_deref()), (None, Some("builder-1")));
        }
    }

    #[test]
    fn conversion_to_nested_slices_is_idempotent() {
        let nested = "/my_pods.slice/my_pods-node_1.slice";
        assert_eq!(as_slice("/my-pods/node-1/").as_deref(), Some(nested));
        assert_eq!(as_slice(nested).as_deref(), Some(nested));
        assert_eq!([as_slice("/"), as_slice("")], [None, None]);
    }
}
