//! The commands of `rkubectl compose`, with the busybox image.

use crate::Test;
use crate::cluster::{Cluster, at_a_terminal};
use crate::docker::compose_project::{Project, RKUBECTL, assert_has};
use crate::run::{eventually, finish, run};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

pub const TESTS: &[Test] = &[
    ("up orders services, replaces only what changed, and down keeps data", up_and_down),
    ("stop keeps logs and frees ports, and start and exec need no file", stop_start_and_exec),
    ("a failed dependency is explained, and foreign objects are left alone", failures),
    ("attached up returns an exit code and stops on an interrupt", attached),
    ("run passes streams and the exit code", one_off),
    ("logs -f includes a service that is deployed later", later_logs),
    ("logs can include the replaced containers, merged by time", replaced_logs),
];

fn fetch(address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response.split_once("\r\n\r\n")?.1.to_owned())
}

fn up_and_down(cluster: &Cluster) {
    let file = |greeting: &str, extra: &str| {
        format!(
            r#"
volumes: {{data: {{}}}}
services:
  db:
    <<: *server
    restart: always
    volumes: ['data:/data']
    healthcheck: {{test: 'touch /data/healthy', interval: 1s}}
  migrate:
    <<: *once
    command: ['test -e /data/healthy && echo run >> /data/runs']
    volumes: ['data:/data']
    depends_on: {{db: {{condition: service_healthy}}}}
  web:
    <<: *server
    restart: always
    environment: {{GREETING: {greeting}}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
{extra}"#
        )
    };
    let project = Project::new(cluster, "cycle", &file("one", "  old: {<<: *server}"));
    let started = project.progress("up --wait");
    assert_has(&started, &["Container cycle-web-1 Started"]);
    assert_eq!(project.compose("exec web wget -qO- http://db/runs").ok(), "run\n");
    assert_has(&project.compose("ps").ok(), &["cycle-db-1", "(healthy)"]);
    let db = project.compose("ps -q db").ok();
    let secret = project.names("secrets");

    project.write(&file("two", ""));
    let second = project.progress("up -d --scale web=2");
    assert_has(
        &second,
        &[
            "db-1 Running",
            "migrate-1 Started",
            "web-2 Recreated",
            "orphan containers (cycle-old-1)",
        ],
    );
    assert_eq!(project.compose("ps -q db").ok(), db);
    let secrets = project.names("secrets");
    assert!(
        secrets.lines().count() == 2 && secrets.contains(&secret),
        "a release keeps its Secret: {secrets}"
    );
    eventually("the greeting", 20, || {
        (project.compose("logs --index 2 web").ok() == "web-2  | two\n").then_some(())
    });

    assert_has(&project.progress("down --remove-orphans"), &["cycle-old-1 Removed"]);
    let kinds = "pods,deployments,jobs,services,networkpolicies,pvc";
    assert_eq!(project.names(kinds), "persistentvolumeclaim/data\n");
    project.progress("up -d db");
    assert_eq!(project.compose("exec db cat /data/runs").ok(), "run\nrun\n");
    project.progress("down -v");
    assert_eq!(project.names(&format!("{kinds},secrets,configmaps")), "");
}

fn stop_start_and_exec(cluster: &Cluster) {
    let file = "
services:
  web: {<<: *server, restart: always, ports: ['18471:80'], environment: {GREETING: hello}}
  worker: {<<: *server}";
    let project = Project::new(cluster, "pause", file);
    let rival = Project::new(cluster, "rival", file);
    assert_has(&project.progress("up -d"), &["Published 80/tcp at localhost:18471"]);
    assert_has(
        &rival.compose("up -d").fails(),
        &["port is already allocated", "pause/web-published"],
    );
    std::fs::remove_file(project.dir.path().join("compose.yaml")).unwrap();
    let by_name = |line: &str| project.compose(&format!("-p pause {line}"));

    let script = "echo $A $PWD $(id -u); exit 5";
    let exec = ["-p", "pause", "exec", "-e", "A=$(x) y", "-w", "/data", "web", "sh", "-c", script];
    let output = finish(&mut project.command(&exec), "exec");
    assert_eq!((output.code, output.stdout.as_str()), (5, "$(x) y /data 0\n"), "{output:?}");
    assert_has(&by_name("exec -u nosuchuser web id").fails(), &["no such user"]);
    assert_has(&by_name("exec wbe id").fails(), &["no such service: wbe"]);

    by_name("stop").ok();
    assert_eq!(by_name("ps -q").ok(), "");
    assert_eq!(by_name("ps -a --format {{.Service}}:{{.ExitCode}}").ok(), "web:7\nworker:7\n");
    assert_eq!(by_name("logs --no-log-prefix web").ok(), "hello\nbye\n");
    assert_eq!(by_name("logs --tail 1 web").ok(), "web-1  | bye\n");
    assert_eq!(cluster.get(&["service/web-published", "-n", "pause"], "{.spec.type}"), "ClusterIP");

    by_name("start").ok();
    assert_eq!(by_name("ps --services").ok(), "web\nworker\n");
    by_name("exec web cp /etc/hostname /data/name").ok();
    eventually("the published port", 20, || {
        fetch(by_name("port web 80").stdout.trim(), "/name").filter(|name| name.contains("web"))
    });
    by_name("restart web").ok();
    let log = || by_name("logs --no-log-prefix web").ok();
    eventually("three greetings", 20, || {
        (log() == "hello\nbye\nhello\nbye\nhello\n").then_some(())
    });
    assert_has(&project.compose("ls").ok(), &["pause", "running(2)"]);
    by_name("down").ok();
    assert_eq!(by_name("ps -aq").ok(), "");

    project
        .write("services: {deaf: {<<: *once, command: ['exec sleep 613'], stop_grace_period: 5m}}");
    let is_running = || run("pgrep", &["-fx", "sleep 613"]).code == 0;
    project.progress("up -d");
    eventually("the process starts", 20, || is_running().then_some(()));
    project.progress("stop -t 1");
    eventually("the process is killed", 20, || (!is_running()).then_some(()));
}

fn failures(cluster: &Cluster) {
    let file = "
services:
  migrate: {<<: *once, command: ['echo no such table; exit 3']}
  web: {<<: *server, depends_on: {migrate: {condition: service_completed_successfully}}}";
    let project = Project::new(cluster, "broken", file);
    cluster.rkubectl(&["create", "namespace", "broken"]).ok();
    assert_has(&project.compose("up -d").fails(), &["was not created for this project"]);
    cluster.rkubectl(&["create", "service", "clusterip", "web", "--tcp=80", "-n", "broken"]).ok();
    assert_has(
        &project.compose("up -d -n broken").fails(),
        &["service/web exists", "does not belong"],
    );
    assert_eq!(project.names("jobs,services,networkpolicies"), "");
    project.progress("down");
    cluster.rkubectl(&["delete", "service", "web", "-n", "broken"]).ok();

    let error = project.compose("up -d -n broken").fails();
    assert_has(&error, &["broken-migrate-1 didn't complete successfully: exit 3", "no such table"]);
    assert_eq!(project.names("jobs"), "job.batch/migrate\n");

    let binding = "create rolebinding dev -n broken --clusterrole=edit --user=dev";
    cluster.rkubectl(&Vec::from_iter(binding.split(' '))).ok();
    project.write("services: {migrate: {<<: *once, entrypoint: [/missing]}}");
    let error = project.compose("up -d --as dev").fails();
    assert_has(&error, &["failed to start", "/missing"]);
    project.write("services: {migrate: {image: registry.rkube.local/missing:1}}");
    assert_has(&project.compose("up -d").fails(), &["registry.rkube.local/missing:1"]);
}

fn attached(cluster: &Cluster) {
    let file = "
services:
  web: {<<: *server, restart: always, environment: {GREETING: hello}, healthcheck: {test: 'test -d /data', interval: 1s}}
  test: {<<: *once, command: ['echo tested; exit 4'], depends_on: {web: {condition: service_healthy}}}";
    let project = Project::new(cluster, "attached", file);
    let output = project.compose("up --exit-code-from test");
    assert_eq!(output.code, 4, "{output:?}");
    assert_has(
        &output.stdout,
        &[
            "web-1   | hello\n",
            "test-1  | tested\n",
            "test-1 exited with code 4",
            "web-1   | bye\n",
        ],
    );

    let log = project.dir.path().join("log");
    let mut up = project
        .command(&["--progress", "quiet", "up", "web"])
        .stdout(std::fs::File::create(&log).unwrap())
        .spawn()
        .unwrap();
    let printed = || std::fs::read_to_string(&log).unwrap();
    eventually("the first pod's greeting", 60, || printed().contains("hello").then_some(()));
    cluster
        .rkubectl(&[
            "delete",
            "pod",
            "-n",
            "attached",
            project.compose("ps --format {{.Pod}} web").ok().trim(),
        ])
        .ok();
    eventually("the next pod's greeting", 60, || {
        (printed().matches("hello").count() == 2).then_some(())
    });
    run("kill", &["-INT", &up.id().to_string()]).ok();
    assert_eq!(up.wait().unwrap().code(), Some(130));
    assert!(printed().ends_with("web-1  | bye\nweb-1 exited with code 7\n"), "{}", printed());
    assert!(project.containers().iter().all(|container| container["State"] == "exited"));
}

fn one_off(cluster: &Cluster) {
    let file = "
services:
  db: {<<: *server, healthcheck: {test: 'echo up > /data/state', interval: 1s}}
  tool: {<<: *once, profiles: [tools], depends_on: {db: {condition: service_healthy}}}";
    let project = Project::new(cluster, "oneoff", file);
    let input = project.dir.path().join("input");
    std::fs::write(&input, "a\r\nb").unwrap();
    let run = |flags: &[&str], script: &str| {
        let mut command = project.command(&[&["run"], flags, &["tool", script]].concat());
        finish(command.stdin(std::fs::File::open(&input).unwrap()), script)
    };
    let output = run(
        &["--rm", "-e", "A=$(b)"],
        "echo $A; echo problem >&2; wget -qO- http://db/state; cat; exit 9",
    );
    assert_eq!((output.code, output.stdout.as_str()), (9, "$(b)\nup\na\r\nb"), "{output:?}");
    assert!(output.stderr.ends_with("problem\n"), "{output:?}");
    assert_eq!(project.containers().len(), 1);
    assert_eq!(project.names("secrets"), "");

    // A shell would drop this variable, so the output comes from the log.
    assert_eq!(run(&["--name", "kept", "-e", "a.b=c"], "echo early; wc -c").ok(), "early\n4\n");
    assert_has(&project.compose("ps -a").ok(), &["kept", "Exited (0)"]);
    assert_has(&run(&["--rm"], "true").stderr, &["orphan containers (kept)"]);

    let line = format!(
        "{RKUBECTL} compose --progress quiet run --rm --remove-orphans --no-deps tool 'test -t 0 && echo terminal'"
    );
    let (terminal, _held_open) = std::io::pipe().unwrap();
    assert_eq!(
        finish(project.prepare(at_a_terminal(&line)).stdin(terminal), &line).ok(),
        "terminal\r\n"
    );
    project.progress("down");
    assert_eq!(project.names("pods"), "");
}

fn later_logs(cluster: &Cluster) {
    let file = "
services:
  first: {<<: *server, environment: {GREETING: one}}
  second: {<<: *once, command: ['echo two']}";
    let project = Project::new(cluster, "later-logs", file);
    project.progress("up -d first");
    let log = project.dir.path().join("log");
    let mut follow = project.command(&["logs", "-f"]);
    let mut follower = follow.stdout(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    let shows = |line: &str| std::fs::read_to_string(&log).unwrap().contains(line).then_some(());
    eventually("the first service's log", 60, || shows("| one"));
    project.progress("up -d second");
    eventually("the second service's log", 60, || shows("| two"));
    project.progress("stop");
    assert!(follower.wait().unwrap().success());
}

fn replaced_logs(cluster: &Cluster) {
    let file = |greeting: &str| {
        format!(
            "services:
  web: {{<<: *server, restart: always, environment: {{GREETING: {greeting}}}}}
  web-other: {{<<: *server, restart: always, environment: {{GREETING: other}}}}"
        )
    };
    let project = Project::new(cluster, "replaced", &file("one"));
    let await_greeting = |service: &str, greeting: &str| {
        eventually("the greeting", 30, || {
            project.compose(&format!("logs {service}")).ok().contains(greeting).then_some(())
        });
    };
    let say =
        |service: &str, word: &str| project.sh(service, &format!("echo {word} >/proc/1/fd/1"));
    project.progress("up --wait");
    await_greeting("web", "one");
    await_greeting("web-other", "other");
    say("web-other", "between");
    project.write(&file("two"));
    project.progress("up --wait");
    await_greeting("web", "two");

    assert_eq!(project.compose("logs web").ok(), "web-1  | two\n");
    let of_web = "one\nbye\ntwo\n";
    assert_eq!(project.compose("logs --replaced --no-log-prefix web").ok(), of_web);
    let merged = project.compose("logs --replaced --no-log-prefix").ok();
    assert!(merged.ends_with("\nbetween\nbye\ntwo\n") && merged.lines().count() == 5, "{merged}");
    let last = project.compose("logs --replaced --tail=1 web").ok();
    let fields = Vec::from_iter(last.split_whitespace());
    assert_eq!(fields[1..], ["|", "bye", "web-1", "|", "two"]);

    let logs = |flags: &[&str]| cluster.rkubectl(&[&["-n", "replaced", "logs"], flags].concat());
    assert_eq!(logs(&[fields[0]]).ok(), "one\nbye\n", "the label names the pod");
    assert_eq!(logs(&["deploy/web"]).ok(), "two\n");
    assert_eq!(logs(&["deploy/web", "--replaced"]).ok(), of_web);
    assert_eq!(logs(&["-l", "compose.rkube.dev/service=web", "--replaced"]).ok(), of_web);
    assert_has(&logs(&["deploy/web", "--replaced", "-c", "typo"]).fails(), &["such a container"]);

    let mut followers = [
        project.command(&["logs", "--replaced", "--follow", "--no-log-prefix", "web"]),
        project.prepare(Command::new("timeout")),
    ];
    followers[1].args([
        "120",
        RKUBECTL,
        "-n",
        "replaced",
        "logs",
        "deploy/web",
        "--replaced",
        "-f",
    ]);
    let followers = followers.map(|mut command| {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut past = vec![0; of_web.len()];
        child.stdout.as_mut().unwrap().read_exact(&mut past).unwrap();
        assert_eq!(past, of_web.as_bytes());
        child
    });
    project.progress("stop web");
    for child in followers {
        let rest = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
        assert_eq!(rest.replace("web-1 exited with code 7\n", ""), "bye\n");
    }
}
