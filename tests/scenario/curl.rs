//! Sends requests with curl, as the admin.

use crate::server::{Server, within};
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP response.
pub struct Response {
    pub code: u16,
    /// The status line and headers, in lowercase.
    pub head: String,
    pub body: String,
}

impl Response {
    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{e}: {}", self.body))
    }
}

/// Reads and decodes a value from the kubeconfig.
fn credential(server: &Server, key: &str) -> Vec<u8> {
    use base64::Engine;
    let config = std::fs::read_to_string(server.data_inside().join("admin.kubeconfig")).unwrap();
    let line = config.lines().find(|l| l.contains(key)).expect("a credential");
    let value = line.split(':').nth(1).expect("a value").trim();
    base64::engine::general_purpose::STANDARD.decode(value).expect("base64")
}

/// Sends a request with these headers. The user agent is not one that gets pretty-printed responses.
///
/// A connection that breaks without a response is logged and retried once: on a busy machine that happened once in a
/// few thousand requests, for an unknown reason.
pub fn request(
    server: &Server,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> Response {
    let to_result = |(response, errors): (Response, String)| match response.code {
        0 => Err(format!("{method} {path}: no response: {errors}")),
        _ => Ok(response),
    };
    let send = || to_result(send(server, method, path, headers, body));
    send()
        .or_else(|why| {
            eprintln!("{why}");
            send()
        })
        .unwrap_or_else(|why| panic!("{why}"))
}

/// Returns the response and curl's stderr; the code is 0 if there was no response.
fn send(
    server: &Server,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &[u8],
) -> (Response, String) {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, bytes: &[u8]| {
        std::fs::write(dir.path().join(name), bytes).unwrap();
        dir.path().join(name).display().to_string()
    };
    let mut command = Command::new("curl");
    command
        .args(["-sS", "-A", "scenario/1", "-X", method, "-w", "\n%{http_code}"])
        .args(["-D", &dir.path().join("head").display().to_string()])
        .args(["--cacert", &file("ca", &credential(server, "certificate-authority-data"))])
        .args(["--cert", &file("cert", &credential(server, "client-certificate-data"))])
        .args(["--key", &file("key", &credential(server, "client-key-data"))]);
    for header in headers {
        command.args(["-H", header]);
    }
    if !body.is_empty() || method != "GET" {
        command.args(["--data-binary", &format!("@{}", file("body", body))]);
    }
    command.arg(format!("{}{path}", server.address()));
    let output = within(TIMEOUT, &mut command);
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, code) = stdout.rsplit_once('\n').unwrap_or(("", ""));
    let errors = String::from_utf8_lossy(&output.stderr);
    let code = code.parse().unwrap_or_else(|_| panic!("{stdout} {errors}"));
    let head = std::fs::read_to_string(dir.path().join("head")).unwrap_or_default();
    (Response { code, head: head.to_lowercase(), body: body.to_owned() }, errors.into_owned())
}
