//! `rkube server` with an embedded node, killed and cleaned up: what `rkube cleanup` stops and keeps, and how a node
//! handles containers left by an earlier one.

use crate::StandaloneTest;
use crate::run::eventually;
use crate::support::machine::Machine;

pub const TESTS: &[StandaloneTest] = &[
    ("host_is_reusable_after_cleanup", clean_and_use_again),
    ("cleanup_works_with_ipv6_and_other_cni_paths", other_machine),
    ("only_the_own_kind_of_data_is_deleted", foreign_data),
];

fn foreign_data() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    let assert_rejected = |script: &str, cause: &str| {
        let error = machine.shell(script).fails();
        assert!(error.contains(cause), "{script}: {error}");
    };
    let up = |flags: &str| format!("rkube up --simulate --secure-port 0 {flags} -- true");

    shell("mkdir -p disk/photos own/server own/logs; touch disk/photos/a own/server/a own/logs/a");
    shell(&up("--data-dir disk"));
    shell(&up("--data-dir disk --fresh"));
    assert!(shell("rkube cleanup --data-dir disk --delete-data").contains("and kept photos"));
    assert_rejected(&up("--data-dir own --fresh"), "already has `logs`");
    assert!(
        shell("rkube cleanup --data-dir own --delete-data --yes").contains("nothing was deleted")
    );
    assert_eq!(shell("find disk own -type f | sort"), "disk/photos/a\nown/logs/a\nown/server/a\n");

    // A server continues a trial in the same directory, as after `rkube install`.
    shell(&up(""));
    let serve = "setsid -f rkube server --no-agent --advertise-address=10.9.0.1 >>log 2>&1";
    let until =
        |script: &str| eventually(script, 60, || (machine.shell(script).code == 0).then_some(()));
    shell(serve);
    until("rkubectl create configmap precious");
    for stop in ["rkubectl get configmap precious", "rkube cleanup"] {
        shell(stop);
        for command in [up(""), up("--fresh"), "rkube cleanup --delete-data".into()] {
            assert_rejected(&command, "holds the data of `rkube server`");
        }
    }
    // `flock` stands for a server in a container, which `cleanup` cannot stop.
    assert_rejected(
        "flock data/server/lock rkube cleanup --delete-data --yes",
        "in use by a server",
    );
    shell(serve);
    until("rkubectl get configmap precious");
    shell("rkube cleanup --delete-data --yes; test ! -e data");
}

fn clean_and_use_again() {
    let machine = Machine::start();
    machine.serve(&[]);
    let first = machine.container_after("");
    let output = machine.cleanup_with(&[]);
    assert!(
        output.contains("stopped `rkube server`") && output.contains("the data is kept"),
        "{output}"
    );
    machine.assert_nothing_left();
    let again = machine.cleanup_with(&[]);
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
    machine.cleanup_with(&[]);
    assert_eq!(shell("ls /etc/cni/net.d"), "");
    machine.assert_nothing_left();
}
