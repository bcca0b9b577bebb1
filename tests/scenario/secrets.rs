//! Tokens, keys and Secrets must not leak into logs at any level or into `rkubectl -v`, and Secrets must not be on disk
//! in plain text.

use crate::curl::{Response, request};
use crate::server::{self, Server, within};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const TESTS: &[(&str, fn())] = &[("stay_secret", stay_secret)];

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const JSON: &str = "content-type: application/json";

/// Distinctive values that this test sends to the server, so that a match proves a leak.
const CANARIES: [&str; 5] = [
    "hunter2-in-a-secret",
    "hunter3-in-a-patch",
    "hunter4-applied-here",
    "hunter5-bearer-nobody-knows",
    "hunter6-of-a-basic-login",
];

/// Sends a request without a client certificate and returns the status code.
fn status_without_cert(server: &Server, headers: &[String], path: &str) -> u16 {
    let mut command = Command::new("curl");
    command.args(["-sk", "-o", "/dev/null", "-w", "%{http_code}"]);
    command.args(headers.iter().flat_map(|header| ["-H", header]));
    command.arg(format!("{}{path}", server.address()));
    let output = within(Duration::from_secs(60), &mut command);
    String::from_utf8_lossy(&output.stdout).parse().expect("a status")
}

#[track_caller]
fn expect_success(response: Response) -> Response {
    assert!(matches!(response.code, 200 | 201), "{} {}", response.code, response.body);
    response
}

/// Writes Secrets through every write path.
fn write_secrets(server: &Server) {
    let secret = json!({"metadata": {"name": "s"}, "stringData": {"a": CANARIES[0]}}).to_string();
    expect_success(request(server, "POST", SECRETS, &[JSON], secret.as_bytes()));
    let patch = json!({"stringData": {"b": CANARIES[1]}}).to_string();
    let merge = "content-type: application/merge-patch+json";
    expect_success(request(server, "PATCH", &format!("{SECRETS}/s"), &[merge], patch.as_bytes()));
    let file = Path::new(&server.work_dir()).join("s.yaml");
    let manifest = format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {{name: t}}\nstringData: {{a: {}}}\n",
        CANARIES[2]
    );
    std::fs::write(&file, manifest).expect("a manifest");
    let file = file.display().to_string();
    assert!(server.rkubectl(&["apply", "-f", &file]).status.success());
    // The error for a rejected Secret does not include its values.
    let wrong =
        json!({"metadata": {"name": "S"}, "stringData": {"a": CANARIES[0]}, "x": CANARIES[1]});
    let path = format!("{SECRETS}?fieldValidation=Strict");
    let rejected = request(server, "POST", &path, &[JSON], wrong.to_string().as_bytes());
    assert!(matches!(rejected.code, 400 | 422), "{}", rejected.body);
    assert!(!CANARIES.iter().any(|word| rejected.body.contains(word)), "{}", rejected.body);
}

/// Creates tokens, uses each, and returns them.
fn use_tokens(server: &Server) -> Vec<String> {
    let token_request = json!({"spec": {}}).to_string();
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let made =
        expect_success(request(server, "POST", path, &[JSON], token_request.as_bytes())).json();
    let token = made["status"]["token"].as_str().expect("a token").to_owned();
    let made = expect_success(request(
        server,
        "POST",
        "/rkube/v1/tokens",
        &[JSON],
        b"{\"ttlSeconds\":600}",
    ))
    .json();
    let bootstrap = made["token"].as_str().expect("a token").split(':').next().unwrap().to_owned();
    let bearer = |token: &str| format!("authorization: Bearer {token}");
    let pods = "/api/v1/namespaces/default/pods";
    assert_eq!(status_without_cert(server, &[bearer(&token)], pods), 403);
    assert_eq!(status_without_cert(server, &[bearer(&bootstrap)], pods), 403);
    assert_eq!(status_without_cert(server, &[bearer(CANARIES[3])], pods), 401);
    let basic = STANDARD.encode(format!("admin:{}", CANARIES[4]));
    assert_eq!(status_without_cert(server, &[format!("authorization: Basic {basic}")], pods), 401);
    let exec = format!("{pods}/none/exec?command=sh");
    let upgrade = ["connection: Upgrade".to_owned(), "upgrade: websocket".into()];
    let shown = [&upgrade[..], &[bearer(&token)]].concat();
    assert_eq!(status_without_cert(server, &shown, &exec), 403);
    let word = format!("base64url.bearer.authorization.k8s.io.{}", URL_SAFE_NO_PAD.encode(&token));
    let protocols = format!("sec-websocket-protocol: {word}, v4.channel.k8s.io");
    assert_eq!(status_without_cert(server, &[&upgrade[..], &[protocols]].concat(), &exec), 403);
    let review = json!({"spec": {"token": token}}).to_string();
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let reviewed = expect_success(request(server, "POST", path, &[JSON], review.as_bytes())).json();
    assert_eq!(reviewed["status"]["authenticated"], true);
    vec![token, bootstrap, basic]
}

/// rkubectl's most verbose output for a request with a token.
fn verbose_output(server: &Server, token: &str) -> String {
    let address = server.address();
    let output = server.rkubectl(&[
        "-v=9",
        "--kubeconfig=/dev/null",
        "--insecure-skip-tls-verify",
        &format!("--server={address}"),
        &format!("--token={token}"),
        "get",
        "pods",
    ]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains(&address), "{stderr}");
    let shown = server.rkubectl(&["config", "view"]);
    stderr + &String::from_utf8_lossy(&shown.stdout)
}

/// The encodings in which a secret could leak: plain text, and base64 at each of the three byte offsets.
fn forms(secret: &str) -> Vec<String> {
    let encoded = (0..3).filter_map(|skip| {
        let text = STANDARD.encode(secret.get(skip..)?);
        // The last characters depend on the following bytes.
        text.get(..text.len().saturating_sub(4)).map(str::to_owned)
    });
    encoded.filter(|text| text.len() >= 12).chain([secret.to_owned()]).collect()
}

/// Collects the files below `dir` that contain one of `texts`.
fn files_with(dir: &Path, texts: &[String], found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            files_with(&path, texts, found);
            continue;
        }
        let bytes = std::fs::read(&path).unwrap_or_default();
        let holds = |text: &String| bytes.windows(text.len()).any(|part| part == text.as_bytes());
        if texts.iter().any(holds) {
            found.push(path.display().to_string());
        }
    }
}

fn stay_secret() {
    let server = Server::start_with(|data, port| {
        let mut command = server::command(data, port);
        command.env("RKUBE_LOG", "trace");
        command
    });
    write_secrets(&server);
    let tokens = use_tokens(&server);
    let verbose = verbose_output(&server, &tokens[0]);
    let key = std::fs::read_to_string(server.data().join("server/pki/ca.key")).expect("a key");
    let lines: Vec<&str> = key.lines().collect();
    let key = lines[1..lines.len() - 1].iter().map(|line| line.to_string());
    let secrets = CANARIES.iter().map(|word| word.to_string()).chain(tokens).chain(key);
    let log = server.log();
    assert!(log.contains("TRACE"), "the log is at trace level");
    for secret in secrets {
        for form in forms(&secret) {
            let line = log.lines().find(|line| line.contains(&form));
            assert!(line.is_none(), "in the log: {line:?}");
            assert!(!verbose.contains(&form), "printed by rkubectl: {verbose}");
        }
    }
    let mut found = Vec::new();
    let plain: Vec<String> = CANARIES[..3].iter().flat_map(|word| forms(word)).collect();
    files_with(&server.data(), &plain, &mut found);
    assert!(found.is_empty(), "in {found:?}");
}
