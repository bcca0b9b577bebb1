//! `rkube server` with an embedded node, killed and cleaned up: what `rkube cleanup` stops and keeps, and how a node
//! handles containers left by an earlier one.

use crate::StandaloneTest;
use crate::run::eventually;
use crate::support::machine::Machine;

pub const TESTS: &[StandaloneTest] = &[
    ("host_is_reusable_after_cleanup", clean_and_use_again),
    ("cleanup_works_with_ipv6_and_other_cni_paths", other_machine),
];

fn clean_and_use_again() {
    let machine = Machine::start();
    machine.serve(&[]);
    let first = machine.container_after("");
    let output = machine.cleanup();
    assert!(
        output.contains("stopped `rkube server`") && output.contains("the data is kept"),
        "{output}"
    );
    machine.assert_nothing_left();
    let again = machine.cleanup();
    assert!(again.starts_with("nothing to clean up"), "{again}");

    machine.serve(&[]);
    let second = machine.container_after(&first);
    // Delete the node's data while its containers run; the next node must stop them.
    machine.kill_server();
    let agent = machine.data().join("agent").display().to_string();
    machine.run(&["rm", "-rf", &agent]);
    machine.serve(&[]);
    machine.container_after(&second);
    machine.shell("test /var/log/pods -ef data/agent/logs").ok();
    let containerds = machine.run(&["pgrep", "-r", "DRSt", "-xc", "containerd"]).stdout;
    assert_eq!(containerds.trim(), "1");
    machine.cleanup();
    machine.assert_nothing_left();
}

/// IPv6 behind a firewall, no CA bundle, CNI plugins at Fedora's path, and then an external containerd.
fn other_machine() {
    let mut machine = Machine::start();
    let dir = machine.dir.path().display().to_string();
    let prepare = "ip addr add fd00:9::1/64 dev eth9 nodad; ip6tables -P FORWARD DROP
        mount -t tmpfs own /mnt; mkdir /mnt/upper /mnt/work
        mount -t overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work own /etc; rm -rf /etc/cni /etc/ssl
        mount -t tmpfs own /usr/libexec; mkdir /usr/libexec/cni
        mount --bind /usr/lib/cni /usr/libexec/cni; mount -t tmpfs own /usr/lib/cni";
    machine.run(&["sh", "-ec", prepare]).ok();
    machine.rules = machine.rules_now();
    let shell = |script: &str| machine.shell(script).ok();
    machine.serve(&["--ip-family=dual"]);
    let first = machine.container_after("");
    let ips = machine.rkubectl(&["get", "pod", "p", "-o", "jsonpath={.status.hostIPs[*].ip}"]).ok();
    assert_eq!(ips, "10.9.0.1 fd00:9::1");
    assert_eq!(
        shell("cat /proc/sys/net/ipv6/conf/eth9/accept_ra"),
        "2\n",
        "router advertisements are still accepted"
    );
    eventually("pods may pass", 30, || {
        shell("ip6tables-save").contains("-s fd00:10:42::/56").then_some(())
    });
    let unchecked = "--server=https://127.0.0.1:6443 --insecure-skip-tls-verify get --raw /version";
    shell(&format!("env -i {} {unchecked}", env!("CARGO_BIN_EXE_rkubectl")));
    machine.cleanup();
    machine.assert_nothing_left();

    let own = format!("{dir}/data/agent/containerd");
    shell(&format!(
        "sed -i /conf_dir/d {own}/config.toml; setsid -f containerd --config {own}/config.toml >{dir}/stock.log 2>&1"
    ));
    machine.serve(&[
        "--ip-family=dual",
        &format!("--container-runtime-endpoint={own}/containerd.sock"),
    ]);
    machine.container_after(&first);
    machine.cleanup();
    assert_eq!(shell("ls /etc/cni/net.d"), "");
    machine.assert_nothing_left();
}
