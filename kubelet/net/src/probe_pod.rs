//! A network namespace that is connected like a pod, but has no process and needs no image. The node forwards its packets
//! like those of any pod, and the kernel responds to probes of its address. It ends with the agent.

use crate::command::{NetError, add_address, ip_batch, run};
use crate::links::{gateway, probe_address};
use crate::netns;
use ipnet::IpNet;
use nix::sched::{CloneFlags, unshare};
use rkube_api::family::Dual;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The host's end of the veth pair. It has the prefix of the pods' interfaces, so that the same rules apply.
pub const INTERFACE: &str = "vethprobe";

pub struct ProbePod {
    _namespace: File,
    path: PathBuf,
}

impl ProbePod {
    /// Replaces any earlier one.
    pub async fn create(pod_cidrs: Dual<IpNet>, mtu: u32) -> Result<Self, NetError> {
        // The interface usually does not exist.
        let _ = run("ip", &["link", "delete", INTERFACE], "").await;
        let failed =
            |source| NetError::File { path: "the network namespace for probes".into(), source };
        let namespace = netns::on_new_thread(new_namespace).await.map_err(failed)?;
        let path =
            PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()));
        ip_batch(&outer_script(pod_cidrs, mtu, &path)).await?;
        let script = inner_script(pod_cidrs);
        netns::open_in(Some(&path), move || run_ip(&script)).await.map_err(failed)?;
        Ok(ProbePod { _namespace: namespace, path })
    }

    /// The path of its network namespace.
    pub fn namespace(&self) -> &Path {
        &self.path
    }
}

fn new_namespace() -> io::Result<File> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    File::open("/proc/thread-self/ns/net")
}

fn outer_script(pod_cidrs: Dual<IpNet>, mtu: u32, namespace: &Path) -> String {
    let namespace = namespace.display();
    let mut script = format!(
        "link add {INTERFACE} mtu {mtu} type veth peer name eth0 mtu {mtu} netns {namespace}\n"
    );
    for range in pod_cidrs.iter() {
        script += &crate::pod_links::connect_script(INTERFACE, probe_address(range), range);
    }
    script
}

fn inner_script(pod_cidrs: Dual<IpNet>) -> String {
    let mut script = String::from("link set eth0 up\n");
    for range in pod_cidrs.iter() {
        let gateway = gateway(range);
        script += &add_address(probe_address(range), "eth0");
        script += &format!("route add {gateway} dev eth0\nroute add default via {gateway}\n");
    }
    script
}

/// Runs `ip` in the calling thread's network namespace.
fn run_ip(script: &str) -> io::Result<()> {
    let mut command = Command::new("ip");
    command
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let written = child.stdin.take().map(|mut stdin| stdin.write_all(script.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "ip failed: {}",
            rkube_process::child::failure(&output)
        )));
    }
    written.unwrap_or(Ok(()))
}
