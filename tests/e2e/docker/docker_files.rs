//! Files, streams and images between the client and containers.
//!
//! Under `make test-docker`, a real Docker Engine confirms the output that [`as_in_docker`] expects.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::RKUBECTL;
use crate::docker::shell::{Shell, WAIT};
use crate::run::eventually;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rkube_testing::docker::{Engine, PACKAGES_VARIABLE};
use std::fmt::Write;

pub const TESTS: &[Test] = &[
    ("cp works from outside a running container", running),
    ("cp works for a container that has exited or never run", idle),
    ("random streams have Docker's checksums and exit codes", random_streams),
    ("logs -f has no gap at a rotation", rotated_log),
    ("images are saved and loaded", images),
    ("a run on a remote cluster returns its files", returned_files),
    ("the cluster removes a container of --rm", removal),
    ("limits of processes and options of tmpfs apply", guards),
    ("restrictions of mounts, logs and cgroups apply", restrictions),
    ("secrets keep their modes and owners", secrets),
];

/// Defines `fails COMMAND`, and `show DIRECTORY`, which lists what a copy must keep.
const FUNCTIONS: &str = r#"
fails() { if "$@" 2>/dev/null; then echo "succeeded: $*"; fi; }
show() { (cd "$1"; find . -mindepth 1 | sort | while read -r path; do stat -c '%N %A %Y' "$path"; done | tr -d "'"); }
"#;

/// Asserts the output of a script, which runs in an empty directory.
#[track_caller]
fn as_in_docker(shell: &Shell<'_>, script: &str, expected: &str) {
    let script = format!("{FUNCTIONS}cd $(mktemp -d -p .)\n{script}");
    let expected = Vec::from_iter(expected.trim().lines().map(str::trim)).join("\n");
    if let Some(packages) = std::env::var_os(PACKAGES_VARIABLE) {
        let engine = Engine::start(packages.as_ref());
        let client = engine.client_words().join(" ");
        shell.ok(&format!("docker save shell | {client} load"));
        let output = shell.ok(&format!("docker() {{ {client} \"$@\"; }}\n{script}"));
        assert_eq!(output, expected, "Docker Engine");
    }
    assert_eq!(shell.ok(&script), expected);
}

fn running(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-copy");
    let script = format!(
        "docker run -d --name app -u 1000 -v data:/ro:ro shell {WAIT} >/dev/null
        mkdir -p tree/private; echo data >tree/private/a; ln tree/private/a tree/hard; ln -s private tree/current
        mkfifo -m 640 tree/fifo; chmod 700 tree/private; chmod 600 tree/hard; chown 7:8 tree/hard
        touch -hd @1000 tree/* tree/private
        docker cp tree app:/; docker cp app:/tree back; rm back/fifo; show back; stat -c %h back/hard
        docker exec app stat -c '%u:%g %F' /tree/hard /tree/fifo
        docker cp tree/. app:/tmp; docker cp tree app:/tmp/new; docker cp tree/hard app:/tmp/new/current/b
        docker cp app:/tmp/new/private/. .; cat b
        docker cp tree/. app:/contents; docker cp app:/contents/. contents; cat contents/private/a
        docker cp app:/tmp/current link; readlink link; docker cp -L app:/tmp/current followed; ls followed
        docker cp app:/tree/private - | tar -t
        tar -cC tree private | docker cp - app:/tmp/new/current; docker cp app:/tmp/new/private/private/a deep; cat deep
        head -c 3000000 /dev/urandom >large; docker cp large app:large; docker cp app:large again; cmp large again
        fails docker cp large app:/ro; fails docker cp large app:/missing/; fails docker cp large app:/missing/file
        fails docker cp tree app:/large; fails docker cp app:/missing .; fails docker cp app:/tree large
        fails docker cp missing app:/; fails docker cp app:/large missing/file; fails docker cp app:/proc/version ."
    );
    let expected = "
        ./current -> private lrwxrwxrwx 1000
        ./hard -rw------- 1000
        ./private drwx------ 1000
        ./private/a -rw------- 1000
        2
        7:8 regular file
        0:0 fifo
        data
        data
        private
        a
        private/
        private/a
        data";
    as_in_docker(&shell, &script, expected);
    shell.fails("echo x >x; docker cp x app:/ro", 1, "Read-only file system");
    shell.fails("docker cp app:/missing .", 1, "No such file or directory");
    shell.fails("docker cp app:/dev/null null", 1, "devices are not copied");
}

fn guards(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-guards");
    let script = format!(
        r#"docker run -d --name app -u 0 --tmpfs /plain --tmpfs /own:exec,suid,mode=0750,uid=7,gid=8 \
            --mount type=tmpfs,dst=/long,tmpfs-mode=1770 shell {WAIT} >/dev/null
        for dir in /plain /own /long; do
            echo $(docker exec app sh -c "stat -c '%a %u:%g' $dir; grep ' $dir ' /proc/mounts | grep -o 'no[sde][a-z]*'")
        done
        docker exec app cp /bin/busybox /plain/true; fails docker exec app sh -c /plain/true
        docker exec app cp /bin/busybox /own/true; docker exec app /own/true
        forks='for number in $(seq 40); do sleep 9 & done; echo forked'
        docker run --rm --pids-limit 50 shell sh -c "$forks"; fails docker run --rm --pids-limit 20 shell sh -c "$forks""#
    );
    let expected = "
        1777 0:0 nosuid nodev noexec
        750 7:8 nodev
        1770 0:0 nosuid nodev noexec
        forked";
    as_in_docker(&shell, &script, expected);
    // With runc 1.1, Docker loses the mode at a restart.
    shell.ok("docker exec app chmod 777 /own; docker restart app");
    assert_eq!(shell.ok("docker exec app stat -c %a /own"), "750");
}

fn restrictions(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-restrictions");
    let script = r#"tree='-u 0 --mount type=bind,src=/dev,dst=/host,ro'
        docker run --rm $tree shell grep -c ' /host/shm [a-z]* rw' /proc/mounts || true
        docker run --rm $tree,bind-recursive=writable shell grep -qm1 ' /host/shm [a-z]* rw' /proc/mounts
        docker run --name quiet --log-driver none shell sh -c 'echo unlogged-$((6 * 7))'; fails docker logs quiet
        docker run --rm --cpuset-cpus 0 shell grep Cpus_allowed_list /proc/self/status | cut -f2
        docker run --rm --cgroupns private shell cut -d: -f3 /proc/self/cgroup | sort -u
        docker run --rm --privileged --security-opt no-new-privileges shell grep NoNewPrivs /proc/self/status | cut -f2
        docker run --rm -m 32m --memory-swap 32m -w /sys/fs/cgroup shell sh -c \
            'grep -x 0 memory.swap.max 2>/dev/null || echo $(($(cat memory/memory.memsw.limit_in_bytes) - 32 * 1024 * 1024))'"#;
    as_in_docker(&shell, script, "0\nunlogged-42\n0\n/\n1\n0");
    shell.ok("docker run -d --name detached --log-driver none shell echo unlogged
        until docker ps -a --filter name=detached | grep -q Exited; do sleep 0.1; done");
    let nodes = cluster.data_dir().join("nodes");
    let logs =
        format!("find {}/*/agent/logs -path '*docker-restrictions*' -type f", nodes.display());
    assert_eq!(shell.ok(&format!("{logs} -exec grep -l unlogged {{}} +; true")), "");
}

fn secrets(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-secrets");
    let project = "name: docker-secrets
services:
  app:
    image: shell
    user: '65534'
    command: [sleep, '600']
    stop_signal: KILL
    secrets: [key, {source: token, mode: 0400}, {source: token, target: own, uid: '65534', gid: '65534', mode: 0440}]
    post_start: [{command: [sh, -c, 'echo $$PASSWORD >/tmp/hook'], environment: {PASSWORD: made-up}}]
secrets: {key: {file: ./key}, token: {environment: TOKEN}}";
    shell.write("compose.yaml", project);
    let script = "cp ../compose.yaml .; echo one >key; chmod 600 key; chown 7:8 key; export TOKEN=two
        docker compose up -d --wait >/dev/null 2>&1
        app() { docker compose exec -T app sh -c \"cd /run/secrets; $1\"; }
        app 'stat -c \"%n %a %u:%g\" *; cat own; echo; cat /tmp/hook'; fails app 'cat key'; fails app 'cat token'
        echo three >key; docker compose restart >/dev/null 2>&1; app 'stat -c \"%s %u\" key'";
    as_in_docker(
        &shell,
        script,
        "key 600 7:8\nown 440 65534:65534\ntoken 400 0:0\ntwo\nmade-up\n6 7",
    );
    let pods = cluster.rkubectl(&["get", "pods,jobs", "-n", shell.namespace, "-o", "yaml"]).ok();
    assert!(!pods.contains("made-up"), "{pods}");
}

fn idle(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-copy-idle");
    let job = "cat /in /data/in 2>/dev/null; echo layer >/report; echo volume >/data/report";
    let script = format!(
        "docker run --name job -v results:/data -v other:/ro:ro shell sh -c '{job}'
        docker cp job:/report .; cat report; docker cp job:/data/report .; cat report
        echo input >in; docker cp in job:/; docker cp in job:/data; fails docker cp in job:/ro
        docker start -a job
        echo 'services: {{new: {{image: shell, container_name: new, command: cat /in /etc/in, volumes: [/etc]}}}}' >compose.yaml
        docker compose -p docker-copy-idle create 2>/dev/null
        docker compose -p docker-copy-idle cp new:/bin/busybox . 2>/dev/null; test -x busybox
        docker compose -p docker-copy-idle cp new:/etc/passwd . 2>/dev/null; test -s passwd
        for path in / /etc; do docker compose -p docker-copy-idle cp in new:$path 2>/dev/null; done
        docker compose -p docker-copy-idle up --no-log-prefix 2>/dev/null | grep input"
    );
    as_in_docker(&shell, &script, "layer\nvolume\ninput\ninput\ninput\ninput");
}

/// What a process does with its streams, and which part of the input it prints to stdout and to stderr.
const PROCESSES: [(&str, &str, &str); 6] = [
    ("cat", "cat", "true"),
    ("cat >&2", "true", "cat"),
    ("exec 3>&1 >/tmp/f 2>&-; cat; cat /tmp/f >&3", "cat", "true"),
    ("cat >/tmp/f; cat /tmp/f; cat /tmp/f >&2", "cat", "cat"),
    ("head -c 1000", "head -c 1000", "true"),
    ("exec <&-; echo closed", "echo closed", "true"),
];

fn random_streams(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-streams");
    let variable =
        |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let mut random = SmallRng::seed_from_u64(variable("RKUBE_STREAM_SEED", 1));
    let mut script = format!("docker run -d --name box shell {WAIT} >/dev/null\n");
    let mut expected = String::new();
    for case in 0..variable("RKUBE_STREAM_CASES", 12) {
        let (process, stdout, stderr) = PROCESSES[case as usize % PROCESSES.len()];
        let command = ["exec -i box", "run --rm -i shell"][random.random_range(0..2)];
        let reader = ["cat", "cat", "sleep 0.5; cat"][random.random_range(0..3)];
        let code = [0, random.random_range(1..120)][random.random_range(0..2)];
        let max_bytes = [2, 70_000, 1 << 20, 5 << 20][random.random_range(0..4)];
        let mut input = vec![0; random.random_range(0..max_bytes)];
        random.fill(&mut input[..]);
        std::fs::write(shell.home.path().join(case.to_string()), input).unwrap();
        writeln!(
            script,
            "(code=0; docker {command} sh -c '{process}; exit {code}' <../{case} 2>err || code=$?; echo $code >code) | ({reader}) >out
            {stdout} <../{case} | cmp - out; {stderr} <../{case} | cmp - err; echo {case} $(cat code)"
        )
        .unwrap();
        writeln!(expected, "{case} {code}").unwrap();
    }
    as_in_docker(&shell, &script, &expected);
}

/// The log exceeds the size of one file. Docker's own `logs -f` may end early here.
fn rotated_log(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-rotation");
    // It starts when its log is followed, writes until the node has rotated that, and ends with its count of lines.
    let talk = "sh -c 'echo 1; until [ -e /tmp/go ]; do sleep 0.1; done; seq 2 250000; last=250000
        more() { seq $((last + 1)) $((last += 2000)); }
        until [ -e /tmp/stop ]; do more; sleep 0.1; done; more; echo $last in all'";
    shell.ok(&format!("docker run -d --name talk shell {talk}"));
    let mut follower = shell.command("exec docker logs -f talk >lines").spawn().unwrap();
    eventually("the log is followed", 60, || {
        (shell.run("cat lines").stdout == "1\n").then_some(())
    });
    shell.ok("docker exec talk touch /tmp/go");
    let rotated =
        format!("find {} -path '*docker-rotation_*' -name '0.log.*'", cluster.data_dir().display());
    eventually("the log is rotated", 120, || {
        (!shell.run(&rotated).stdout.is_empty()).then_some(())
    });
    shell.ok("docker exec -d talk touch /tmp/stop");
    assert!(follower.wait().unwrap().success());
    shell.ok(
        "last=$(tail -1 lines | cut -d' ' -f1); { seq $last; echo $last in all; } | cmp - lines",
    );
}

fn images(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-archives");
    let script = "
        docker tag shell saved:1; docker tag shell saved:2; docker save -o both.tar saved:1 saved:2
        docker rmi saved:1 saved:2 >/dev/null; docker load -i both.tar | sort
        docker save saved:1 | gzip | docker load; docker run --rm saved:2 echo runs
        fails docker save -o missing.tar missing:1; fails test -e missing.tar
        head -c 10000 both.tar >part.tar; fails docker load -i part.tar
        docker rmi saved:1 saved:2 >/dev/null";
    let expected = "Loaded image: saved:1\nLoaded image: saved:2\nLoaded image: saved:1\nruns";
    as_in_docker(&shell, script, expected);
}

fn returned_files(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-returned");
    let script = "export RKUBE_COMPOSE_BINDS=upload
        mkdir out secrets; echo old >out/changed; echo same >out/same; touch -d @1000 out/same; echo key >secrets/key
        for round in 1 2; do
            docker run --rm -v ./out:/out -v ./secrets:/secrets:ro shell sh -c \
                \"mkdir -p /out/$round/empty; echo $round >/out/changed; ln -s changed /out/link$round; exit 3\" || echo $?
        done
        cat out/link1; stat -c %Y out/same; ls out/2
        echo before >file; docker run --rm -v ./file:/file shell sh -c 'echo after >/file'; cat file
        echo 'services: {tool: {image: shell, volumes: [./new:/new]}}' >compose.yaml
        docker compose -p docker-returned run --rm -T tool sh -c 'echo dump >/new/db.sql' </dev/null; cat new/db.sql";
    as_in_docker(&shell, script, "3\n3\n2\n1000\nempty\nafter\ndump");
    assert_eq!(shell.objects("pvc"), "");

    let edit_meanwhile = "export RKUBE_COMPOSE_BINDS=upload; mkdir both; echo old >both/file; mkfifo started
        (read -r _ <started; echo local >both/file; echo continue) | docker run --rm -i -v ./both:/both shell \
            sh -c 'echo; read -r _; echo remote >/both/file; echo new >/both/other' >started";
    shell.fails(edit_meanwhile, 125, "changed both here and in the container");
    assert_eq!(shell.ok("cat both/file both/other"), "local\nnew");
    let in_upload =
        "RKUBE_COMPOSE_BINDS=upload docker run --rm -v ./both:/both shell cat /both/file";
    assert_eq!(shell.ok(in_upload), "remote");
}

fn removal(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-removal");
    shell.write("compose.yaml", "services: {tool: {image: shell}}");
    let print = "sh -c 'echo CUSTOMER-$((6 * 7)); sleep 1'";
    shell.ok(&format!(
        "docker run -d --rm --name job -p 4005:80 -e KEY=value -v /scratch shell {print}"
    ));
    shell.ok(&format!("{RKUBECTL} compose -n docker-removal -p tools run -d --rm tool {print}"));
    eventually("the objects of both containers are gone", 90, || {
        let left = shell.objects("jobs,pods,pvc,secrets,services");
        (!left.contains("job") && !left.contains("pod/")).then_some(())
    });
    assert_eq!(shell.objects("pvc"), "");
    let logs =
        format!("find {} -path '*docker-removal_*' -name '*.log*'", cluster.data_dir().display());
    eventually("their logs are gone", 30, || shell.run(&logs).stdout.is_empty().then_some(()));
}
