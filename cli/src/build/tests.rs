//! Tests of listing a context, and of whole builds against a simulated API server.

use super::*;
use crate::client::Http;
use crate::flags::GlobalFlags;
use crate::io::Io;
use http::{Request, Response};
use kube::client::Body;
use rkube_dockerfile::protocol::{Entry, FILE_HEADER_BYTES, Kind};
use rkube_dockerfile::{Options, Platform};
use serde_json::json;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tempfile::TempDir;

fn context(files: &[(&str, &str)]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

/// The context of a build, and the listing of its files.
fn scan(root: &Path) -> (Directory, Vec<Entry>) {
    let options = BuildOptions { context: root.into(), ..BuildOptions::default() };
    let dockerfile = inputs::read_dockerfile(&options).unwrap();
    let build = dockerfile.select(&Options::default(), &Platform::linux("amd64")).unwrap();
    let directory = inputs::directories(&options, &build).unwrap().remove(0);
    let entries = directory.scan(None).unwrap().entries;
    (directory, entries)
}

fn paths(root: &Path) -> Vec<String> {
    scan(root).1.into_iter().map(|entry| entry.path).collect()
}

/// An API server with one node. It records request bodies, and responds to a build with `status` and `body`.
fn server(status: u16, body: String) -> (Context, Arc<Mutex<Vec<u8>>>) {
    let received = Arc::new(Mutex::new(Vec::new()));
    let log = received.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let log = log.clone();
        let body = body.clone();
        async move {
            let node = json!({"metadata": {"name": "n1"}, "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "nodeInfo": {"kubeletVersion": "v1.37.0+rkube.0.1.0", "architecture": "amd64"}}});
            let (status, body) = match request.uri().path() {
                "/api/v1/nodes" => (200, json!({"items": [node]}).to_string()),
                path if path.ends_with("reviews") => {
                    return Ok(Response::new(Body::from(
                        br#"{"status": {"allowed": true}}"#.to_vec(),
                    )));
                }
                path if path.starts_with("/api/v1/namespaces") => {
                    return Ok(Response::new(Body::from(b"{}".to_vec())));
                }
                _ => (status, body),
            };
            let sent = request.into_body().collect_bytes().await.unwrap();
            log.lock().unwrap().extend(sent);
            Ok::<_, !>(
                Response::builder().status(status).body(Body::from(body.into_bytes())).unwrap(),
            )
        }
    });
    let (io, ..) = Io::memory("");
    let http = Http::new(kube::Client::new(service, "default"), io.clone(), "https://test");
    (Context::with_http(GlobalFlags::default(), io, http), received)
}

#[test]
fn only_files_that_are_read_and_not_ignored_are_listed() {
    let root = context(&[
        ("Dockerfile", "FROM scratch\nCOPY src lib/*.c /"),
        (".dockerignore", "src/gen\nsrc/tmp\n!src/*/keep\n"),
        ("src/main", ""),
        ("src/gen/keep", ""),
        ("src/gen/other", ""),
        ("src/tmp/other", ""),
        ("lib/a.c", ""),
        ("lib/a.h", ""),
        ("docs/a", ""),
    ]);
    assert_eq!(
        paths(root.path()),
        ["lib", "lib/a.c", "src", "src/gen", "src/gen/keep", "src/main"]
    );
    fs::write(root.path().join("Dockerfile.dockerignore"), "lib\n**/other\n**/keep").unwrap();
    assert_eq!(paths(root.path()), ["src", "src/gen", "src/main", "src/tmp"]);
}

#[cfg(unix)]
#[test]
fn links_are_not_followed_but_their_targets_in_the_context_are_listed() {
    use std::os::unix::fs::symlink;
    let outside = context(&[("private", "")]);
    let root = context(&[
        ("Dockerfile", "FROM scratch\nCOPY app current/a /"),
        ("app/x", ""),
        ("v1/a", ""),
    ]);
    symlink(outside.path(), root.path().join("app/out")).unwrap();
    assert_eq!(paths(root.path()), ["app", "app/out", "app/x"]);
    let target = outside.path().to_str().unwrap().into();
    assert_eq!(scan(root.path()).1[1].kind, Kind::Symlink { target });
    symlink("v1", root.path().join("current")).unwrap();
    assert_eq!(
        paths(root.path()),
        ["Dockerfile", "app", "app/out", "app/x", "current", "v1", "v1/a"]
    );
}

#[tokio::test]
async fn upload_sends_each_requested_content_once_and_detects_changes() {
    let large = "x".repeat(3 << 20);
    let root = context(&[
        ("Dockerfile", "FROM scratch\nCOPY ? /"),
        ("a", &large),
        ("b", &large),
        ("c", "known"),
    ]);
    let (directory, entries) = scan(root.path());
    let Kind::File { digest, .. } = entries[0].kind.clone() else { panic!("{entries:?}") };
    let request = BuildRequest { context: entries, ..BuildRequest::default() };
    let locate =
        |digest: &str| upload::locate(&[digest.into()], &request, std::slice::from_ref(&directory));
    assert!(locate(&"0".repeat(64)).is_err());

    let (ctx, received) = server(200, String::new());
    let agent = Agent::new(&ctx, "n1").await.unwrap();
    upload::send(&agent, locate(&digest).unwrap()).await.unwrap();
    let received = received.lock().unwrap().clone();
    let (header, content) = received.split_first_chunk::<FILE_HEADER_BYTES>().unwrap();
    assert_eq!(protocol::parse_file_header(header), Some((digest.as_str(), 3 << 20)));
    assert!(content == large.as_bytes());

    let (ctx, _) = server(400, "the content has another digest".into());
    let agent = Agent::new(&ctx, "n1").await.unwrap();
    for changed in ["y".repeat(3 << 20), "short".into()] {
        fs::write(root.path().join("a"), changed).unwrap();
        let error = upload::send(&agent, locate(&digest).unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("changed during the build"), "{error}");
    }
}

/// The error of a build of a small Dockerfile without a context.
async fn failure(status: u16, body: String) -> String {
    let text = "FROM scratch\nRUN a \\\n  b\nRUN c".into();
    let dockerfile = DockerfileSource::Inline { name: "Dockerfile".into(), text };
    build(&server(status, body).0, &BuildOptions { dockerfile, ..BuildOptions::default() })
        .await
        .unwrap_err()
        .to_string()
}

#[tokio::test]
async fn failed_step_is_reported_with_its_instruction_and_output() {
    let events = [
        Event::Started { step: 1, name: "RUN a b".into() },
        Event::Output { step: 1, line: "10%\r\x1b[31mbroken\x1b[0m\x07".into() },
        Event::Failed { step: Some(1), message: "Dockerfile:2: exit code 3".into() },
    ];
    let body = String::from_iter(events.iter().map(|event| format!("{}\n", json!(event))));
    let expected = "error: Dockerfile:2: exit code 3\n\n    2 | RUN a \\\n    3 |   b\n\nLast output:\n  broken";
    assert_eq!(failure(200, body).await, expected);
}

#[tokio::test]
async fn unavailable_builder_is_explained() {
    let denied = json!({"kind": "Status", "code": 403, "message": "forbidden"}).to_string();
    for (status, body, expected) in [
        (403, denied.as_str(), "needs the role edit"),
        (404, "404 page not found", "node n1: 404 page not found"),
        (200, "\"heartbeat\"\n", "lost the connection to the builder on node n1"),
    ] {
        let error = failure(status, body.into()).await;
        assert!(error.contains(expected), "{error}");
    }
}
