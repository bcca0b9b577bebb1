//! Access to the machine: cgroups, mounts, processes, files and directory watches, the OCI runtime, and the runtime's
//! cache of CNI results.

pub(crate) mod cgroup;
pub(crate) mod cni_results;
pub mod files;
pub(crate) mod inotify;
pub mod mount_table;
pub mod mounts;
pub mod oci_runtime;
pub mod overlay;
pub(crate) mod private_root;
pub mod processes;
pub(crate) mod rooted;
