//! Bad input and a full disk get an error that gives the reason, and the server keeps running.

use crate::curl::request;
use crate::ports::free_port;
use crate::server::{self, Server, within};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

pub const TESTS: &[(&str, fn())] = &[
    ("bodies", bodies),
    ("yaml_bombs", yaml_bombs),
    ("extreme_numbers_and_sizes", extreme_numbers_and_sizes),
    ("invalid_credentials", invalid_credentials),
    ("a_port_in_use", a_port_in_use),
    ("a_data_directory_in_use", a_data_directory_in_use),
    ("a_full_disk", a_full_disk),
];

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const TIMEOUT: Duration = Duration::from_secs(60);

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends a request as the administrator. Returns the status code and the body.
fn send(server: &Server, method: &str, path: &str, kind: &str, body: &[u8]) -> (u16, String) {
    let response = request(server, method, path, &[&format!("content-type: {kind}")], body);
    (response.code, response.body)
}

fn config_map(name: &str, data: &str) -> String {
    format!(
        r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}},"data":{data}}}"#
    )
}

/// Asserts that the server is running, stored no bad object, and accepts a valid one.
#[track_caller]
fn assert_healthy(server: &mut Server) {
    server.assert_alive();
    let names = || text(&server.rkubectl(&["get", "configmaps", "-o", "name"]).stdout);
    assert_eq!(names(), "configmap/kube-root-ca.crt\n", "nothing bad was stored");
    let (code, response) =
        send(server, "POST", CONFIG_MAPS, JSON, config_map("good", "{}").as_bytes());
    assert_eq!(code, 201, "{response}");
}

fn bodies() {
    let mut server = Server::start();
    let deep = |n: usize| format!("{}1{}", r#"{"a":"#.repeat(n), "}".repeat(n));
    let lists = |n: usize| format!("{}{}", "[".repeat(n), "]".repeat(n));
    let big = config_map("big", &format!(r#"{{"a":"{}"}}"#, "x".repeat(3 << 20)));
    let mut invalid = config_map("bytes", r#"{"a":"?"}"#).into_bytes();
    let at = invalid.iter().position(|b| *b == b'?').unwrap();
    invalid[at] = 0xff;
    let cases: Vec<(&str, Vec<u8>, u16, &str)> = vec![
        ("nothing", vec![], 400, ""),
        ("half", br#"{"apiVersion":"#.to_vec(), 400, "unexpected end"),
        ("no object", b"[1]".to_vec(), 400, ""),
        ("deep objects", config_map("deep", &deep(200_000)).into_bytes(), 400, ""),
        ("deep lists", config_map("deep", &lists(500_000)).into_bytes(), 400, ""),
        ("only deep", lists(1_000_000).into_bytes(), 400, ""),
        ("more than 3 MiB", big.into_bytes(), 413, "Request entity too large: limit is 3145728"),
        ("no UTF-8", invalid, 400, "unicode"),
        (
            "another kind",
            config_map("k", "{}").replace("ConfigMap", "Secret").into_bytes(),
            400,
            "Secret",
        ),
        (
            "a wrong type",
            config_map("t", r#"{"a":{"b":1}}"#).into_bytes(),
            400,
            "cannot unmarshal object",
        ),
    ];
    for (what, body, expected, words) in cases {
        let (code, response) = send(&server, "POST", CONFIG_MAPS, JSON, &body);
        assert_eq!(code, expected, "{what}: {response}");
        assert!(response.contains(words), "{what}: {response}");
        assert!(response.contains(r#""kind":"Status""#), "{what}: {response}");
        assert!(response.len() < 10_000, "{what}: a response of {} bytes", response.len());
    }
    let name = CONFIG_MAPS.to_string() + "/kube-root-ca.crt";
    for kind in ["merge-patch", "strategic-merge-patch", "json-patch", "apply-patch"] {
        let suffix = if kind == "apply-patch" { "yaml" } else { "json" };
        let body = format!(r#"{{"data":{}}}"#, deep(100_000));
        let path = format!("{name}?fieldManager=x");
        let (code, response) =
            send(&server, "PATCH", &path, &format!("application/{kind}+{suffix}"), body.as_bytes());
        assert!((400..500).contains(&code), "{kind}: {code} {response}");
    }
    assert_healthy(&mut server);
}

/// Aliases that expand to a billion values.
fn bomb() -> String {
    let first = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_string();
    let doubled = (1..10).fold(first, |text, n| {
        let before = format!("*a{}", n - 1);
        format!("{text}a{n}: &a{n} [{}]\n", vec![before; 10].join(","))
    });
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: bomb}}\n{doubled}")
}

fn yaml_bombs() {
    let mut server = Server::start();
    let started = Instant::now();
    for body in
        [bomb(), format!("a: {}", "[".repeat(100_000)), "&a [*a]".into(), "- ".repeat(100_000)]
    {
        let (code, response) = send(&server, "POST", CONFIG_MAPS, YAML, body.as_bytes());
        assert_eq!(code, 400, "{response}");
        let path = format!("{CONFIG_MAPS}/bomb?fieldManager=x");
        let kind = "application/apply-patch+yaml";
        let (code, response) = send(&server, "PATCH", &path, kind, body.as_bytes());
        assert_eq!(code, 400, "{response}");
        // rkubectl's own YAML parser must reject it too.
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(body.as_bytes()).unwrap();
        let output = server.rkubectl(&["apply", "-f", &file.path().display().to_string()]);
        assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
        assert!(text(&output.stderr).starts_with("error"), "{}", text(&output.stderr));
    }
    assert!(started.elapsed() < Duration::from_secs(30), "{:?}", started.elapsed());
    assert_healthy(&mut server);
}

fn extreme_numbers_and_sizes() {
    let mut server = Server::start();
    let deployment = |replicas: &str| {
        format!(
            r#"{{"metadata":{{"name":"d"}},"spec":{{"replicas":{replicas},"selector":{{"matchLabels":{{"a":"b"}}}},
            "template":{{"metadata":{{"labels":{{"a":"b"}}}},"spec":{{"containers":[{{"name":"c","image":"i"}}]}}}}}}}}"#
        )
    };
    let path = "/apis/apps/v1/namespaces/default/deployments";
    for replicas in ["2147483648", "1e999", "-1", "1.5", "99999999999999999999999", "\"1\"", "true"]
    {
        let (code, response) = send(&server, "POST", path, JSON, deployment(replicas).as_bytes());
        assert!(matches!(code, 400 | 422), "{replicas}: {code} {response}");
    }
    let pod = |more: &str| {
        format!(
            r#"{{"metadata":{{"name":"p"}},"spec":{{"containers":[{{"name":"c","image":"i"{more}}}]}}}}"#
        )
    };
    let path = "/api/v1/namespaces/default/pods";
    let million = |item: &str| format!("[{}]", vec![item; 1_000_000].join(","));
    let args = million("\"\"");
    let cases = [
        (r#","resources":{"requests":{"cpu":"1e"}}"#.to_string(), 400..423),
        (r#","resources":{"requests":{"cpu":"-1"}}"#.to_string(), 422..423),
        (r#","resources":{"requests":{"cpu":"much"}}"#.to_string(), 400..423),
        (r#","ports":[{"containerPort":70000}]"#.to_string(), 422..423),
        (format!(r#","env":{}"#, million("{}")), 400..423),
        (format!(r#","args":{}"#, million("1")), 400..401),
        // Exceeds the request body limit.
        (format!(r#","args":{args},"command":{args}"#), 413..414),
    ];
    for (more, expected) in cases {
        let (code, response) = send(&server, "POST", path, JSON, pod(&more).as_bytes());
        let shown = &more[..more.len().min(60)];
        assert!(
            expected.contains(&code),
            "{shown}: {code} {}",
            &response[..response.len().min(300)]
        );
        assert!(response.len() < 100_000, "{shown}: a response of {} bytes", response.len());
    }
    for query in [
        "limit=-1",
        "limit=99999999999999999999",
        "resourceVersion=-1",
        "resourceVersion=x",
        "labelSelector=%3D%3D",
        "fieldSelector=a",
        "continue=x",
        "timeoutSeconds=x&watch=1",
        // As upstream, any value but false counts as true.
        "watch=maybe&timeoutSeconds=1",
    ] {
        let (code, response) = send(&server, "GET", &format!("{path}?{query}"), JSON, b"");
        assert!(matches!(code, 200 | 400 | 410 | 422), "{query}: {code} {response}");
    }
    assert_healthy(&mut server);
}

/// Runs curl with these arguments against a path.
fn curl(server: &Server, args: &[&str], path: &str) -> Output {
    let mut command = Command::new("curl");
    command.args(["-sSk", "-A", "scenario/1", "-w", "\n%{http_code}"]).args(args);
    command.arg(format!("{}{path}", server.address()));
    within(TIMEOUT, &mut command)
}

/// Issues a client certificate and key from the cluster CA. The certificate expires in `ends_in` seconds, which may be
/// negative.
fn certificate(server: &Server, dir: &Path, ends_in: i64) -> (String, String) {
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
    let pki = server.data_inside().join("server/pki");
    let read = |name: &str| std::fs::read_to_string(pki.join(name)).unwrap();
    let ca_key = KeyPair::from_pem(&read("ca.key")).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&read("ca.crt"), ca_key).unwrap();
    let key = rkube_apiserver::pki::private_key::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "late");
    params.distinguished_name.push(DnType::OrganizationName, "system:masters");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let now = std::time::SystemTime::now();
    let day = Duration::from_secs(24 * 3600);
    params.not_before = (now - 2 * day).into();
    let by = Duration::from_secs(ends_in.unsigned_abs());
    params.not_after = if ends_in < 0 { now - by } else { now + by }.into();
    let certificate = params.signed_by(&key, &issuer).unwrap();
    let cert = dir.join("late.crt");
    let private = dir.join("late.key");
    std::fs::write(&cert, certificate.pem()).unwrap();
    std::fs::write(&private, key.serialize_pem()).unwrap();
    (cert.display().to_string(), private.display().to_string())
}

fn invalid_credentials() {
    let mut server = Server::start();
    let code = |output: &Output| text(&output.stdout).rsplit('\n').next().unwrap().to_string();
    for args in [
        &[][..],
        &["-H", "authorization: Bearer abcdef.0123456789"],
        &["-H", "authorization: Bearer "],
        &["-H", "authorization: Basic YWRtaW46YWRtaW4="],
        &["-H", "x-remote-user: admin", "-H", "x-remote-group: system:masters"],
    ] {
        let output = curl(&server, args, CONFIG_MAPS);
        assert_eq!(code(&output), "401", "{args:?}: {}", text(&output.stdout));
        assert!(text(&output.stdout).contains(r#""reason":"Unauthorized""#), "{args:?}");
    }
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = certificate(&server, dir.path(), 3600);
    let output = curl(&server, &["--cert", &cert, "--key", &key], CONFIG_MAPS);
    assert_eq!(code(&output), "200", "valid for an hour: {}", text(&output.stderr));
    let (cert, key) = certificate(&server, dir.path(), -3600);
    let output = curl(&server, &["--cert", &cert, "--key", &key], CONFIG_MAPS);
    assert_eq!(code(&output), "401", "expired an hour ago: {}", text(&output.stdout));
    assert!(text(&output.stdout).contains(r#""reason":"Unauthorized""#));
    let log = server.log();
    let rejections: Vec<_> =
        log.lines().filter(|l| l.contains("rejected client certificate")).collect();
    assert!(matches!(*rejections, [l] if l.contains("expired") && l.contains("late")), "{log}");
    let output =
        server.rkubectl(&["get", "pods", "--client-certificate", &cert, "--client-key", &key]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = text(&output.stderr);
    assert_eq!(stderr, "error: You must be logged in to the server (Unauthorized)\n");
    let output = server.rkubectl(&[
        "get",
        "pods",
        "--kubeconfig",
        "/dev/null",
        "--server",
        &server.address(),
        "--insecure-skip-tls-verify",
        "--token",
        "wrong",
    ]);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("You must be logged in to the server (Unauthorized)"), "{stderr}");
    assert_healthy(&mut server);
}

fn a_port_in_use() {
    let mut server = Server::start_with(|data, port| {
        let taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
        let output = within(TIMEOUT, &mut server::command(data, port));
        assert!(!output.status.success());
        let stderr = text(&output.stderr);
        assert!(stderr.contains(&port.to_string()) && stderr.contains("in use"), "{stderr}");
        drop(taken);
        server::command(data, port)
    });
    assert_healthy(&mut server);
}

fn a_data_directory_in_use() {
    let mut server = Server::start();
    let output = within(TIMEOUT, &mut server::command(&server.data(), free_port()));
    assert!(!output.status.success());
    let stderr = text(&output.stderr);
    assert!(stderr.contains(&server.data().display().to_string()), "{stderr}");
    assert_healthy(&mut server);
    server.kill_and_start();
    let kept = server.rkubectl(&["get", "configmap", "good", "-o", "name"]);
    assert_eq!(text(&kept.stdout), "configmap/good\n");
}

/// A server whose data directory is a small tmpfs. It restarts once when killed.
fn on_small_disk(data: &Path, port: u16) -> Command {
    let inner = server::command(data, port);
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount", "--propagation", "private", "sh", "-c"]);
    command.arg(
        "mount -t tmpfs -o size=40m tmpfs \"$0\" && { setpriv --pdeathsig KILL \"$@\"; exec \"$@\"; }",
    );
    command.arg(data).arg(inner.get_program()).args(inner.get_args());
    command
}

/// Kills the first run of a server from [`on_small_disk`] as a power cut would.
fn kill_first_run(server: &Server) {
    let shell = server.pid().to_string();
    let output = within(TIMEOUT, Command::new("pkill").args(["-KILL", "-P", &shell]));
    assert!(output.status.success(), "no server to kill below {shell}");
}

fn a_full_disk() {
    let mut server = Server::start_with(on_small_disk);
    let body =
        |n: usize| config_map(&format!("m{n}"), &format!(r#"{{"a":"{}"}}"#, "x".repeat(200_000)));
    let post =
        |server: &Server, n: usize| send(server, "POST", CONFIG_MAPS, JSON, body(n).as_bytes());
    let filler = server.data_inside().join("filler");
    let mut file = std::fs::File::create(&filler).unwrap();
    while file.write_all(&[7; 65536]).is_ok() {}
    drop(file);
    let mut acknowledged = 0;
    let (code, response) = loop {
        match post(&server, acknowledged) {
            (201, _) => acknowledged += 1,
            failure => break failure,
        }
        assert!(acknowledged < 1000, "the disk is never full");
    };
    assert!((500..600).contains(&code), "{code} {response}");
    assert!(response.contains("disk") || response.contains("space"), "{response}");
    let count = |server: &Server| {
        let names = server.rkubectl(&["get", "configmaps", "-o", "name"]);
        assert!(names.status.success(), "reads still work: {}", text(&names.stderr));
        text(&names.stdout).matches("configmap/m").count()
    };
    assert_eq!(count(&server), acknowledged, "exactly the acknowledged writes are stored");
    server.assert_alive();
    kill_first_run(&server);
    server.wait_until_ready();
    assert_eq!(count(&server), acknowledged, "started again on the full disk");
    std::fs::remove_file(&filler).unwrap();
    let started = Instant::now();
    while post(&server, acknowledged).0 != 201 {
        assert!(started.elapsed() < TIMEOUT, "no write after space was freed: {}", server.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(count(&server), acknowledged + 1);
    server.assert_alive();
}
