//! The throughput of a published port, and the memory of both stacks.

use super::{Bench, EQUAL, IMAGE, Side, turns};
use crate::ingress::{addresses, load};
use crate::process::{block_on, median};
use crate::{Measurement, Target};
use rkube_testing::run::{eventually, run, sh};
use std::fs;
use std::iter::successors;

const PORT: u16 = 8080;
/// The addresses of this namespace and of Docker's, on the network between them.
const CLIENT_ADDRESS: &str = "10.98.0.1";
const DOCKER_ADDRESS: &str = "10.98.0.11";
const SERVER_CONFIG: &str = "global
 nbthread 1
 maxconn 200
frontend constant
 mode http
 timeout client 60s
 bind :80
 http-request return status 200 content-type text/plain string hello
";
/// The programs in the containers, and the registry of the base image.
const FOREIGN_PROGRAMS: [&str; 3] = ["sh", "sleep", "docker-registry"];

impl Bench {
    /// On both sides, a process forwards the connections to localhost, and the kernel those from another machine. Those from
    /// the node itself to its address pass rkube's agent, but only the kernel under Docker.
    pub(super) fn published_port(&mut self) {
        self.build_server();
        self.connect_engine();
        self.on_both(&format!("run -d --name web -p {PORT}:80 server haproxy -db -f /server.cfg"));
        let engine = self.engine.pid().to_string();
        let agent = self.up.agent().to_string();
        let node = block_on(addresses(&self.up)).0.to_string();
        let beside_docker: &[&str] = &["nsenter", "--net", "--target", &engine];
        let outside: &[&str] = &["env"];
        let inside: &[&str] = &["nsenter", "--net", "--target", &agent];
        for (name, clients, hosts) in [
            ("requests to localhost", [outside, beside_docker], ["127.0.0.1", "127.0.0.1"]),
            ("requests from another machine", [outside, outside], [&node, DOCKER_ADDRESS]),
            ("requests from the node itself", [inside, beside_docker], [&node, DOCKER_ADDRESS]),
        ] {
            let mut rates: [Vec<f64>; 2] = Default::default();
            for (_, side) in turns(3) {
                let wrapper = clients[side as usize];
                let url = format!("http://{}:{PORT}/", hosts[side as usize]);
                let probe = [&wrapper[1..], &["curl", "--fail", "--max-time", "2", &url]].concat();
                eventually(&url, 30, || (run(wrapper[0], &probe).code == 0).then_some(()));
                rates[side as usize].push(load(wrapper, &url, std::process::id()).per_second);
            }
            self.compare(name, rates.map(median), "per second", Target::Above(EQUAL));
        }
        self.on_both("rm -f web");
    }

    /// Connects Docker's namespace to this one as `rkube up` connects a node, through a bridge.
    fn connect_engine(&self) {
        let engine = self.engine.pid();
        sh(&format!(
            "set -e
            ip link add docker-lan up type bridge
            ip address add {CLIENT_ADDRESS}/24 dev docker-lan
            ip link add docker-cable up master docker-lan type veth peer name lan netns {engine}
            nsenter --net --target {engine} ip address add {DOCKER_ADDRESS}/24 dev lan
            nsenter --net --target {engine} ip link set lan up"
        ));
    }

    /// Builds the image `server` from this machine's haproxy.
    fn build_server(&self) {
        let context = self.path("server");
        fs::create_dir_all(context.join("root/bin")).expect("a directory");
        fs::write(context.join("root/server.cfg"), SERVER_CONFIG).expect("a file");
        let dockerfile = format!("FROM {IMAGE}\nCOPY root /\n");
        fs::write(context.join("Dockerfile"), dockerfile).expect("a file");
        sh(&format!(
            "cd {}/root && cp $(command -v haproxy) bin && cp --parents $(ldd bin/haproxy | grep -o '/[^ ]*') .",
            context.display()
        ));
        self.on_both("build -t server server");
    }

    /// Sums the proportional set sizes. Apart from this process, the namespace has only the two stacks.
    pub(super) fn memory(&mut self, name: &'static str) {
        let mut sums_mb = [0.0; 2];
        let entries = fs::read_dir("/proc").expect("/proc").flatten();
        for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()) {
            let Some(program) = field(pid, "status", "Name:") else { continue };
            if pid == std::process::id() || FOREIGN_PROGRAMS.contains(&program.as_str()) {
                continue;
            }
            let mut ancestors =
                successors(Some(pid), |pid| field(*pid, "status", "PPid:")?.parse().ok());
            let is_dockers = ancestors.any(|ancestor| ancestor == self.engine.pid());
            let side = if is_dockers { Side::Docker } else { Side::Rkube };
            if let Some(kilobytes) = field(pid, "smaps_rollup", "Pss:") {
                sums_mb[side as usize] += kilobytes.parse::<f64>().expect("a number") / 1000.0;
            }
        }
        self.compare(name, sums_mb, "MB", Target::Below(EQUAL));
    }

    fn compare(
        &mut self,
        name: &'static str,
        [ours, theirs]: [f64; 2],
        unit: &str,
        target: Target,
    ) {
        let note = format!("{ours:.0} {unit}; Docker: {theirs:.0} {unit}");
        self.figures.push(Measurement {
            name,
            value: 100.0 * ours / theirs,
            unit: "%",
            target,
            note,
        });
    }
}

/// The first word after a label in a file of a process. `None` if the process has exited.
fn field(pid: u32, file: &str, label: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_whitespace().next().map(String::from)
}
