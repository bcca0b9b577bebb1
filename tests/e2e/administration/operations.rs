//! Operator tasks: certificate renewal, key rotation, node revocation, installation and upgrades. `make test-vms`
//! covers what needs systemd.

use crate::StandaloneTest;
use crate::cluster::demo_images;
use crate::run::{eventually, poll_until};
use crate::support::machine::Machine;
use serde_json::json;
use std::time::{Duration, Instant};

pub const TESTS: &[StandaloneTest] = &[
    ("certificates_renew_over_years_without_restarts", years),
    ("keys_are_rotated_and_nothing_is_restarted", rotated),
    ("rotate_all_revokes_stolen_keys_immediately", all_rotated),
    ("node_changes_address_and_is_revoked", moved_and_revoked),
    ("installed_without_systemd_and_without_a_registry", installed),
    ("up_is_ready_when_ended_containers_are_reported", up_again),
    ("up_stops_containers_with_their_grace_periods", up_stops_gracefully),
    ("up_redirects_to_its_own_https_port", redirect_under_up),
    ("upgraded_one_at_a_time (make test-upgrade)", upgraded),
    ("compose_project_is_taken_over (make test-upgrade)", compose_project),
    ("compose_projects_keep_what_they_share (make test-upgrade)", shared_by_projects),
];

const SERVER: &str = "rkube server --no-agent --advertise-address=10.9.0.1";
const AGENT: &str = "rkube agent --server=https://10.9.0.1:6443";

#[track_caller]
fn until(machine: &Machine, script: &str) {
    eventually(script, 60, || (machine.shell(script).code == 0).then_some(()));
}

#[track_caller]
fn start_detached(machine: &Machine, command: &str) {
    machine.shell(&format!("setsid -f {command} >>log 2>&1")).ok();
}

/// Returns the command of the agent, whose node is named `n`.
fn start_server_and_agent(machine: &Machine) -> String {
    start_detached(machine, SERVER);
    until(machine, "rkube token create --role any >token");
    let agent = format!("{AGENT} --node-name=n --token=$(cat token)");
    start_detached(machine, &agent);
    agent
}

fn years() {
    let machine = Machine::start();
    // The file `clock` holds the time offset. Only the binary itself preloads libfaketime, which shares a semaphore
    // with its children and removes it on exit, as `setsid` would do immediately.
    let faked = |command: &str| {
        format!(
            "env FAKETIME_TIMESTAMP_FILE=$PWD/clock FAKETIME_NO_CACHE=1 DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 \
             LD_PRELOAD=$(ls /usr/lib/*/faketime/libfaketimeMT.so.1) {command}"
        )
    };
    machine.shell("mount -t tmpfs own /dev/shm").ok();
    let start = |command: &str| start_detached(&machine, &faked(command));
    let set_clock = |ahead: &str| machine.shell(&format!("echo {ahead} >next; mv next clock")).ok();
    set_clock("+0");
    // A clock jump makes the node look unreachable briefly, and a second jump in that window would evict its pods.
    start(&format!("{SERVER} --node-name=first --default-unreachable-toleration-seconds=99999999"));
    until(&machine, "rkube token create --role any >token");
    start(&format!("{AGENT} --node-name=n --token=$(cat token)"));
    let second = format!(
        "{SERVER} --node-name=second --data-dir=second --secure-port=7443 --peer-port=2381"
    );
    start(&format!("{second} --join=https://10.9.0.1:6443 --token=$(cat token)"));
    machine.apply_pod();
    let container = machine.container_after("");
    until(&machine, "rkubectl get node n -o yaml | grep rkube.dev/public-key");
    machine.shell("cp $KUBECONFIG copy; cp data/agent/pki/node.crt first.crt").ok();

    set_clock("+250d");
    until(&machine, "! cmp first.crt data/agent/pki/node.crt");
    // All certificates expire at once, as on machines that were suspended.
    set_clock("+730d");
    until(&machine, &faked("rkubectl get --raw /api/v1/nodes/n/proxy/healthz"));
    let rejected = machine.shell(&faked("rkubectl --kubeconfig copy get nodes")).fails();
    assert!(rejected.contains("logged in"), "{rejected}");
    // Members query each other over new connections.
    until(&machine, &faked("rkube member list | grep -c ' Ok$' | grep -x 2"));
    let pods = machine.shell(&faked("rkubectl get pod p -o yaml")).ok();
    assert!(pods.contains(&container), "{pods}");
    machine.shell(&faked("rkubectl run later --image=rkube.local/pause:1")).ok();
    until(&machine, &faked("rkubectl get pod later | grep Running"));
    machine.cleanup();
}

fn rotated() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    let agent = start_server_and_agent(&machine);
    machine.apply_pod();
    let container = machine.container_after("");
    shell(
        "echo '{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token, metadata: {name: lasting, \
         annotations: {kubernetes.io/service-account.name: default}}}' >secret.yaml; rkubectl apply -f secret.yaml
         rkubectl create token default >first.jwt; cp -r data/server/pki first",
    );
    let lasting = |entry: &str| {
        format!("rkubectl get secret lasting -o 'jsonpath={{.data.{entry}}}' | base64 -d")
    };
    until(&machine, &format!("{} | grep .", lasting("token")));
    // A client that never reloads its CA, like most applications in pods.
    let curl = "curl -sSfN --cacert first/ca.crt https://10.9.0.1:6443";
    let by_token = |from: &str| format!("{curl}/api --oauth2-bearer $({from})");
    let first_admin = "--cert first/admin.crt --key first/admin.key";
    let of_old_keys = [
        by_token("cat first.jwt"),
        format!("{curl}/api {first_admin}"),
        format!("curl -sfk https://10.9.0.1:10250/healthz {first_admin}"),
    ];
    let reach_node = "rkubectl get --raw /api/v1/nodes/n/proxy/healthz";
    shell(&format!(
        "setsid -f sh -c '{curl}/api/v1/pods?watch=1 {first_admin}; touch ended' >watched 2>&1"
    ));
    until(&machine, "grep ADDED watched && rkubectl get node n -o yaml | grep rkube.dev/ca-hashes");

    shell("pkill -STOP -f '^rkube agent'; rkube rotate ca && rkube rotate token-key");
    let early = machine.shell("rkube rotate ca --finish --timeout=0s").fails();
    assert!(early.contains("no certificate from the new CA: n;"), "{early}");
    shell(&format!("pkill -CONT -f '^rkube agent'; {reach_node}"));
    until(&machine, "rkube rotate status | grep '^ca .*ready'");
    shell(&format!("{} && test ! -e ended", of_old_keys.join(" && ")));
    assert_eq!(shell("rkubectl get --raw /openid/v1/jwks").matches("\"kid\"").count(), 2);

    shell("rkube rotate ca --finish && rkube rotate token-key --finish --force");
    until(&machine, "test -e ended");
    for request in &of_old_keys {
        until(&machine, &format!("! {request}"));
    }
    shell(&format!("{reach_node} && {}", by_token("rkubectl create token default")));
    until(&machine, &by_token(&lasting("token")));
    for read_ca in [
        "cat data/agent/pki/ca.crt",
        "find data/agent/pods -name ca.crt -type l -exec cat {} +",
        "rkubectl -n kube-system get cm extension-apiserver-authentication -o jsonpath={.data.client-ca-file}",
        &lasting("ca\\.crt"),
    ] {
        until(&machine, &format!("{read_ca} | cmp - data/server/pki/ca.crt"));
    }

    // A backup contains the new keys, so after a restore the node needs no new token.
    shell("echo a long passphrase >words; rkube backup create --passphrase-file words backups");
    until(&machine, "! pkill -f '^rkube (agent|server)'");
    shell("rm -r data/server; rkube backup restore --passphrase-file words backups/*");
    start_detached(&machine, SERVER);
    start_detached(&machine, &agent);
    until(&machine, reach_node);
    shell(
        "rkube rotate ca && rkube rotate ca --finish && rkubectl run later --image=rkube.local/pause:1",
    );
    until(&machine, "rkubectl get pod later | grep Running");
    assert!(shell("rkubectl get pod p -o yaml").contains(&container));
    machine.cleanup();
}

fn all_rotated() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    let agent = start_server_and_agent(&machine);
    machine.apply_pod();
    let container = machine.container_after("");
    let pods_token = "$(find data/agent/pods -name token -type l -exec cat {} +)";
    shell(&format!("cp -r data/server/pki stolen; echo {pods_token} >stolen/token"));
    let by_token =
        |token: &str| format!("curl -sfk https://10.9.0.1:6443/api --oauth2-bearer {token}");
    shell(&by_token("$(cat stolen/token)"));

    // The attacker's open connections: an upgraded one to the API, and one to the kubelet.
    let curl = "curl -vskN --http1.1 --cert stolen/admin.crt --key stolen/admin.key";
    let upgrade = "-H Connection:Upgrade -H Upgrade:websocket -H Sec-WebSocket-Version:13 \
        -H Sec-WebSocket-Key:AAAAAAAAAAAAAAAAAAAAAA==";
    let open = [
        ("api", format!("{upgrade} https://10.9.0.1:6443/api/v1/pods?watch=1"), 101),
        ("node", "https://10.9.0.1:10250/containerLogs/default/p/c?follow=true".into(), 200),
    ];
    for (name, request, code) in &open {
        shell(&format!("setsid -f sh -c '{curl} {request}; touch {name}.ended' >{name} 2>&1"));
        until(&machine, &format!("grep -a 'HTTP/1.1 {code}' {name}"));
    }
    shell(
        r#"echo '{apiVersion: v1, kind: Node, metadata: {name: away}, status: {conditions: [{type: Ready,
        status: Unknown}]}}' | rkubectl create -f -; test ! -e api.ended -a ! -e node.ended"#,
    );

    // The command would take an hour if it waited for the unreachable node.
    let output = shell("timeout 120 rkube rotate all --timeout=1h 2>&1");
    assert!(output.contains("still trust the old CA: away."), "{output}");
    machine.shell(&by_token("$(cat stolen/token)")).fails();
    until(&machine, "test -e api.ended -a -e node.ended");
    until(&machine, &format!("! {curl} https://10.9.0.1:10250/healthz"));
    until(&machine, &by_token(pods_token));

    // The attacker's server, at an address that the node knows, would accept the node's original token.
    until(&machine, "! pkill -f '^rkube agent'");
    shell("mkdir -p thief/server/pki; cp stolen/ca.* stolen/sa.key thief/server/pki");
    start_detached(
        &machine,
        &format!("{SERVER} --data-dir=thief --secure-port=7443 --peer-port=2381"),
    );
    until(&machine, "curl -sfk https://10.9.0.1:7443/rkube/v1/ca | cmp - stolen/ca.crt");
    start_detached(&machine, &agent.replace("--server", "--server=https://10.9.0.1:7443 --server"));
    until(&machine, "rkubectl get --raw /api/v1/nodes/n/proxy/healthz");
    assert!(shell("rkubectl get pod p -o yaml").contains(&container));
    until(&machine, "! pkill -f '^rkube server.*thief'");
    machine.cleanup();
}

fn moved_and_revoked() {
    let machine = Machine::start();
    start_detached(&machine, SERVER);
    until(&machine, "rkube token create --role node >token");
    for (host, address) in [("before", "10.9.0.2"), ("after", "10.9.0.3")] {
        until(&machine, "! pkill -f '^rkube agent'");
        let agent =
            format!("hostname {host}; exec {AGENT} --node-ip={address} --token=$(cat token)");
        machine.shell(&format!("ip addr add {address}/24 dev eth9; setsid -f unshare --uts sh -c '{agent}' >>log 2>&1")).ok();
        until(&machine, &format!("rkubectl get node before -o wide | grep ' Ready .*{address}'"));
        until(&machine, "rkubectl get --raw /api/v1/nodes/before/proxy/healthz");
    }
    assert_eq!(machine.shell("rkubectl get nodes -o name").ok(), "node/before\n");
    machine.apply_pod();
    machine.container_after("");

    let as_node = "curl -sN --cacert data/agent/pki/ca.crt --cert data/agent/pki/node.crt \
        --key data/agent/pki/node.key https://10.9.0.1:6443/api/v1/services";
    machine.shell(&format!("setsid -f sh -c '{as_node}?watch=1; touch ended' >watched 2>&1")).ok();
    until(&machine, "grep ADDED watched");
    machine.shell("test ! -e ended; rkube node revoke before").ok();
    until(&machine, "test -e ended");
    assert!(machine.shell(as_node).ok().contains("Unauthorized"));
    assert_eq!(machine.shell("rkubectl get nodes,pods -o name").ok(), "");
    let again = machine
        .shell(&format!("{AGENT} --data-dir=other --node-name=before --token=$(cat token)"))
        .fails();
    assert!(again.contains("is revoked"), "{again}");
    machine.shell("rkubectl -n kube-system delete configmap revoked-nodes").ok();
    until(&machine, &format!("{as_node} | grep ServiceList"));
    machine.cleanup();
}

fn installed() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    shell("mount -t tmpfs own /run; mount -t tmpfs own /usr/local/bin; mount -t tmpfs own /mnt; mkdir /mnt/upper /mnt/work
        mount -t overlay -o lowerdir=/etc,upperdir=/mnt/upper,workdir=/mnt/work own /etc
        rm -rf /etc/rkube /etc/systemd/system/rkube.service; mkdir -p /etc/systemd/system");
    shell(&format!(
        "for name in dir file piped engine; do skopeo copy -q oci:{}/web_1 docker-archive:$name.tar:$name:1; done
        mkdir -p data/agent/images; gzip -1 <dir.tar >data/agent/images/a.tar.gz; echo rubbish >data/agent/images/b",
        demo_images().display()
    ));
    let inventory =
        || shell("find /etc /usr/local/bin /var/lib/kubelet /var/lib/cni /var/log | sort");
    let before = inventory();
    assert!(
        machine.shell("rkube install server --secure-prot 1").fails().contains("--secure-port")
    );
    assert_eq!(inventory(), before);
    let output = shell(
        "rkube install server --data-dir data --cgroup-root $RKUBE_CGROUP_ROOT --node-name m --node-ip 10.9.0.1 \
         --advertise-address 10.9.0.1",
    );
    shell(&format!(
        "setsid -f env -i -C / PATH=$PATH {} >>log 2>&1",
        output.lines().last().unwrap()
    ));
    machine.apply_pod();
    machine.container_after("");
    // Both the sandbox and the container must have a seccomp filter.
    let filters = shell("for pid in $(pgrep -x pause); do grep Seccomp: /proc/$pid/status; done");
    assert_eq!(filters, "Seccomp:\t2\n".repeat(2));

    assert_eq!(
        shell("rkube image load file.tar - <piped.tar"),
        "m: loaded file.tar\nm: loaded -\n"
    );
    shell(
        r#"printf '#!/bin/sh\n[ "$*" = "save -- engine:1" ] && cat engine.tar' >docker; chmod +x docker
        PATH=$PWD:$PATH rkube image push engine:1"#,
    );
    let rejected = machine.shell("head -c 9000000 /dev/urandom | rkube image load -").fails();
    assert!(rejected.starts_with("m: the server responded with 400"), "{rejected}");
    for name in ["dir", "file", "piped", "engine"] {
        until(&machine, &format!("rkube image list | grep '^docker.io/library/{name}:1 .* m$'"));
    }
    shell(
        "rkubectl run web --image=file:1 --image-pull-policy=Never; rkubectl wait --for=condition=Ready pod/web",
    );

    assert!(
        machine
            .shell("rkube install agent")
            .fails()
            .contains("`rkube server` is already installed")
    );
    let settings = shell("cat /etc/rkube/config.yaml");
    for (flags, expected) in [
        ("--secure-prot 1", "--secure-port"),
        ("--cluster-cidr fd01::/48", "same IP families"),
        (
            "--backup-to /b --backup-passphrase-file /p --backup-schedule daily",
            "--backup-schedule: ",
        ),
    ] {
        let error = machine.shell(&format!("rkube install server {flags}")).fails();
        assert!(error.contains(expected) && !error.contains("config.yaml"), "{error}");
        assert_eq!(shell("cat /etc/rkube/config.yaml"), settings);
    }
    shell("echo 'cluster-cidr: fd01::/48' >>/etc/rkube/config.yaml");
    assert!(machine.shell("rkube upgrade").fails().contains("same IP families"));
    shell(
        "cd /etc/rkube; echo RKUBE_SERVICE_CIDR=fd02::/64 >environment; rkube install --dry-run server; rm environment",
    );
    let saves = "trap 'sleep 3; echo saved >/d/log; exit' USR1; touch /d/started; sleep 600 & wait";
    let dir = machine.dir.path().join("saved");
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"}, "spec": {
        "os": {"name": "linux"},
        "volumes": [{"name": "d", "hostPath": {"path": dir, "type": "DirectoryOrCreate"}}],
        "containers": [{"name": "db", "image": "file:1", "command": ["sh", "-c", saves],
            "securityContext": {"runAsUser": 0}, "lifecycle": {"stopSignal": "SIGUSR1"},
            "volumeMounts": [{"name": "d", "mountPath": "/d"}]}]}});
    std::fs::write(machine.dir.path().join("db.json"), pod.to_string()).unwrap();
    shell("rkubectl apply -f db.json");
    until(&machine, "test -e saved/started");
    // Without an agent, the command stops the containers itself.
    until(&machine, "! pkill -f 'rkube server --[c]onfig'");
    let output = shell("rkube stop --all; test -d data/server; cat saved/log");
    assert!(output.starts_with("waiting for default/db (up to 30 s)"), "{output}");
    assert!(output.ends_with("\nsaved\n"), "{output}");
    machine.assert_nothing_left();
    shell("rkube uninstall --delete-data; test ! -e data");
    assert_eq!(inventory(), before);
}

fn upgraded() {
    let earlier = earlier_binary();
    let machine = Machine::start();
    let member = |n: u16, more: &str| {
        format!("{SERVER} --secure-port={} --peer-port={} {more}", 6443 + n, 2380 + n)
    };
    let joins = "--join=https://10.9.0.1:6443 --token=$(cat token)";
    let parts = [
        ("m0", member(0, "")),
        ("m1", member(1, &format!("--data-dir=m1 {joins}"))),
        ("m2", member(2, &format!("--data-dir=m2 {joins}"))),
        ("n", format!("{AGENT} --token=$(cat token)")),
    ];
    let start = |program: &str, name: &str, command: &str| {
        let command = command.replacen("rkube", program, 1);
        start_detached(&machine, &format!("{command} --node-name={name}"));
    };
    let at = |n: usize| format!("rkubectl --server=https://10.9.0.1:{}", 6443 + n % 3);
    for (n, (name, command)) in parts.iter().enumerate() {
        start(&earlier, name, command);
        until(
            &machine,
            &format!("{} get namespaces && rkube token create --role any >token", at(n)),
        );
    }
    machine.apply_pod();
    let container = machine.container_after("");
    let up = parts.iter().map(|part| ("up", earlier.as_str(), "rkube", part));
    let down = parts.iter().rev().map(|part| ("down", "rkube", earlier.as_str(), part));
    for (way, from, to, (name, command)) in up.chain(down) {
        until(&machine, &format!("! pkill -f '^{from} .*node-name={name}$'"));
        start(to, name, command);
        let name = format!("{name}-{way}");
        // Each member accepts writes and sees those of the others, whatever their versions.
        for n in 0..3 {
            until(
                &machine,
                &format!("{} annotate --overwrite namespace default {name}-{n}=yes", at(n)),
            );
            until(
                &machine,
                &format!("{} get namespace default -o yaml | grep {name}-{n}", at(n + 1)),
            );
        }
        until(
            &machine,
            &format!(
                "rkubectl get pod after-{name} || rkubectl run after-{name} --image=rkube.local/pause:1"
            ),
        );
        until(&machine, &format!("rkubectl get pod after-{name} | grep Running"));
        assert_eq!(machine.container_after(""), container, "after {name}");
    }
    machine.cleanup();
}

/// Starts `rkube up` with one node, and returns as soon as it is ready.
fn start_up(machine: &Machine, program: &str) {
    let images = demo_images().display().to_string();
    let up = format!("setsid -f {program} up --nodes=1 --registry-images={images} >log 2>&1");
    machine.shell(&up).ok();
    let log = || std::fs::read_to_string(machine.data().with_file_name("log")).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let is_ready = poll_until(deadline, Duration::from_millis(10), || log().contains("\nready:"));
    assert!(is_ready, "`rkube up` is not ready:\n{}", log());
}

fn earlier_binary() -> String {
    std::env::var("RKUBE_EARLIER").expect("the binary of an earlier version")
}

fn stop_up(machine: &Machine) {
    machine.shell("pkill -INT -o -f '^[^ ]*rkube up'").ok();
    until(machine, "! pgrep -f '^[^ ]*rkube up'");
}

/// Other processes of the machine have the ports 80 and 443.
fn redirect_under_up() {
    let machine = Machine::start();
    machine
        .shell(
            "for port in 80 443; do setsid -f python3 -m http.server $port >/dev/null 2>&1; done",
        )
        .ok();
    until(&machine, "curl -s --noproxy '*' localhost:80 localhost:443 --fail-early");
    start_up(&machine, "rkube");
    machine
        .shell(
            "rkubectl create ingress wiki --class nginx --rule='wiki.localhost/*=web:80,tls=wiki'",
        )
        .ok();
    let check = r#"port() { rkubectl -n kube-public get configmap localhost-ports -o jsonpath="{.data.$1\.TCP}"; }
        curl -sI --noproxy '*' wiki.localhost:$(port 80) | grep -i "^location: https://wiki.localhost:$(port 443)/""#;
    until(&machine, check);
    stop_up(&machine);
}

/// The first command after `ready:` must not take the containers of the previous run for running.
fn up_again() {
    let machine = Machine::start();
    let file = "name: again
services:
  job: {image: 'registry.rkube.local/web:1', entrypoint: [sleep, '600'], stop_grace_period: 0s}";
    std::fs::write(machine.data().with_file_name("compose.yaml"), file).unwrap();
    start_up(&machine, "rkube");
    machine.shell("rkubectl compose up --wait --scale job=4").ok();
    for _ in 0..3 {
        stop_up(&machine);
        start_up(&machine, "rkube");
        assert_eq!(machine.shell("rkubectl compose ps --quiet").ok(), "");
        machine.shell("! grep 'previous run' log && rkubectl compose start").ok();
        machine.shell("rkubectl compose exec job true").ok();
    }
    stop_up(&machine);
}

/// Ctrl-C waits for a container that saves its data, and a second one does not. All pods continue with the next run.
fn up_stops_gracefully() {
    let machine = Machine::start();
    let shell = |script: &str| machine.shell(script).ok();
    let file = r#"name: slow
services:
  db:
    image: registry.rkube.local/web:1
    user: root
    restart: always
    stop_grace_period: 10m
    pre_stop: [{command: [sh, -c, 'echo hook >>/d/log']}]
    volumes: ["./saved:/d"]
    entrypoint: [sh, -c, 'trap "sleep 4; until [ -e /d/may ]; do sleep 1; done; echo saved >>/d/log; exit" TERM;
      echo started >>/d/log; sleep 600 & wait']"#;
    std::fs::write(machine.data().with_file_name("compose.yaml"), file).unwrap();
    start_up(&machine, "rkube");
    shell("rkubectl run bare --image=rkube.local/pause:1; rkubectl compose up --wait");
    shell("rkubectl wait --for=condition=Ready pod/bare; touch saved/may");
    until(&machine, "grep started saved/log");
    stop_up(&machine);
    assert_eq!(shell("cat saved/log; rm saved/may"), "started\nhook\nsaved\n");

    start_up(&machine, "rkube");
    until(&machine, "rkubectl get pod bare | grep '1/1 *Running *1 '");
    until(&machine, "tail -n 1 saved/log | grep started");
    shell("pkill -INT -o -f '^[^ ]*rkube up'");
    until(&machine, "grep 'waiting for .*slow/db-.* (up to 600 s); Ctrl-C kills them' log");
    stop_up(&machine);
    assert_eq!(shell("cat saved/log"), "started\nhook\nsaved\nstarted\nhook\n");
}

/// A project that the earlier release has started and partly stopped keeps its data under every command of this one.
fn compose_project() {
    let earlier = earlier_binary();
    let machine = Machine::start();
    let file = "name: old
x-app: &app {image: 'registry.rkube.local/web:1', user: root, entrypoint: [sleep, '600'], stop_grace_period: 0s}
volumes: {named: {}}
services:
  db: {<<: *app, restart: always, volumes: ['named:/data']}
  job: {<<: *app, volumes: [/data]}
  stopped: {<<: *app, restart: always, volumes: [/data]}
  site:
    image: registry.rkube.local/web:1
    restart: always
    environment: {GREETING: '${GREETING:-first}'}
    ports: ['8088:8080']
    deploy: {update_config: {monitor: 1s}}
    x-rkube: {domains: [old.test], port: 8080, https: false, routes: [{path: /a, strip_path: true}]}";
    std::fs::write(machine.data().with_file_name("compose.yaml"), file).unwrap();
    let each =
        |script: &str| machine.shell(&format!("for s in db job stopped; do {script}; done")).ok();
    start_up(&machine, &earlier);
    machine.shell(&format!("{earlier}ctl compose up --wait")).ok();
    each(&format!("{earlier}ctl compose exec $s touch /data/$s"));
    machine.shell(&format!("{earlier}ctl compose stop stopped")).ok();
    stop_up(&machine);
    start_up(&machine, "rkube");
    let pods =
        || machine.shell("rkubectl get pods -n old -o jsonpath={.items[*].metadata.uid}").ok();
    let before = pods();
    let plan = machine.shell("rkubectl compose up --dry-run 2>&1").ok();
    let summary = plan.lines().find(|line| line.starts_with("Plan: ")).expect(&plan);
    assert!(summary.ends_with(" to change.") && !summary.contains(','), "{plan}");
    machine.shell("rkubectl compose up --wait").ok();
    assert_eq!(pods(), before);
    let await_site = |greeting: &str| {
        until(
            &machine,
            &format!("curl -fs --noproxy '*' -H 'host: old.test' localhost/a | grep {greeting}"),
        );
    };
    machine.shell("GREETING=second rkubectl compose up --wait").ok();
    await_site("second");
    machine.shell("rkubectl compose rollback 1 --yes").ok();
    await_site("first");
    let commands = [
        "start",
        "restart",
        "stop; rkubectl compose start",
        "up --wait",
        "up --wait --force-recreate",
    ];
    for command in commands {
        machine.shell(&format!("rkubectl compose {command}")).ok();
        assert_eq!(each("rkubectl compose exec $s ls /data"), "db\njob\nstopped\n", "{command}");
    }
    assert_eq!(machine.shell("rkubectl compose down -v; rkubectl get pvc -n old -o name").ok(), "");
    stop_up(&machine);
}

/// Under the earlier release, a tenant has joined a network and a host of an administrator's project, and runs its build.
fn shared_by_projects() {
    let earlier = earlier_binary();
    let machine = Machine::start();
    let files = r#"mkdir front; echo 'FROM registry.rkube.local/web:1' >front/Dockerfile
        route='domains: [site.test], port: 8080, https: false'
        echo "{services: {web: {build: ., networks: [both], stop_signal: KILL, x-rkube: {$route}}},
          networks: {both: {external: true}}}" >front/compose.yaml
        echo "{services: {api: {image: front-web, networks: [both], stop_signal: KILL, x-rkube: {$route, path: /cgi-bin}}},
          networks: {both: {external: true}}}" >back.yaml"#;
    machine.shell(files).ok();
    let front = "compose -f front/compose.yaml";
    let back = "--kubeconfig tenant.yaml compose -p back -f back.yaml";
    start_up(&machine, &earlier);
    let deploy = format!(
        "k={earlier}ctl; $k {front} up --wait; $k create namespace back
        $k label namespace back pod-security.kubernetes.io/enforce=baseline
        $k user create tenant -n back --role edit >tenant.yaml; $k {back} up --wait
        $k create ingress old --class nginx --rule='old.test/*=web:80,tls=old'"
    );
    machine.shell(&deploy).ok();
    stop_up(&machine);
    start_up(&machine, "rkube");
    for command in ["start", "up --wait --build --force-recreate"] {
        machine.shell(&format!("rkubectl {front} {command}; rkubectl {back} {command}")).ok();
        until(&machine, &format!("rkubectl {back} exec -T api timeout 2 wget -qO- web:8080"));
        until(&machine, &format!("rkubectl {front} exec -T web timeout 2 wget -qO- api:8080"));
        until(&machine, "curl -fs --noproxy '*' -H 'host: site.test' localhost | grep 'from web-'");
    }
    machine.shell("rkubectl annotate ingress old edited=yes; rkubectl why ingress/old | grep 'over plain HTTP'").ok();
    machine.shell("curl -sI --noproxy '*' -H 'host: old.test' localhost | grep ' 503 '").ok();
    stop_up(&machine);
}
