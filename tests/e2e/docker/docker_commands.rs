//! Docker's commands, typed into a shell in which `docker` stands for `rkubectl docker`.

use crate::Test;
use crate::cluster::Cluster;
use crate::docker::compose_project::{RKUBECTL, assert_has};
use crate::docker::private_registry::PrivateRegistry;
use crate::docker::shell::{Shell, WAIT, WEB};
use crate::outages::lost_nodes::KilledNode;
use crate::run::{eventually, finish, run};
use rkube_testing::process::send_signal;

pub const TESTS: &[Test] = &[
    ("the commands of a first tutorial work as typed", tutorial),
    ("images are tagged, pushed after a login, and removed", images),
    ("an attached container has its own streams and exit code", attached),
    ("an attached container gets and sends every byte", attached_bytes),
    ("containers share volumes and networks, and only those", volumes_and_networks),
    ("commands may follow at once, or run at the same time", sequences),
    ("a Compose file takes over the containers with their data", takeover),
];

pub const FAULTS: &[Test] = &[("a container that always restarts survives its node", lost_node)];

fn await_page(port: u16, text: &str) {
    let url = format!("http://localhost:{port}/");
    eventually(&format!("{url} has {text:?}"), 60, || {
        run("curl", &["--silent", "--max-time", "2", &url]).stdout.contains(text).then_some(())
    });
}

fn tutorial(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-run");
    let start = r#"ENTRYPOINT ["sh", "-c", "echo listening; exec web"]"#;
    shell.write("Dockerfile", &format!("FROM {WEB}\nENV PORT=3000 GREETING=Greetings\n{start}\n"));
    shell.ok("docker build . -t greeting-app");
    let (mut foreground, first_line) = shell.spawn("docker run -p 4000:3000 greeting-app");
    assert_eq!(first_line, "listening\n");
    await_page(4000, "Greetings");

    let table = shell.ok("docker ps");
    let header = Vec::from_iter(
        table.lines().next().unwrap().split("  ").map(str::trim).filter(|t| !t.is_empty()),
    );
    assert_eq!(header, ["CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES"]);
    assert_has(&table, &["greeting-app", "Up ", ":4000->3000/tcp"]);
    let id = shell.ok("docker ps -q");
    let name = shell.ok("docker ps --format '{{.Names}}'");
    assert!(id.len() == 12 && table.contains(&id) && table.ends_with(&name), "{table}");
    let (follower, first_line) = shell.spawn(&format!("docker logs -f {name}"));
    assert_eq!(first_line, "listening\n");
    let session = shell.type_into(&format!("docker exec -it {name} sh"), "tty; exit 5\n");
    assert!(session.code == 5 && session.stdout.contains("/dev/pts/"), "{session:?}");
    assert_eq!(shell.ok(&format!("docker kill {id}")), id);
    assert_eq!(foreground.wait().unwrap().code(), Some(137));
    let rest = follower.wait_with_output().unwrap();
    assert!(
        rest.status.success() && !String::from_utf8_lossy(&rest.stdout).contains("exited"),
        "{rest:?}"
    );
    assert_eq!(shell.ok("docker ps -q"), "");
    assert_has(&shell.ok("docker ps -a"), &["Exited (137)"]);
    let why = cluster
        .rkubectl(&["why", "-n", "docker-run", &format!("job/{}", name.replace('_', "-"))])
        .ok();
    assert_has(&why, &[&format!("docker start {name}")]);

    assert_has(
        &shell.ok("docker pull registry.rkube.local/web:2"),
        &["Digest: sha256:", "Status: "],
    );
    let session = shell.type_into("docker run -it --rm shell", "echo $((6 * 7)); exit 4\n");
    assert!(session.code == 4 && session.stdout.contains("42"), "{session:?}");
    assert_eq!(shell.ok("docker ps -aq"), id);

    shell.ok("docker run -d --name talk shell sh -c 'echo out; echo err >&2; printf end'");
    shell.ok("docker logs -f talk >out 2>err; docker rm talk");
    assert_eq!(shell.ok("cat out; echo '|'; cat err"), "out\nend|\nerr");

    assert_eq!(shell.ok("docker network create todo-app").len(), 64);
    let database = shell.ok(&format!(
        "docker run -d --network todo-app --network-alias mysql -v todo-mysql-data:/www -e GREETING=todos {WEB}"
    ));
    assert_eq!(database.len(), 64);
    let client = "docker run --rm --network todo-app shell sh -c 'until wget -qO- mysql:8080; do sleep 0.1; done'";
    assert_has(&shell.ok(client), &["todos from"]);
    let volume: serde_json::Value =
        serde_json::from_str(&shell.ok("docker volume inspect todo-mysql-data")).unwrap();
    assert_eq!(volume[0]["Name"], "todo-mysql-data");
    let page = std::fs::read_to_string(format!(
        "{}/index.html",
        volume[0]["Mountpoint"].as_str().unwrap()
    ));
    assert_has(&page.unwrap_or_else(|error| panic!("{volume}: {error}")), &["todos from"]);

    assert_eq!(shell.ok("docker rm -f $(docker ps -aq)"), format!("{}\n{id}", &database[..12]));
    shell.ok(
        "docker volume rm todo-mysql-data; docker network rm todo-app; docker rmi greeting-app",
    );
    let left = shell.objects("job,pod,service,secret,pvc,networkpolicy");
    assert_eq!(left, "networkpolicy.networking.k8s.io/network.docker-bridge\n");
}

fn images(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-images");
    let registry = PrivateRegistry::start(cluster);
    registry.trust(cluster);
    let host = &registry.address;
    shell.ok("printf 'FROM shell\nLABEL a=b' | docker image build -t versioned -");
    let id = shell.ok("docker images -q versioned");
    shell.ok(&format!("docker tag {id} {host}/versioned:1; docker tag {WEB} {host}/pulled"));
    let table = shell.ok("docker images");
    assert!(table.starts_with("REPOSITORY ") && !table.contains("docker.io"), "{table}");
    assert_eq!(table.matches(&id).count(), 2, "{table}");

    shell.fails(&format!("docker push {host}/versioned:1"), 1, "401 Unauthorized");
    shell.fails(
        &format!("echo wrong | docker login -u ann --password-stdin {host}"),
        1,
        "401 Unauthorized",
    );
    assert!(!shell.home.path().join(".docker").exists());
    let login = shell.type_into(&format!("docker login https://{host}/"), "ann\nsecret\n");
    assert!(login.code == 0 && login.stdout.contains("Login Succeeded"), "{login:?}");
    for name in ["versioned:1", "pulled"] {
        let pushed = shell.ok(&format!("docker push {host}/{name}"));
        let image = format!("docker://{host}/{name}");
        let inspect =
            ["inspect", "--format={{.Digest}}", "--tls-verify=false", "--creds=ann:secret", &image];
        assert!(pushed.ends_with(run("skopeo", &inspect).ok().trim()), "{pushed}");
    }

    shell.fails(&format!("docker rmi {id}"), 1, "has several names");
    assert_eq!(
        shell.ok(&format!("docker rmi {host}/versioned:1")),
        format!("Untagged: {host}/versioned:1")
    );
    shell.ok(&format!("docker run --name user {id} true"));
    shell.fails("docker rmi versioned", 1, "the container user uses the image");
    shell.ok(&format!("docker rm user; docker rmi versioned {host}/pulled"));
    assert_eq!(shell.ok("docker images -q versioned"), "");
    let pulled =
        shell.run(&format!("docker run --rm --entrypoint sh {host}/pulled -c 'echo $VERSION'"));
    assert!(pulled.stdout == "1\n" && pulled.stderr.contains("Unable to find image"), "{pulled:?}");
    shell.ok(&format!("docker rmi {host}/pulled; docker logout {host}"));
    assert_eq!(shell.ok(&format!("docker images -q {host}/pulled")), "");
    shell.fails(
        &format!("docker run -v unused:/data {host}/pulled"),
        125,
        "failed to get the image",
    );
    assert_eq!(shell.objects("job,pod,secret,pvc"), "");
}

fn attached(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-attached");
    let script = r#"printf "a\r\n"; cat; echo error >&2; echo run >>/runs; exit $(wc -l </runs)"#;
    let first = shell.run(&format!("docker run --name again shell sh -c '{script}'"));
    assert_eq!((first.code, &*first.stdout, &*first.stderr), (1, "a\r\n", "error\n"));
    let second = shell.run("docker start -a again");
    assert_eq!((second.code, &*second.stdout, &*second.stderr), (2, "a\r\n", "error\n"));
    // Without a client, the container must wait neither for one nor for its stdin.
    shell.ok("docker start again");
    eventually("the third run", 60, || {
        (shell.ok("docker inspect -f '{{.State.ExitCode}}' again") == "3").then_some(())
    });
    assert_eq!(shell.ok("echo input | docker run -i --rm shell cat"), "input");
    assert_has(&shell.ok("docker run -t --rm shell tty"), &["/dev/pts/"]);
    shell.fails("docker run -it shell", 125, "not a TTY");
    shell.fails("docker run --unknown shell", 125, "unknown flag");
    shell.fails("docker run --name again shell", 125, "already in use");
    shell.fails("docker run --memory-reservation 9t shell", 125, "Insufficient memory");
    shell.fails("docker run --rm shell missing", 127, "not found");
    shell.fails("docker run -d --rm shell /etc/passwd", 126, "failed to start");

    let without_shell =
        format!("FROM scratch\nCOPY --from={WEB} /bin/busybox /echo\nENTRYPOINT [\"/echo\"]");
    shell.write("Dockerfile", &without_shell);
    assert_eq!(shell.ok("docker run --rm $(docker build -q .) text"), "text");

    let waiting = "sh -c 'trap \"echo bye; exit 3\" TERM; echo ready; sleep 600 & wait'";
    let (interrupted, _) = shell.spawn(&format!("docker run --rm shell {waiting}"));
    send_signal(&interrupted, "INT").ok();
    let output = interrupted.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*output.stdout), (Some(3), &b"bye\n"[..]));
    assert_eq!(shell.ok("docker ps -a --format '{{.Names}}'"), "again");
}

/// The image has no shell, and a variable has a name that a shell would drop.
fn attached_bytes(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-bytes");
    shell.write(
        "Dockerfile",
        &format!(
            "FROM scratch\nCOPY --from={WEB} /bin/busybox /busybox\nENTRYPOINT [\"/busybox\"]"
        ),
    );
    shell.write("compose.yaml", "services: {tool: {image: tool, environment: {a.b: c}}}");
    shell.ok(
        "docker build -q -t tool .; head -c 5000000 /dev/urandom >data; printf 'a\\r\\n' >>data",
    );
    let compose = format!("{RKUBECTL} compose -n docker-bytes -p bytes run --rm -T tool");
    for run in ["docker run --rm -i -e a.b=c tool", &compose] {
        shell.ok(&format!("{run} cat <data >copy; cmp data copy"));
        // The container exits long before its output is read.
        shell.ok(&format!(
            "head -c 1000000 data >part; {run} cat <part | (sleep 3; cat) >copy; cmp part copy"
        ));
        let redirected = "sh -c 'exec 2>&- 3>&1 >/f; /busybox cat; /busybox cat /f >&3'";
        shell.ok(&format!("{run} {redirected} <data >copy; cmp data copy"));
    }
    let both = shell.run("docker run --name both tool sh -c 'echo data; echo warning >&2; exit 3'");
    assert_eq!((both.code, &*both.stdout, &*both.stderr), (3, "data\n", "warning\n"));
    let log = shell.run("docker logs both");
    assert_eq!((&*log.stdout, &*log.stderr), ("data\n", "warning\n"));

    // A client that disappears leaves nothing waiting, and a part of the input does not count as all of it.
    let exit_code = |name: &str| {
        let state = || {
            shell.ok(&format!(
                "docker inspect -f '{{{{.State.Status}}}} {{{{.State.ExitCode}}}}' {name}"
            ))
        };
        eventually("the container exits", 60, || state().strip_prefix("exited ").map(String::from))
    };
    for (name, input, expected) in [("cut", "part\n", "137"), ("unused", "", "0")] {
        shell.ok("rm -f input; mkfifo input");
        shell.write("start", input);
        let first = if input.is_empty() { "echo ready" } else { "read -r line; echo ready" };
        let script = format!(
            "exec 9<>input; cat start >&9; exec docker run -i --name {name} tool sh -c '{first}; /busybox cat; echo end' <input"
        );
        let (mut client, _) = shell.spawn(&format!("sh -c \"{script}\""));
        run("pkill", &["-KILL", "-P", &client.id().to_string()]).ok();
        client.wait().unwrap();
        assert_eq!(exit_code(name), expected);
    }
    assert_eq!(shell.ok("docker logs unused"), "ready\nend");
}

fn volumes_and_networks(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-shared");
    assert_eq!(shell.ok("docker volume create --label team=a my_data"), "my_data");
    shell.ok("docker run --rm -v my_data:/a -v my-data:/b shell sh -c 'echo first >/a/file; echo second >/b/file'");
    shell.ok(&format!(
        "docker run -d --name my_app --mount src=my_data,dst=/data -v /own shell {WAIT}"
    ));
    shell.ok(&format!("docker run -d --name my-app -v my-data:/data:ro -v /own --rm shell {WAIT}"));
    assert_eq!(
        shell.ok("docker exec my_app cat /data/file; docker exec my-app cat /data/file"),
        "first\nsecond"
    );
    assert_eq!(shell.ok("docker volume ls -q -f label=team=a"), "my_data");
    shell.ok("echo copied >note; docker cp note my_app:/own; docker cp my_app:/own/note back");
    assert_eq!(shell.ok("cat back; docker stop my_app my-app"), "copied\nmy_app\nmy-app");
    shell.fails("docker volume rm my_data", 1, "in use by the container my_app");
    shell.ok("docker rm my_app; docker volume rm my_data my-data");
    // `--rm` has deleted the other anonymous volume.
    assert_eq!(
        shell.ok(
            "docker run --rm -v $(docker volume ls -qf dangling=true):/old shell cat /old/note"
        ),
        "copied"
    );

    shell.ok(&format!(
        "docker network create shared-front; docker run -d --name web --network shared-front {WEB}"
    ));
    shell.fails("docker run --network absent shell", 125, "network absent not found");
    shell.fails("docker network rm shared-front", 1, "the container web uses it");
    let address = shell
        .ok("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' web");
    let fetch = "until wget -qO- web:8080; do sleep 0.1; done";
    let project = format!(
        "name: joined\nnetworks: {{default: {{name: shared-front, external: true}}}}\n\
         services: {{client: {{image: shell, command: [sh, -c, '{fetch}']}}}}"
    );
    shell.write("compose.yaml", &project);
    assert_has(&shell.ok("docker compose run --rm client"), &["Hello from"]);
    shell.fails(
        &format!("docker run --rm shell sh -c 'timeout 2 wget -qO- {address}:8080; exit $?'"),
        143,
        "",
    );
}

fn sequences(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-sequences");
    let server =
        |name: &str| format!("docker run -d --name {name} -p 4001:8080 -e GREETING={name} {WEB}");
    shell.ok(&server("old"));
    shell.fails(&server("new"), 125, "port is already allocated by the container old");
    shell.fails("docker rm old", 1, "container is running");
    await_page(4001, "old from");
    shell.ok("docker stop old; docker start new");
    await_page(4001, "new from");
    shell.fails("docker restart old", 1, "port is already allocated by the container new");
    // The container exits, and nothing releases its port.
    shell.ok("docker kill -s TERM new");
    eventually("the exit", 60, || shell.ok("docker ps -q").is_empty().then_some(()));
    shell.ok("docker start old; docker exec old touch /kept; docker restart old; docker exec old ls /kept");
    await_page(4001, "old from");
    shell.fails("docker exec old missing", 127, "missing");
    let partial = shell.run("docker stop absent old");
    assert!(
        partial.code == 1
            && partial.stdout == "old\n"
            && partial.stderr.contains("No such container"),
        "{partial:?}"
    );
    shell.ok("docker rm -f absent old new");

    let parallel = "for name in one two three; do docker run -d -P --name $name -e GREETING=$name \"$0\" & done; wait";
    let started = finish(shell.command(parallel).arg(WEB), parallel);
    assert_eq!(started.stdout.lines().count(), 3, "{started:?}");
    for name in ["one", "two", "three"] {
        let port = shell.ok(&format!("docker inspect -f '{{{{(index .NetworkSettings.Ports \"8080/tcp\" 0).HostPort}}}}' {name}"));
        await_page(port.parse().unwrap(), &format!("{name} from"));
    }
    assert_has(&shell.ok("docker run --rm --link two shell wget -qO- two:8080"), &["two from"]);
    shell.ok("docker rm -f $(docker ps -q); docker run -d --rm --name brief shell true");
    eventually("the removal", 60, || shell.ok("docker ps -aq").is_empty().then_some(()));
    // The name is free at once, although the cluster is still removing the pod.
    shell.ok("for n in 1 2 3; do docker run --rm --name brief shell true; done");
    assert_eq!(shell.ok("docker ps -aq; docker container prune -f"), "");
    assert_eq!(shell.objects("job,pod,service,secret"), "");
}

fn takeover(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-takeover");
    shell.write("variables", "PASSWORD=pa$$\"word\r\nLogging:Level=2\r\n");
    shell.ok(&format!(
        "export RKUBE_COMPOSE_BINDS=upload; mkdir site; echo uploaded >site/file; docker network create back
        docker run -d --name db --restart always --network back --env-file variables -v rows:/rows -v /own shell {WAIT}
        docker run -d --name web --network back -p 4002:8080 -v ./site:/site {WEB}
        docker run --name once -v rows:/rows shell sh -c 'echo once >>/rows/file'
        docker exec db sh -c 'echo layer >/file; echo anonymous >/own/file'; docker exec web sh -c 'echo layer >/file'
        mkdir project; rm variables; docker to-compose >project/compose.yaml"
    ));
    let file = std::fs::read_to_string(shell.home.path().join("project/compose.yaml")).unwrap();
    let advice = file
        .lines()
        .next()
        .unwrap()
        .split_once(": rkubectl ")
        .unwrap_or_else(|| panic!("{file}"))
        .1;
    let up = format!("cd project; RKUBE_COMPOSE_BINDS=upload {RKUBECTL} {advice}");
    let pods = shell.objects("pod");
    shell.ok(&up);
    assert_eq!(shell.objects("pod"), pods, "{file}");
    let data =
        "docker exec db cat /file /rows/file /own/file; docker exec web cat /file /site/file";
    assert_eq!(shell.ok(data), "layer\nonce\nanonymous\nlayer\nuploaded");
    await_page(4002, "Hello from");

    shell.write("project/compose.yaml", &file.replace("Level=2", "Level=3"));
    shell.ok(&up);
    shell.ok("docker exec db true");
    let kept = shell
        .ok("cd project; docker compose exec db sh -c 'cat /rows/file /own/file; echo $PASSWORD'");
    assert_eq!(kept, "once\nanonymous\npa$$\"word");
    shell.ok("cd project; docker compose --profile stopped down --volumes");
    assert_eq!(shell.ok("docker run --rm -v rows:/rows shell cat /rows/file"), "once");
}

fn lost_node(cluster: &Cluster) {
    let shell = Shell::new(cluster, "docker-lost-node");
    // The new pod of an attached container must not wait for a client.
    let start = "sh -c 'echo started; exec web'";
    let (mut client, _) =
        shell.spawn(&format!("docker run --name web --restart always -p 4003:8080 shell {start}"));
    let id = shell.ok("docker ps -q");
    let place = || shell.ok("docker ps --format '{{.State}} {{.Node}}'");
    let node = place().strip_prefix("running ").unwrap().to_owned();
    cluster.node("kill", &node);
    let _killed = KilledNode { cluster, node: node.clone() };
    assert!(!client.wait().unwrap().success());
    eventually("another node", 120, || {
        place().strip_prefix("running ").is_some_and(|new| new != node).then_some(())
    });
    await_page(4003, "Hello from");
    assert_eq!(shell.ok(&format!("docker rm -f {id}; docker ps -aq")), id);
}
