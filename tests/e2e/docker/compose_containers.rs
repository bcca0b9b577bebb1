//! What a Compose container keeps, as one of Docker does: its files, name, address, output and data.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{Project, assert_has};
use crate::run::{eventually, finish};

pub const TESTS: &[Test] = &[
    ("a container keeps its files, name, address and log until it is recreated", identity),
    ("a start may follow a stop at once", start_after_stop),
    ("a restart reads secrets, configs and uploads again, and spares the pod's owner", restart),
    ("the output of a command that ends at once is complete", whole_output),
    ("anonymous volumes follow their containers, and any container mounts any volume", volumes),
    ("up stops before a service would start on other data", other_data),
    ("containers are created, inspected, signalled and awaited", further_commands),
];

const IDENTITY: &str = "hostname; hostname -i; cat /mark";

fn identity(cluster: &Cluster) {
    let file = |greeting: &str| {
        format!(
            "services:
  job: {{<<: *server, environment: {{GREETING: {greeting}}}}}
  always: {{<<: *server, restart: always, environment: {{GREETING: {greeting}}}}}"
        )
    };
    let project = Project::new(cluster, "identity", &file("one"));
    let each = |script| ["job", "always"].map(|service| project.sh(service, script));
    project.progress("up --wait");
    each("echo kept >/mark");
    let before = each(IDENTITY);
    let addresses = each("hostname -i");
    project.progress("restart");
    assert_eq!(each(IDENTITY), before);
    project.progress("stop");
    let why = |target| cluster.rkubectl(&["why", "-n", "identity", target]).ok();
    assert_has(&why("job/job"), &["the Compose service is stopped"]);
    project.progress("start");
    assert_eq!(each(IDENTITY), before);
    project.progress("kill job");
    assert_eq!(project.compose("ps -a --format {{.ExitCode}} job").ok(), "137\n");
    project.progress("up -d");
    project.progress("kill -s TERM always");
    let greetings =
        |service| project.compose(&format!("logs {service}")).ok().matches("one").count();
    eventually("four runs of each", 60, || {
        ([greetings("job"), greetings("always")] == [4, 4]).then_some(())
    });
    project.progress("up --wait");
    assert_eq!(each(IDENTITY), before);
    eventually("the service is not in progress", 20, || {
        (!why("job/job").contains("progress")).then_some(())
    });

    let nodes = || cluster.get(&["pods", "-n", "identity"], "{.items[*].spec.nodeName}");
    let placed = nodes();
    project.write(&file("two"));
    project.progress("up --wait");
    assert_eq!(each("cat /mark 2>/dev/null; true"), ["", ""]);
    assert_eq!((nodes(), each("hostname -i")), (placed, addresses));
}

fn start_after_stop(cluster: &Cluster) {
    let file = "services:
  db: {<<: *server, restart: unless-stopped}
  web: {<<: *server, restart: unless-stopped, depends_on: [db]}";
    let project = Project::new(cluster, "at-once", file);
    project.progress("up -d");
    project.sh("db", "echo kept >/mark");
    for (stop, start) in [("stop", "start"), ("kill", "start"), ("stop", "up -d")] {
        project.progress(stop);
        project.progress(start);
        assert_eq!(project.compose("ps --format {{.State}}").ok(), "running\nrunning\n");
    }
    assert_eq!(project.sh("db", "cat /mark"), "kept\n");
}

fn restart(cluster: &Cluster) {
    let file = "
secrets: {cert: {file: ./cert}}
configs: {conf: {file: ./conf}}
services:
  app: {<<: *server, secrets: [cert], configs: [conf], volumes: ['./bind:/bind']}
  side: {<<: *once, command: ['trap exit TERM; sleep 600 & wait'], network_mode: 'service:app'}";
    let mut project = Project::new(cluster, "reread", file);
    project.binds = "upload";
    let write = |content| ["cert", "conf", "bind"].map(|name| project.file(name, content));
    write("old ");
    project.progress("up --wait");
    let started = || project.sh("app", "cut -d' ' -f22 /proc/1/stat");
    let before = started();
    project.progress("stop side");
    assert_eq!(project.compose("ps --services").ok(), "app\n");
    project.progress("restart side");
    assert_eq!((project.compose("ps --services").ok(), started()), ("app\nside\n".into(), before));
    write("new ");
    project.progress("restart app");
    assert_eq!(project.sh("app", "cat /run/secrets/cert /conf /bind"), "new new new ");
}

fn whole_output(cluster: &Cluster) {
    const LINES: usize = 20_000;
    let project = Project::new(cluster, "output", "services: {tool: {<<: *once}}");
    let script = format!("seq {LINES}; seq {LINES} >&2");
    let expected = String::from_iter((1..=LINES).map(|line| format!("{line}\n")));
    for _ in 0..5 {
        let run = ["--progress", "quiet", "run", "--rm", "-T", "tool", &script];
        let output = finish(&mut project.command(&run), "run");
        let lengths = (output.code, output.stdout.len(), output.stderr.len());
        assert!(output.stdout == expected && output.stderr == expected, "{lengths:?}");
    }
}

fn volumes(cluster: &Cluster) {
    let file = "
volumes: {va: {}, vb: {}, vc: {}, outside: {external: true}}
services:
  app: {<<: *server, volumes: [/own, 'outside:/outside']}
  a: {<<: *server, volumes: ['va:/data']}
  b: {<<: *server, volumes: ['vb:/data']}
  c: {<<: *server, volumes: ['vc:/data']}
  backup: {<<: *once, profiles: [tools], command: ['ls /v'], volumes: ['va:/v/a', 'vb:/v/b', 'vc:/v/c']}";
    let project = Project::new(cluster, "owned", file);
    assert_has(&project.compose("up -d").fails(), &["compose -p owned volume create outside"]);
    project.progress("volume create outside");
    project.progress("up --wait");
    assert_eq!(project.compose("run --rm backup").ok(), "a\nb\nc\n");

    project.sh("app", "touch /own/f /outside/g /mark");
    project.progress("scale app=2");
    assert_eq!(project.compose("exec --index 1 app ls /mark /own/f").ok(), "/mark\n/own/f\n");
    assert_eq!(project.compose("exec --index 2 app ls /own").ok(), "");
    project.progress("up --wait --force-recreate app");
    assert_eq!(project.sh("app", "ls /own"), "f\n");
    project.progress("down");
    project.progress("up --wait app");
    assert_eq!(project.sh("app", "ls /own; ls /outside"), "g\n");
    project.progress("down -v");
    assert_eq!(project.names("pvc"), "");
}

fn other_data(cluster: &Cluster) {
    let db = "services:\n  db: {<<: *server, restart: always, volumes: ['./data:/data']}";
    let mut project = Project::new(cluster, "guarded", db);
    project.binds = "upload";
    project.progress("up --wait");
    project.sh("db", "echo precious >/data/rows");
    project.write(&format!("{db}\n  app: {{<<: *server, volumes: ['.:/app']}}"));
    assert_has(&project.compose("up -d").fails(), &["service \"db\"", "--yes"]);
    project.write(db);
    project.binds = "";
    assert_has(&project.compose("up -d").fails(), &["service \"db\"", "--yes"]);
    assert_eq!(project.sh("db", "ls /data"), "rows\n");
    project.progress("up --wait --yes");
    assert_eq!(project.sh("db", "ls /data"), "");
}

fn further_commands(cluster: &Cluster) {
    let file = "
services:
  app:
    <<: *once
    user: '1000'
    command: ['trap \"echo reloaded\" HUP; trap \"exit 6\" USR1; while :; do sleep 0.1; done']
    ulimits: {nofile: {soft: 512, hard: 700}, locks: {soft: 5, hard: 7}, core: 0}
    healthcheck: {test: 'false', interval: 1s, retries: 1}
  each: {<<: *server, deploy: {mode: global}}";
    let project = Project::new(cluster, "further", file);
    project.progress("create");
    assert_eq!(project.compose("ps -a --format {{.State}} app").ok(), "created\n");
    project.progress("start");
    let nodes = cluster.get(&["nodes"], "{.items[*].metadata.name}").split(' ').count();
    assert_eq!(project.compose("ps -q each").ok().lines().count(), nodes);
    eventually("the failed check", 10, || {
        project.compose("ps app").ok().contains("(unhealthy)").then_some(())
    });
    assert_eq!(project.sh("app", "awk '/open files/ {print $4, $5}' /proc/1/limits"), "512 700\n");
    // In an exec, runc before 1.1.13 races with Go's runtime to set `nofile` (opencontainers/runc#4195).
    assert_eq!(project.sh("app", "ulimit -Sx; ulimit -Hx; ulimit -Hc"), "5\n7\n0\n");
    assert_eq!(project.compose("exec -u root app id -u").ok(), "0\n");
    assert_has(&project.compose("top app").ok(), &["further-app-1", "1000", "trap"]);
    assert_has(&project.compose("stats --no-stream app").ok(), &["MEM USAGE", "further-app-1"]);
    assert_has(&project.compose("images app").ok(), &["further-app-1", "registry.rkube.local/web"]);

    project.file("note", "text");
    project.progress("cp note app:/tmp/copy");
    project.progress("cp app:/tmp/copy back");
    assert_eq!(std::fs::read_to_string(project.dir.path().join("back")).unwrap(), "text");

    project.progress("kill -s HUP app");
    eventually("the handler", 20, || {
        project.compose("logs app").ok().contains("reloaded").then_some(())
    });
    project.progress("kill --signal SIGUSR1 app");
    assert_eq!(project.compose("wait app").code, 6);
}
