//! A Python client whose watch falls behind the server's watch history. `make clients` installs the client.

use crate::server::{Server, command, within};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

pub const TESTS: &[(&str, fn())] =
    &[("python_watch_outlives_the_history", python_watch_outlives_the_history)];

fn python_watch_outlives_the_history() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = root.join("target/clients/python/bin/python");
    assert!(python.exists(), "{} is missing: `make clients` installs it", python.display());
    let server = Server::start_with(|data, port| {
        let mut command = command(data, port);
        command.args(["--watch-history", "1"]);
        command
    });
    let mut python_client = Command::new(python);
    python_client
        .arg(root.join("tests/clients/python/away.py"))
        .env("KUBECONFIG", server.kubeconfig());
    let ran = within(Duration::from_secs(60), &mut python_client);
    let output = [&ran.stdout[..], &ran.stderr].concat();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&output));
}
