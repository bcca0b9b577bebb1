//! Changes that administrators and distributions make to a host, applied to a three-node cluster that is serving
//! requests. After each change, either the cluster recovers automatically, or `rkubectl why` and a notification report
//! the cause.

use crate::MachinesTests;
use crate::docker::compose_project::{RKUBECTL, assert_has};
use crate::run::{eventually, run};
use crate::support::HOOK;
use Outcome::{Heals, Reported};
use rkube_testing::machines::Machines;
use rkube_testing::traffic::{Traffic, get};
use std::path::Path;
use std::time::{Duration, Instant};

pub const REPAIRS: MachinesTests = MachinesTests {
    start,
    tests: &[("the_site_heals_after_changes_of_a_host", |machines| apply_all(machines, REPAIRED))],
};

pub const REPORTS: MachinesTests = MachinesTests {
    start,
    tests: &[("the_cause_is_named_after_changes_of_a_host (make soak NAME=waits)", |machines| {
        apply_all(machines, REPORTED)
    })],
};

pub const UPGRADE: MachinesTests = MachinesTests {
    start,
    tests: &[("containerd_is_upgraded (make test-containerd-upgrade)", |machines| {
        apply_all(machines, &[NEW_CONTAINERD])
    })],
};

pub const OPERATIONS: MachinesTests = MachinesTests {
    start,
    tests: &[
        ("ordinary_events_cause_no_false_alarm (make soak NAME=ordinary)", ordinary_events),
        ("a_restart_refuses_no_connection", restart),
        ("clients_leave_an_isolated_member", isolated_member),
        ("a_wrong_clock_is_reported", wrong_clock),
        ("a_member_that_starts_with_a_wrong_date_recovers", wrong_date),
        ("a_clone_never_acts_as_the_original", clone),
    ],
};

/// The machine that is changed.
const VICTIM: char = 'c';
const HEALING_SECONDS: u64 = 30;
/// Longer than a node takes to report that its tests fail.
const REPORT_DELAY: Duration = Duration::from_secs(45);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for the load balancer to choose each of three pods.
const REQUESTS_PER_MACHINE: usize = 15;

const PROFILE: &str = r#"
containerd_pid() { pgrep -of "^containerd --config $RKUBE_DATA_DIR/"; }
pod_on() { rkubectl get pods -l app=web --field-selector spec.nodeName=$1 -o jsonpath='{.items[0].metadata.name}'; }
new_pod() { rkubectl delete pod $(pod_on c) --grace-period=1; rkubectl rollout status deploy/web --timeout=25s; }
filter() { nft "table inet admin { chain $1 { type filter hook $1 priority raw; $2; }; }"; }
replace() { cp "$1" "$2.new"; chmod +x "$2.new"; mv "$2.new" "$2"; }
"#;

struct Change {
    what: &'static str,
    script: &'static str,
    outcome: Outcome,
}

enum Outcome {
    /// Requests succeed again, and so does this script.
    Heals(&'static str),
    /// A finding has the text `cause` until `undo` has run.
    Reported { cause: &'static str, undo: &'static str },
}

const fn heals(what: &'static str, script: &'static str, proof: &'static str) -> Change {
    Change { what, script, outcome: Heals(proof) }
}

const fn reported(
    what: &'static str,
    script: &'static str,
    cause: &'static str,
    undo: &'static str,
) -> Change {
    Change { what, script, outcome: Reported { cause, undo } }
}

/// containerd has been restarted, and the container has not.
const HAS_NEW_CONTAINERD: &str = "pid=$(containerd_pid); [ $pid != $(cat containerd.pid) ]
    rkubectl exec $(pod_on c) -- true; [ $(pgrep -ox httpd) = $(cat httpd.pid) ]";
const UNFILTER: &str = "nft delete table inet admin";

const REPAIRED: &[Change] = &[
    heals("a hardening file disables forwarding", "sysctl net.ipv4.ip_forward=0", ""),
    heals("forwarding is disabled on one interface", "sysctl net.ipv4.conf.eth0.forwarding=0", ""),
    heals(
        "forwarding is disabled for new interfaces",
        "sysctl net.ipv4.conf.default.forwarding=0; new_pod",
        "grep 1 /proc/sys/net/ipv4/conf/default/forwarding",
    ),
    heals("reverse path filtering becomes strict", "sysctl net.ipv4.conf.all.rp_filter=1", ""),
    heals("the ruleset is flushed", "nft flush ruleset", ""),
    heals("the table of Services is emptied", "nft flush table ip rkube-services", ""),
    heals("one chain is emptied", "nft flush chain ip rkube postrouting", ""),
    heals(
        "a saved ruleset is loaded",
        "{ echo flush ruleset; nft list ruleset; } >saved.nft; new_pod; nft -f saved.nft",
        "",
    ),
    heals("Docker sets its policy for forwarding", "iptables -P FORWARD DROP", ""),
    heals("a firewall script flushes iptables", "iptables -F", ""),
    heals("a network manager removes foreign routes", "ip route flush root 10.42.0.0/16", ""),
    heals("the loopback interface is configured again", "ip address flush dev lo scope global", ""),
    heals(
        "a network manager takes the pods' interfaces down",
        "new_pod; for link in $(ip -brief link | grep -o '^veth[0-9a-z]*'); do ip link set $link down; done",
        "",
    ),
    heals("the interface is restarted", "ip link set eth0 down; ip link set eth0 up", ""),
    heals(
        "a package replaces containerd",
        "replace /usr/bin/containerd /usr/bin/containerd",
        HAS_NEW_CONTAINERD,
    ),
    heals("containerd is terminated", "kill $(containerd_pid)", HAS_NEW_CONTAINERD),
    heals("containerd is killed", "kill -KILL $(containerd_pid)", HAS_NEW_CONTAINERD),
    heals(
        "containerd's socket is deleted",
        "rm c/agent/containerd/containerd.sock",
        HAS_NEW_CONTAINERD,
    ),
    // A change of its Node makes the agent check the runtime at once. If it became unready, it would not get the new pod.
    heals(
        "the CNI configuration is deleted",
        "rm c/agent/containerd/cni/*; rkubectl annotate node c changed=cni; new_pod",
        "",
    ),
    heals("the logs are unmounted", "umount /var/log/pods", "ls /var/log/pods | grep web"),
];

/// `RKUBE_NEW_CONTAINERD` is the directory of a later release's programs.
const NEW_CONTAINERD: Change = heals(
    "a package brings a later containerd",
    r#"[ "$(containerd --version)" != "$($RKUBE_NEW_CONTAINERD/containerd --version)" ]
    for program in containerd containerd-shim-runc-v2 ctr; do replace $RKUBE_NEW_CONTAINERD/$program /usr/bin/$program; done
    version=$(containerd --version | cut -d' ' -f3)
    rkubectl wait --for=jsonpath={.status.nodeInfo.containerRuntimeVersion}=containerd://$version node/c --timeout=40s
    rkubectl exec $(pod_on c) -- true; [ $(pgrep -ox httpd) = $(cat httpd.pid) ]
    pkill -KILL -x httpd
    rkubectl wait --for=jsonpath={.status.containerStatuses[0].restartCount}=1 pod/$(pod_on c) --timeout=30s
    rkubectl wait --for=condition=Ready pod/$(pod_on c) --timeout=30s
    new_pod"#,
    "",
);

const REPORTED: &[Change] = &[
    reported(
        "a firewall drops forwarded packets",
        "filter forward 'policy drop'",
        "chain `inet admin forward`",
        UNFILTER,
    ),
    reported(
        "a firewall admits no new connection to pods",
        "filter forward 'iifname eth0 ct state new drop'",
        "in the firewall of c",
        UNFILTER,
    ),
    reported(
        "a firewall closes the proxy's port",
        "filter input 'tcp dport 80 drop'",
        "not respond on port 80",
        UNFILTER,
    ),
    reported(
        "a firewall drops DNS",
        "filter input 'udp dport 53 drop'",
        "cluster DNS does not respond",
        UNFILTER,
    ),
    reported(
        "the network drops large packets",
        "filter prerouting 'iifname eth0 ip saddr 10.42.0.0/16 meta length > 1400 drop'",
        "--pod-mtu 1400",
        UNFILTER,
    ),
    reported(
        "the MTU is lowered",
        "ip link set eth0 mtu 1400",
        "exceeds the MTU 1400",
        "ip link set eth0 mtu 1500",
    ),
    reported(
        "a hardening file disables ICMP echo",
        "sysctl net.ipv4.icmp_echo_ignore_all=1",
        "icmp_echo_ignore_all",
        "sysctl net.ipv4.icmp_echo_ignore_all=0",
    ),
    reported(
        "a VPN claims the private addresses",
        "ip link add vpn up type bridge; ip route add 10.42.0.0/16 dev vpn table 52; ip rule add lookup 52",
        "packets for pods to table 52",
        "ip rule delete lookup 52",
    ),
    reported(
        "runc is removed",
        "for file in /usr/bin/runc /usr/sbin/runc; do [ ! -e $file ] || mv $file $file.away; done",
        "install the package runc",
        "for file in /usr/*bin/runc.away; do mv $file ${file%.away}; done",
    ),
    reported(
        "the CNI plugins are removed",
        "mv /usr/lib/cni/ptp /usr/lib/cni/away",
        "/usr/lib/cni/ptp is missing",
        "mv /usr/lib/cni/away /usr/lib/cni/ptp",
    ),
    reported(
        "a package installs a containerd that cannot run",
        "cp /usr/bin/containerd working; replace /usr/bin/false /usr/bin/containerd",
        "the installed containerd fails",
        "replace working /usr/bin/containerd",
    ),
    reported(
        "the data directory becomes read-only",
        "mount --rbind c/agent c/agent; mount -o remount,bind,ro c/agent",
        "is read-only",
        "mount -o remount,bind,rw c/agent",
    ),
    // The limit is the kernel's, which the machines share.
    reported(
        "the conntrack table is full",
        "echo 1 >limit; mount --bind limit /proc/sys/net/netfilter/nf_conntrack_max",
        "the conntrack table is full",
        "umount /proc/sys/net/netfilter/nf_conntrack_max",
    ),
    reported(
        "the network begins to drop packets with pod IPs, and VXLAN too",
        "filter prerouting 'iifname eth0 ip daddr 10.42.0.0/16 drop; iifname eth0 udp dport 8472 drop'
        timeout 120 sh -c 'until grep -q \"returning to direct routes\" c.log; do sleep 1; done'",
        "drops packets with pod IPs",
        "nft delete table inet admin; rkubectl get node c -o yaml >node.yaml; ! grep auto/vxlan node.yaml",
    ),
    // The node stays with VXLAN, which the remaining changes need.
    heals(
        "the network begins to drop packets with pod IPs",
        "filter prerouting 'iifname eth0 ip daddr 10.42.0.0/16 drop'
        timeout 90 sh -c 'until rkubectl get node c -o yaml | grep auto/vxlan; do sleep 1; done'",
        "rkubectl get node c -o yaml | grep auto/vxlan",
    ),
    heals("the tunnel is deleted", "ip link delete rkube.vxlan", ""),
    heals("the tunnel is taken down", "ip link set rkube.vxlan down", ""),
];

fn start() -> Machines {
    let programs = Path::new(RKUBECTL).parent().unwrap().into();
    let machines = Machines::with_profile(programs, 3, "", PROFILE.into());
    machines.deploy();
    add_target(&machines, "ops", 8090, "requests", "--delay 1s");
    machines
}

/// Adds a target for notifications on machine a, which appends its requests to `file`.
fn add_target(machines: &Machines, name: &str, port: u16, file: &str, flags: &str) {
    let address = Machines::address('a');
    let serve = format!("setsid -f python3 {HOOK} {address} {port} {file} >>hook.log 2>&1");
    machines.shell('a', &serve).ok();
    let add = format!("rkubectl notify add {name} http://{address}:{port}/ --format ntfy {flags}");
    machines.until('a', &add);
}

fn apply_all(machines: &Machines, changes: &[Change]) {
    // The machines share the host's programs.
    let own_programs = "mkdir /run/upper /run/work
        mount -t overlay -o lowerdir=/usr,upperdir=/run/upper,workdir=/run/work overlay /usr";
    machines.shell(VICTIM, own_programs).ok();
    await_working_site(machines, "");
    for Change { what, script, outcome } in changes {
        let began = Instant::now();
        let _traffic = Traffic::start(&format!("{}:8000", Machines::address('a')), REQUEST_TIMEOUT);
        let remember = "containerd_pid >containerd.pid; pgrep -ox httpd >httpd.pid; : >requests";
        eprint!("  {what}");
        machines.shell(VICTIM, &format!("{remember}\n{script}")).ok();
        match outcome {
            Heals(proof) => await_working_site(machines, proof),
            Reported { cause, undo } => {
                machines.until('a', &format!("rkubectl why -A | grep -F -e '{cause}'"));
                machines.until('a', &format!("grep -F -e '{cause}' requests"));
                machines.shell(VICTIM, undo).ok();
                await_working_site(machines, "");
            }
        }
        machines.until('a', "rkubectl why -A | grep 'No problem found'");
        eprintln!(" ({} s)", began.elapsed().as_secs());
    }
}

/// Waits until every machine serves every pod, the victim's pod resolves names, and `proof` succeeds on the victim.
fn await_working_site(machines: &Machines, proof: &str) {
    let serves = |name: char, port: u16| {
        let address = format!("{}:{port}", Machines::address(name)).parse().unwrap();
        (0..REQUESTS_PER_MACHINE).all(|_| get(address, REQUEST_TIMEOUT).is_ok())
    };
    let from_pod = "rkubectl exec $(pod_on c) -- timeout 2 wget -qO- http://web:8000/";
    let pod_ips = "rkubectl get pods -l app=web -o jsonpath='{..podIP}'";
    // A Service hides a pod that its node avoids.
    let to_all_pods = format!(
        "for ip in $({pod_ips}); do rkubectl exec $(pod_on a) -- timeout 2 wget -qO- $ip:8080; done"
    );
    eventually("the site works", HEALING_SECONDS, || {
        let is_served =
            Machines::ALL.into_iter().all(|name| serves(name, 8000) && serves(name, 80));
        let script = format!("{from_pod}\n{to_all_pods}\n{proof}");
        (is_served && machines.shell(VICTIM, &script).code == 0).then_some(())
    });
}

fn stop_rkube(machines: &Machines, name: char) {
    machines.shell(name, "pkill -x rkube").ok();
    machines.until(name, "! pgrep -r DRS -x rkube");
}

fn restart_rkube(machines: &Machines, name: char) {
    stop_rkube(machines, name);
    machines.start_rkube(name);
    await_agent(machines, name);
}

fn await_agent(machines: &Machines, name: char) {
    machines.until(name, &format!("rkubectl get --raw /api/v1/nodes/{name}/proxy/livez"));
    machines.await_health();
}

fn ordinary_events(machines: &mut Machines) {
    let rounds = std::env::var("RKUBE_ORDINARY_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    let policy = r#"echo '{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "all"},
        "spec": {"podSelector": {}, "ingress": [{}], "egress": [{}]}}' | rkubectl apply -f -"#;
    machines.shell('a', policy).ok();
    add_target(machines, "patient", 8091, "patient-requests", "");
    machines.shell('a', ": >patient-requests").ok();
    for [drained, rebooted] in [['b', 'c'], ['c', 'b']].into_iter().cycle().take(rounds) {
        ordinary_round(machines, drained, rebooted);
    }
    await_working_site(machines, "");
    machines.until('a', "rkubectl why -A | grep 'No problem found'");
    // With its short delay, the target was rightly notified of the events themselves.
    machines.until('a', "rkubectl notify list | grep -E '^ops .* 0 +Ok'");
    machines.shell('a', ": >requests").ok();
    std::thread::sleep(REPORT_DELAY);
    let alarms =
        "cat requests patient-requests; grep -h -e condition= -e 'requirement of' ?.log || true";
    assert_eq!(machines.shell('a', alarms).ok(), "");
}

fn ordinary_round(machines: &mut Machines, drained: char, rebooted: char) {
    let deploy =
        "rkubectl rollout restart deploy/web; rkubectl rollout status deploy/web --timeout=80s";
    machines.shell('a', deploy).ok();
    let drain = format!("rkubectl drain {drained} --timeout=80s; rkubectl uncordon {drained}");
    machines.shell('a', &drain).ok();
    machines.power_off(rebooted);
    machines.power_on(rebooted);
    machines.await_health();
    let load = "for core in 1 2; do setsid -f timeout 20 sh -c 'while :; do :; done' >/dev/null 2>&1; done";
    machines.shell(drained, load).ok();
    for name in Machines::ALL {
        restart_rkube(machines, name);
    }
    machines.deploy();
}

const PROXY_PID: &str = "pgrep -r DRS -x rkube-proxy";
const INSTALL_PAGE: &str =
    "for name in a b c; do rkubectl exec -i $(pod_on $name) -- sh -e <page.sh; done";

fn restart(machines: &mut Machines) {
    let address = Machines::address(VICTIM);
    let traffic = Traffic::start(&format!("{address}:80"), Duration::from_secs(30));
    let page = r#"mkdir -p /www/cgi-bin; printf '#!/bin/sh\nsleep 2; echo; echo finished' >/www/cgi-bin/slow
        chmod +x /www/cgi-bin/slow"#;
    std::fs::write(machines.dir().join("page.sh"), page).unwrap();
    machines.shell('a', INSTALL_PAGE).ok();
    let slow = format!(
        r"exec 3<>/dev/tcp/{address}/80; printf 'GET /cgi-bin/slow HTTP/1.0\r\n\r\n' >&3; touch {}/sent; cat <&3",
        machines.dir().display()
    );
    let slow = std::thread::spawn(move || run("bash", &["-ec", &slow]).stdout);
    machines.until(VICTIM, "test -e sent");
    let proxy = machines.shell(VICTIM, PROXY_PID).ok();
    stop_rkube(machines, VICTIM);
    get(format!("{address}:80").parse().unwrap(), REQUEST_TIMEOUT).expect("no agent is needed");
    machines.start_rkube(VICTIM);
    await_agent(machines, VICTIM);
    await_working_site(machines, "");
    assert_eq!(machines.shell(VICTIM, PROXY_PID).ok(), proxy, "the next agent adopts the proxy");
    assert_has(&slow.join().unwrap(), &["200 OK", "finished"]);

    // Other settings replace the proxy, as another build does.
    stop_rkube(machines, VICTIM);
    let server = format!("server --advertise-address={address} --node-ip={address}");
    let start =
        format!("setsid -f rkube --log=info {server} --node-name={VICTIM} >>{VICTIM}.log 2>&1");
    machines.shell(VICTIM, &start).ok();
    machines.until(VICTIM, &format!("pid=$({PROXY_PID}); test $pid != {}", proxy.trim()));
    await_agent(machines, VICTIM);
    traffic.assert_no_failure();

    proxy_is_confined_and_supervised(machines);
    failed_request_is_logged(machines);
}

fn proxy_is_confined_and_supervised(machines: &Machines) {
    let inspect = format!(
        "cd /proc/$({PROXY_PID}); cat status; echo variables: $(grep -zvc ^SSL_CERT_ environ)"
    );
    let confinement = [
        "Uid:\t65533\t65533\t65533",
        "CapPrm:\t0000000000000000",
        "NoNewPrivs:\t1",
        "variables: 0",
    ];
    assert_has(&machines.shell(VICTIM, &inspect).ok(), &confinement);
    machines.shell(VICTIM, "pkill -KILL -x rkube-proxy").ok();
    let address = format!("{}:80", Machines::address(VICTIM)).parse().unwrap();
    get(address, Duration::from_secs(30)).expect("the connection waits for the next proxy");
}

fn failed_request_is_logged(machines: &Machines) {
    let page =
        r"printf '#!/bin/sh\necho Status: 500; echo' >/www/cgi-bin/bug; chmod +x /www/cgi-bin/bug";
    std::fs::write(machines.dir().join("page.sh"), page).unwrap();
    machines.shell('a', INSTALL_PAGE).ok();
    let url = format!("http://{}/cgi-bin/bug?token=secret", Machines::address(VICTIM));
    machines.shell('a', &format!("curl --silent --noproxy '*' '{url}'")).ok();
    let log = machines.shell('a', "rkubectl logs $(rkubectl get ingress -o name)").ok();
    assert_has(&log, &[" 500 ", &format!("/cgi-bin/bug node={VICTIM} pod=web-")]);
}

fn isolated_member(machines: &mut Machines) {
    machines.until('a', "grep 10.8.0.99:6443 $KUBECONFIG");
    machines.shell('a', "filter input 'tcp dport 2380 drop; tcp sport 2380 drop'").ok();
    machines.until('a', "rkubectl --server https://10.8.0.97:6443 get nodes 2>&1 | grep 'unreachable from member a'");
    machines.until('b', "rkubectl get nodes");
    machines.shell('a', "rkubectl get nodes; rkubectl create configmap isolated; rkubectl exec $(pod_on b) -- true").ok();
    let report = machines.shell('a', "rkubectl why -A").stdout;
    assert!(report.contains("member.rkube.dev/a") && report.contains("1 error "), "{report}");
    machines.shell('a', UNFILTER).ok();
    machines.await_health();
}

/// Sets the offset of the clock for [`start_with_own_clock`], such as `+60` or `-3d`.
fn set_clock(machines: &Machines, offset: &str) {
    machines.shell_on_host(&format!("echo '{offset}' >next; mv next clock")).ok();
}

fn start_with_own_clock(machines: &Machines, name: char, arguments: &str) {
    // libfaketime keeps a semaphore in /dev/shm.
    let start = format!(
        "mount -t tmpfs own /dev/shm
        setsid -f env FAKETIME_TIMESTAMP_FILE=$PWD/clock FAKETIME_NO_CACHE=1 DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 \
        LD_PRELOAD=$(ls /usr/lib/*/faketime/libfaketimeMT.so.1) rkube {arguments} --node-name={name} >>{name}.log 2>&1"
    );
    machines.shell(name, &start).ok();
}

/// A machine without a working hardware clock starts its services before NTP has set the date.
fn wrong_date(machines: &mut Machines) {
    stop_rkube(machines, 'c');
    set_clock(machines, "-3000d");
    machines.shell('c', ": >c.log").ok();
    start_with_own_clock(machines, 'c', "server --advertise-address=10.8.0.99 --node-ip=10.8.0.99");
    machines.until('c', "grep 'rejected client certificate' c.log");
    machines.until('a', "rkubectl why -A | grep 'check the clock'");
    // A renewal that is still pending would succeed later, and replace the node's connections.
    machines.until('c', "grep 'failed to renew.*no quorum' c.log");
    set_clock(machines, "+0");
    machines.deploy();
    machines.until('a', "rkubectl why -A | grep 'No problem found'");
}

/// A member's node compares its clock with its own API server, so only an agent shows this requirement.
fn wrong_clock(machines: &mut Machines) {
    machines.boot('e');
    set_clock(machines, "+60");
    start_with_own_clock(
        machines,
        'e',
        "agent --server=https://10.8.0.97:6443 --token=$(cat token)",
    );
    machines.until('a', "rkubectl why -A | grep -E 'node/e: .*clock is [0-9]+ s ahead'");
    set_clock(machines, "+0");
    machines.until('a', "rkubectl why -A | grep 'No problem found'");
    machines.power_off('e');
    machines.shell('a', "rkubectl delete node e").ok();
}

/// Gives a machine a hardware UUID, whether or not the host has one.
fn set_hardware_uuid(machines: &Machines, name: char, uuid: &str) {
    let script = format!(
        "mount -t tmpfs own /sys/class; mkdir -p /sys/class/dmi/id; echo {uuid} >/sys/class/dmi/id/product_uuid"
    );
    machines.shell(name, &script).ok();
}

fn clone(machines: &mut Machines) {
    set_hardware_uuid(machines, 'c', "original");
    restart_rkube(machines, 'c');
    machines
        .shell_on_host("mkdir -p d/agent; cp -a c/agent/pki d/agent; cp -a c/server d || true")
        .ok();
    machines.boot('d');
    let start = "timeout 20 rkube server --node-name=c";
    let verdict = "a clone of node c, which runs at 10.8.0.99";
    assert_has(&machines.shell('d', start).fails(), &[verdict, "--delete-data"]);
    assert_has(&machines.shell('d', "rkube doctor server").stdout, &[verdict]);

    machines.power_off('c');
    assert_has(&machines.shell('d', start).fails(), &[verdict]);
    let waiting = machines
        .shell('d', "rm d/agent/clone; timeout 3 rkube server --node-name=c --node-ip=10.8.0.99");
    assert_has(&waiting.fails(), &["waiting for the address 10.8.0.99"]);

    // Only the hardware identifies a clone whose original is off.
    machines.shell('d', "cp c/agent/pki/hardware.json d/agent/pki").ok();
    set_hardware_uuid(machines, 'd', "copy");
    assert_has(&machines.shell('d', start).fails(), &["ran on other hardware at 10.8.0.99"]);

    // The administrator lets the clone replace the original, which then returns.
    let replace = "rm -r d/agent/clone d/server
        setsid -f rkube agent --server=https://10.8.0.97:6443 --node-name=c >>d.log 2>&1";
    machines.shell('d', replace).ok();
    machines.until('a', "rkubectl get node c -o wide | grep 10.8.0.100");
    machines.power_on('c');
    machines.until('a', "rkubectl why -A | grep '10.8.0.99 and 10.8.0.100 both act as this node'");
    machines.power_off('d');
    restart_rkube(machines, 'c');
}
