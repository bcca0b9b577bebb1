//! Docker's commands on the containers, volumes and networks of Compose projects, and the lines that scripts have.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{RKUBECTL, assert_has};
use crate::docker::shell::{Shell, WAIT, WEB};
use crate::run::eventually;

pub const TESTS: &[Test] = &[
    ("the containers of a project have Docker's names, IDs and labels", project),
    ("the lines of scripts work, and prune spares projects", scripts),
    ("a service that is not selected blocks nothing", selection),
    ("up reports hooks, and follows scaling and mounted images", convergence),
];

/// The anchor `app` is a container that runs until it is stopped.
fn compose_file(name: &str, rest: &str) -> String {
    format!(
        "name: {name}\nx-app: &app {{image: shell, command: [sleep, '600'], stop_grace_period: 0s}}\n{rest}"
    )
}

fn project(cluster: &Cluster) {
    let shell = Shell::new(cluster, "one-docker");
    let services = format!(
        "volumes: {{data: {{}}}}
services:
  web: {{image: '{WEB}', restart: always, scale: 2, stop_grace_period: 0s, labels: {{team: a b}}}}
  db: {{<<: *app, container_name: my_db, volumes: ['data:/data'], mem_limit: 64m, ports: ['4011:80'],
    healthcheck: {{test: 'echo no table; false', interval: 1s, retries: 1}}}}"
    );
    shell.write("compose.yaml", &compose_file("my_shop", &services));
    shell.ok("docker compose up -d");
    // Without a namespace, the commands see all projects.
    let anywhere = |script: &str| format!("docker() {{ {RKUBECTL} docker \"$@\"; }}; {script}");
    let of_project = "-f label=com.docker.compose.project=my_shop";
    let states = || {
        shell.ok(&anywhere(&format!(
            "docker ps -a {of_project} --format '{{{{.Names}}}} {{{{.State}}}}' | sort"
        )))
    };
    assert_eq!(states(), "my_db running\nmy_shop-web-1 running\nmy_shop-web-2 running");
    assert_eq!(shell.ok("docker ps -q --no-trunc | sort"), shell.ok("docker compose ps -q | sort"));
    assert_eq!(shell.ok("docker ps -f name=web-2 --format '{{.Label \"team\"}}'"), "a b");
    assert_eq!(
        shell.ok("docker ps -f volume=my_shop_data -f publish=4011 --format '{{.Names}}'"),
        "my_db"
    );
    assert_eq!(shell.ok(&format!("docker volume ls -q {of_project}")), "my_shop_data");
    assert_eq!(
        shell.ok(&anywhere("echo row >f; docker cp f my_db:/data; docker exec my_db cat /data/f")),
        "row"
    );
    assert_eq!(
        shell.ok("docker exec my_db sh -c 'ls /.dockerenv; env | grep -c -e ^KUBE -e ^JOB; true'"),
        "/.dockerenv\n0"
    );
    let fields =
        "{{.Name}} {{.HostConfig.Memory}} {{json .HostConfig.PortBindings}} {{gt .State.Pid 1}}";
    assert_eq!(
        shell.ok(&format!("docker inspect -f '{fields}' $(docker compose ps -q db)")),
        r#"/my_db 67108864 {"80/tcp":[{"HostIp":"","HostPort":"4011"}]} true"#
    );
    assert_eq!(
        shell.ok("docker inspect -f {{.Image}} my_db"),
        shell.ok("docker inspect -f {{.ID}} shell")
    );
    eventually("the failed check is in the log", 60, || {
        shell
            .ok("docker inspect -f '{{json .State.Health}}' my_db")
            .contains("no table")
            .then_some(())
    });
    let fetch =
        format!("docker run --rm --network my_shop_default --entrypoint wget {WEB} -qO- web:8080");
    assert_has(&shell.ok(&anywhere(&fetch)), &["Hello from"]);
    shell.fails("docker network rm my_shop_default", 1, "uses it");
    shell.fails("docker run --name my_db shell", 125, "already in use");

    shell.ok("docker exec my_shop-web-2 touch /tmp/mine; docker stop my_shop-web-2 my_db");
    assert_eq!(states(), "my_db exited\nmy_shop-web-1 running\nmy_shop-web-2 exited");
    shell.ok("docker start my_shop-web-2 my_db; docker restart my_shop-web-1");
    shell.ok("docker exec my_shop-web-2 ls /tmp/mine");
    assert_eq!(states(), "my_db running\nmy_shop-web-1 running\nmy_shop-web-2 running");
    shell.fails("docker rm -f my_shop-web-2", 1, "only be removed with all its containers");

    // Only `rkube up` lets a command without a namespace disturb a project, and this user cannot tell that it is one.
    cluster
        .rkubectl(&[
            "-n",
            "one-docker",
            "create",
            "rolebinding",
            "ann",
            "--clusterrole=edit",
            "--user=ann",
        ])
        .ok();
    shell.ok(&format!("{RKUBECTL} config view --raw >config; {RKUBECTL} --kubeconfig config config set-context --current --namespace one-docker"));
    let as_guest = format!("{RKUBECTL} --kubeconfig config --as ann docker");
    for verb in ["stop", "kill", "rm -f"] {
        shell.fails(
            &format!("{as_guest} {verb} $({as_guest} ps -q)"),
            1,
            "rkubectl -n one-docker docker",
        );
    }
    assert_eq!(states(), "my_db running\nmy_shop-web-1 running\nmy_shop-web-2 running");

    shell.write("other.yaml", &compose_file("other", "networks: {net: {}}\nservices: {twin: {<<: *app, container_name: my_db, networks: [net]}}"));
    shell.ok("docker compose -f other.yaml up -d");
    shell.fails("docker stop my_db", 1, "my_db of the project other, in the namespace one-docker");
    shell.ok("docker compose run -d --name my_job --no-deps web; docker exec my_job true");
    shell.ok("docker rm -f $(docker ps -aq)");
    shell.ok(&format!(
        "k() {{ {RKUBECTL} -n one-docker \"$@\"; }}; k create deployment odd --image {WEB} --replicas 0
        k label deployment odd compose.rkube.dev/project=odd; k annotate deployment odd compose.rkube.dev/record=text"
    ));
    shell.fails(
        "docker ps; docker rm -f absent",
        0,
        "containers of the namespace one-docker are omitted",
    );
    cluster.rkubectl(&["-n", "one-docker", "delete", "deployment", "odd"]).ok();
    assert_eq!(shell.objects("deployment,job,pod,service"), "");
    assert_eq!(shell.ok("docker run --rm -v my_shop_data:/data shell cat /data/f"), "row");
}

fn scripts(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-scripts");
    let version = env!("CARGO_PKG_VERSION");
    for line in ["-v", "buildx version", "info", "version --format {{.Server.Version}}"] {
        assert_has(&shell.ok(&format!("{RKUBECTL} docker {line}")), &[version]);
    }
    shell.fails("docker container inspect shell", 1, "No such container: shell");
    shell.fails("docker network connect a b", 125, "one --network for each");

    let script = "trap 'exit 7' INT; read -r line; echo got \\$line; sleep 600 & wait";
    shell.ok(&format!("docker create -i --name box -p 4012:80 shell sh -c \"{script}\""));
    assert_eq!(shell.ok("docker inspect -f {{.State.Status}} box"), "created");
    shell.ok("docker start box");
    assert_eq!(
        shell.ok("docker port box; docker port box 80"),
        "80/tcp -> 127.0.0.1:4012\n127.0.0.1:4012"
    );
    assert_has(&shell.ok("docker top box"), &["PID", "read -r line"]);
    assert_eq!(shell.ok("docker stats --no-stream --format {{.Name}}"), "box");
    assert_eq!(shell.ok("echo A=b >vars; docker exec --env-file vars box sh -c 'echo $A'"), "b");
    let (attached, first_line) =
        shell.spawn("sh -c '(echo it; sleep 600 2>&- &) | docker attach box'");
    assert_eq!(first_line, "got it\n");
    assert_eq!(
        shell.ok("docker wait box >code & docker stop -s SIGINT box; wait; cat code"),
        "box\n7"
    );
    assert_eq!(attached.wait_with_output().unwrap().status.code(), Some(7));

    let listener = std::net::TcpListener::bind("127.0.0.1:4013").unwrap();
    shell.fails(
        &format!("docker run -d --name late -p 4013:80 shell {WAIT}"),
        125,
        "already in use by another program",
    );
    drop(listener);

    shell.write("Dockerfile", "FROM shell\nLABEL a=b");
    shell.ok("docker build -q -t spare --cache-from x --provenance=false --output type=docker --metadata-file meta .");
    assert_has(&shell.ok("docker inspect -f '{{index .RepoDigests 0}}' spare"), &["spare@sha256:"]);
    shell.ok("grep -q $(docker inspect -f {{.Id}} spare) meta");
    let services = "volumes: {data: {}}\nservices: {db: {<<: *app, volumes: ['data:/data', /own]}}";
    shell.write("compose.yaml", &compose_file("kept", services));
    shell.ok("docker compose up -d; docker compose stop; docker network create unused-net");
    shell.ok("docker run --name anonymous -v /own -v named:/named shell true");
    shell.ok("docker container prune -f --filter until=1h; docker inspect box");
    shell.ok("for kind in container network volume image; do docker $kind prune -f; done");
    assert_eq!(shell.ok("docker ps -a --format {{.Names}}"), "kept-db-1");
    assert_eq!(shell.ok("docker network ls -q -f name=unused-net"), "");
    assert_eq!(shell.ok("docker volume ls -q -f dangling=true"), "named");
    shell.ok("docker inspect spare; docker compose down");
    assert_eq!(shell.ok("docker volume prune -af"), "Deleted: named");
    assert_eq!(shell.ok("docker volume ls -q | wc -l"), "2");
}

fn selection(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-selection");
    let services = "services:
  db: {<<: *app, environment: {TOKEN: of-service}}
  app: {<<: *app, env_file: absent.env, depends_on: [db]}
  odd: {<<: *app, runtime: other}
  web: {<<: *app, ports: ['4014:80'], depends_on: [db]}
  debug: {<<: *app, ports: ['4014:80']}
  first: {<<: *app, container_name: same}
  second: {<<: *app, container_name: same}
  task: {image: shell, command: [echo, done], depends_on: [db]}";
    shell.write("compose.yaml", &compose_file("choice", services));
    shell.write(".env", "TOKEN=from-dotenv");
    shell.ok("docker compose up -d web first; docker compose ps; docker compose config --services");
    shell.fails("docker compose up -d app", 1, "absent.env");
    shell.fails("docker compose up -d odd", 1, "runtime");
    shell.fails("docker compose up -d web debug", 1, "also publishes port 4014");
    shell.fails("docker compose up -d debug", 1, "already allocated by the container choice-web-1");
    shell.fails("docker compose up -d second", 1, "already in use by service \"first\"");
    for verb in ["run --rm", "exec"] {
        assert_eq!(
            shell.ok(&format!("docker compose {verb} -e TOKEN db sh -c 'echo $TOKEN'")),
            "from-dotenv"
        );
    }

    // An attached `up` ends with the services that it names, and leaves their dependencies.
    shell.ok("docker compose stop web; docker compose up -d debug; docker compose up task");
    shell.fails("docker compose start web", 1, "already allocated by the container choice-debug-1");
    shell.ok("docker compose stop debug");
    let interrupted = "timeout --preserve-status -s INT 170 docker compose up web & \
        until docker compose ps | grep -q web.*Up; do sleep 0.2; done; kill -INT $!; wait $! || echo $?";
    assert_eq!(shell.ok(interrupted).lines().last(), Some("130"));
    assert_eq!(shell.ok("docker compose ps --services"), "db\nfirst");
    shell.fails("docker compose --dry-run down", 1, "nothing was done");
    shell.ok("docker compose down");
    assert_eq!(shell.objects("job,pod"), "");
}

fn convergence(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-convergence");
    let services = "services:
  job: {<<: *app, stop_grace_period: 2s}
  always: {<<: *app, stop_grace_period: 2s, restart: always}
  hooked: {<<: *app, post_start: [{command: [sh, -c, 'echo no table; exit 1']}]}
  early: {<<: *app, pre_start: [{command: ['true']}, {command: [sh, -c, 'exit 17']}]}
  late: {<<: *app, stop_grace_period: 2s, pre_stop: [{command: [sh, -c, 'echo no dump; exit 1']}]}
  site: {<<: *app, volumes: [{type: image, source: files, target: /files}]}";
    shell.write("compose.yaml", &compose_file("steady", services));
    for count in [2, 1, 2] {
        shell.ok(&format!(
            "docker compose up --wait --scale job={count} --scale always={count} job always"
        ));
        let pods = shell.ok(&format!("{RKUBECTL} -n docker-convergence get pods --no-headers"));
        assert!(pods.lines().count() == 2 * count && !pods.contains("Terminating"), "{pods}");
    }
    shell.fails("docker compose up -d hooked", 1, "its post_start hook failed");
    shell.fails("docker compose up -d early", 1, "in pre_start[1], its init container");
    shell.fails(
        "docker compose up -d late; docker compose down late",
        0,
        "pre_stop hook of service \"late\" failed: no dump",
    );
    shell.write("Dockerfile", "FROM scratch\nCOPY version /");
    for version in ["1", "2"] {
        shell.write("version", version);
        shell.ok("docker build -q -t files .; docker compose up -d site");
        assert_eq!(shell.ok("docker compose exec site cat /files/version"), version);
    }
}
