//! Connects the terminal to a new container without losing its first output.
//!
//! Kubernetes attaches only to a running container, and the log merges stdout with stderr and changes line endings. So
//! the container starts with a gate: a shell that echoes lines of stdin until an empty one, and then replaces itself with
//! the command. Where that is not possible, the output comes from the log.

use crate::session::Session;
use futures::StreamExt;
use rkube_api::object::{list, text};
use rkube_kubectl_core::client::query;
use rkube_kubectl_core::error::Result;
use rkube_kubectl_core::platform;
use rkube_kubectl_core::resource::Info;
use rkube_kubectl_core::stream::{self, Streams};
use serde_json::{Value, json};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The start of a gated command. Kubernetes turns `$$` into `$`. With a terminal, the TTY driver echoes the lines.
const GATE: &str =
    r#"(while IFS= read -r l; do [ "$$l" ] || exit 0; [ -t 0 ] || echo "$$l" >&2; done; exit 1)"#;
/// An annotation on a pod of [`gated_on_request`], while the next run of its container must wait at the gate.
pub const GATE_REQUEST: &str = "compose.rkube.dev/gate";
/// The variable through which the gate reads [`GATE_REQUEST`].
const GATE_VARIABLE: &str = "RKUBE_GATE";
/// How long the gate may take to echo a line before another one is sent.
const ECHO_TIMEOUT: Duration = Duration::from_millis(500);

/// A container that starts with the gate. `None` if the command is unknown, or if a shell would drop one of the
/// variables because of its name. `image` is the `config` of the image.
pub fn gated<'a>(
    container: &Value,
    image: &'a Value,
    variables: impl Iterator<Item = &'a str>,
) -> Option<Value> {
    let of_image =
        list(&image["Env"]).iter().filter_map(|entry| Some(text(entry).split_once('=')?.0));
    let is_identifier = |name: &str| {
        !name.starts_with(|c: char| c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    if !variables.chain(of_image).all(is_identifier) {
        return None;
    }
    let of_container = |field: &str| {
        Vec::from_iter(list(&container[field]).iter().map(|word| text(word).to_owned()))
    };
    let default = |field: &str| {
        Vec::from_iter(list(&image[field]).iter().map(|word| text(word).replace('$', "$$")))
    };
    let command = of_container("command");
    let args = of_container("args");
    let words = if !command.is_empty() {
        [command, args].concat()
    } else if image.is_null() {
        return None;
    } else if !args.is_empty() {
        [default("Entrypoint"), args].concat()
    } else {
        [default("Entrypoint"), default("Cmd")].concat()
    };
    if words.is_empty() {
        return None;
    }
    let mut container = container.clone();
    let command = ["/bin/sh", "-c", &format!(r#"{GATE} && exec "$$@""#), "sh"];
    json_patch::merge(
        &mut container,
        &json!({"command": command, "args": words, "stdin": true, "stdinOnce": true}),
    );
    Some(container)
}

/// Like [`gated`], for a container that also runs without a client: after a restart, and in a new pod.
pub fn gated_on_request<'a>(
    container: &Value,
    image: &'a Value,
    variables: impl Iterator<Item = &'a str>,
) -> Option<Value> {
    let mut gated = gated(container, image, variables)?;
    // The gate has given the container a stdin, which no client would close.
    let has_input = container["stdin"] == true || container["tty"] == true;
    let redirection = if has_input { "" } else { " </dev/null" };
    gated["command"][2] = format!(
        r#"[ -z "$${GATE_VARIABLE}" ] || {GATE} || exit; unset {GATE_VARIABLE}; exec "$$@"{redirection}"#
    ).into();
    let field = format!("metadata.annotations['{GATE_REQUEST}']");
    let variable = json!({"name": GATE_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": field}}});
    gated["env"] = list(&container["env"]).iter().cloned().chain([variable]).collect();
    Some(gated)
}

/// Whether the first container of a pod is one of [`gated_on_request`].
pub fn has_gate(pod: &Value) -> bool {
    list(&pod["spec"]["containers"][0]["env"])
        .iter()
        .any(|variable| variable["name"] == GATE_VARIABLE)
}

/// Attaches to a gated container, opens the gate, and copies the streams until the process exits.
pub async fn through_gate(session: &Session<'_>, pod: &Info, streams: &Streams) -> Result<()> {
    let mut process =
        stream::start(session.ctx, pod, None, &Streams { stdin: true, ..streams.clone() }).await?;
    if let Some((sizes, size)) = process.sizes.as_ref().zip(platform::terminal_size()) {
        // A closed connection is reported by the next write.
        let _ = sizes.send(size).await;
    }
    let echoing = if streams.tty { &mut process.stdout } else { &mut process.stderr };
    if let Some(stdin) = &mut process.stdin {
        if let Some(output) = echoing {
            await_echo(stdin, output).await?;
        }
        stdin.write_all(b"\n").await?;
    }
    let mut unused_stdin = if streams.stdin { None } else { process.stdin.take() };
    // With a terminal, containerd would end the output together with the input.
    if let Some(stdin) = &mut unused_stdin
        && !streams.tty
    {
        stdin.shutdown().await?;
    }
    if let Some(stdout) = process.stdout.as_mut()
        && streams.tty
    {
        // The terminal echoes the line as CR LF.
        stdout.read_exact(&mut [0; 2]).await?;
    }
    stream::join(session.ctx, process, streams).await
}

/// Waits until the container's output arrives. containerd connects stdin first, then stdout and stderr, and drops what
/// is written in between. The n-th line has n spaces, so no echo is still under way when the last one has arrived.
async fn await_echo(
    stdin: &mut (impl AsyncWrite + Unpin),
    output: &mut (impl AsyncRead + Unpin),
) -> io::Result<()> {
    let mut sent = 0;
    let mut spaces = 0;
    loop {
        sent += 1;
        stdin.write_all(format!("{}\n", " ".repeat(sent)).as_bytes()).await?;
        while let Ok(byte) = tokio::time::timeout(ECHO_TIMEOUT, output.read_u8()).await {
            match byte? {
                b'\n' if spaces == sent => return Ok(()),
                b'\n' => spaces = 0,
                byte => spaces += usize::from(byte == b' '),
            }
        }
    }
}

/// Prints a container's output from its log, and passes stdin to it unless it has already exited.
pub async fn through_log(session: &Session<'_>, pod: &Info, streams: &Streams) -> Result<()> {
    if !streams.stdin {
        return print_log(session, pod, streams, true).await;
    }
    let mut process = match stream::start(session.ctx, pod, None, streams).await {
        Ok(process) => process,
        Err(error) if error.is_forbidden() => return Err(error),
        Err(_) => return print_log(session, pod, streams, true).await,
    };
    // The log has only complete lines, so a prompt needs the attached stream.
    if streams.tty {
        print_log(session, pod, streams, false).await?;
        return stream::join(session.ctx, process, streams).await;
    }
    let discard = async |stream: Option<tokio::io::DuplexStream>| {
        if let Some(mut stream) = stream {
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    };
    let stdout = discard(process.stdout.take());
    let stderr = discard(process.stderr.take());
    let input = stream::join(session.ctx, process, streams);
    // Attaching fails if the process has just exited, which the log and the exit code show.
    let (log, ..) = tokio::join!(print_log(session, pod, streams, true), input, stdout, stderr);
    log
}

async fn print_log(
    session: &Session<'_>,
    pod: &Info,
    streams: &Streams,
    follow: bool,
) -> Result<()> {
    let query = query(&[("container", streams.container.clone()), ("follow", follow.to_string())]);
    let mut pieces =
        std::pin::pin!(session.http.stream(&format!("{}/log{query}", pod.path())).await?);
    while let Some(piece) = pieces.next().await {
        session.ctx.io.print_raw(piece?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(container: Value, image: &Value, variable: &str) -> Option<Value> {
        gated(&container, image, [variable].into_iter())
            .map(|mut container| container["args"].take())
    }

    #[test]
    fn gate_runs_the_command_that_the_runtime_would() {
        let image =
            json!({"Entrypoint": ["/init"], "Cmd": ["echo", "$(HOME)"], "Env": ["PATH=/bin"]});
        assert_eq!(words(json!({}), &image, "A"), Some(json!(["/init", "echo", "$$(HOME)"])));
        assert_eq!(words(json!({"args": ["id"]}), &image, "A"), Some(json!(["/init", "id"])));
        assert_eq!(words(json!({"command": ["ls"]}), &image, "A"), Some(json!(["ls"])));
    }

    #[tokio::test]
    async fn lost_and_late_echoes_take_none_of_the_output() {
        let (mut stdin, mut input) = tokio::io::duplex(64);
        let (mut stderr, mut output) = tokio::io::duplex(64);
        let gate = async {
            let mut lines = [0; 9];
            input.read_exact(&mut lines).await.unwrap();
            stderr.write_all(&[&lines[2..], b"x"].concat()).await.unwrap();
        };
        tokio::join!(await_echo(&mut stdin, &mut output), gate).0.unwrap();
        assert_eq!(output.read_u8().await.unwrap(), b'x');
    }

    #[test]
    fn gate_is_omitted_if_it_could_change_the_process() {
        assert_eq!(words(json!({"args": ["id"]}), &Value::Null, "A"), None);
        assert_eq!(words(json!({"command": ["id"]}), &json!({}), "discovery.type"), None);
        assert_eq!(words(json!({"command": ["id"]}), &json!({"Env": ["a-b=c"]}), "A"), None);
    }
}
