//! Tab completion in an interactive bash, with the scripts that the binaries generate.

use crate::ports::free_port;
use crate::server::{Server, within};
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

pub const TESTS: &[(&str, fn())] =
    &[("in_bash", in_bash), ("server_unreachable", server_unreachable)];

/// Ctrl-T prints the line that is being typed, and clears it.
const BASHRC: &str = r#"
source <(rkubectl completion bash)
source <(rkube completion bash)
alias k=rkubectl
complete -F _rkubectl k
bind -x '"\C-t": printf "%s\n" "$READLINE_LINE"; READLINE_LINE='
space=shop
"#;

const OBJECTS: &str = r#"
rkubectl create namespace shop
rkubectl -n shop create deployment cart --image basket --replicas 0
rkubectl run web --image nginx
rkubectl run worker --image nginx
rkubectl create role 'odd;$(name)' --verb get --resource pods
rkubectl create role $'bell\a' --verb get --resource pods
rkubectl config view --raw >other.yaml
rkubectl --kubeconfig other.yaml config set-context --current --namespace shop
rkubectl config set-context admin@far:1
"#;

/// The typed text, and the completion that Tab appends.
const CASES: &[(&str, &str)] = &[
    ("rollo", "ut "),
    ("rollout stat", "us "),
    ("rollout status de", "ployment "),
    ("get --show-l", "abels "),
    ("get -o ya", "ml "),
    ("delete --wait=f", "alse "),
    ("get deplo", "yments.apps "),
    ("get pods,secr", "ets "),
    ("get po ", "w"),
    ("get po web ", "worker "),
    ("get po ot", ""),
    ("get nonsense ", ""),
    ("get po -l 'a in (b, c)' --watch we", "b "),
    ("get pod/wo", "rker "),
    ("get pod/web secr", "ets/"),
    ("get -n sh", "op "),
    ("get --namespace=sh", "op "),
    ("get --namespace=", ""),
    ("get deploy ", ""),
    ("get deploy -A ", "cart "),
    ("-n shop get deploy ", "cart "),
    ("get -n \"$space\" deploy/", "cart "),
    ("--kubeconfig ~/other.yaml get deploy ", "cart "),
    ("get clusterrole system:kube-sch", "eduler "),
    ("get role o", r"dd\;\$\(name\) "),
    ("get role b", ""),
    ("--context admin@f", "ar:1 "),
    ("config use-context admin@far:", "1 "),
    ("logs -f wo", "rker "),
    ("logs dep", "loyments/"),
    ("logs web ", "web "),
    ("exec -itnshop deploy/cart -c ", "basket "),
    ("exec web -- ls --names", ""),
    ("set image --namespace=shop deploy cart ", "basket="),
    ("create rolebinding b --user bob --clusterrole vi", "ew "),
    ("cp we", "b:"),
    ("cp ot", "her.yaml "),
    ("apply -f ot", "her.yaml "),
    ("apply --filename=ot", "her.yaml "),
];

fn bash(server: &Server, script: &str, args: &[&str]) -> String {
    let mut command = Command::new("bash");
    server.configure_env(command.args(["-ec", script, "bash"]).args(args));
    let output = within(Duration::from_secs(120), &mut command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn in_bash() {
    let server = Server::start();
    bash(&server, OBJECTS, &[]);
    // Raise the request timeout, because a busy machine may exceed the default for completions.
    let with_timeout =
        CASES.iter().map(|(t, added)| (format!("rkubectl --request-timeout=1m {t}"), *added));
    let others = [("k desc".to_owned(), "ribe "), ("rkube server --no-ag".to_owned(), "ent ")];
    let cases: Vec<_> = with_timeout.chain(others).collect();
    let keys: String = cases.iter().map(|(typed, _)| format!("{typed}\t\x14")).collect();
    // A separate session keeps bash from touching the tests' terminal.
    let typing = r#"printf %s "$2" | setsid --wait bash --rcfile <(echo "$1") -i"#;
    let lines = bash(&server, typing, &[BASHRC, &keys]);
    assert_eq!(lines.lines().count(), cases.len(), "{lines}");
    for (line, (typed, added)) in lines.lines().zip(cases) {
        assert_eq!(line, typed + added);
    }
}

fn server_unreachable() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let cases = [
        (free_port(), "get secr", "secrets\n:4\n"),
        (free_port(), "get pods ", ":4\n"),
        (silent.local_addr().expect("an address").port(), "get pods ", ":4\n"),
    ];
    for (port, typed, expected) in cases {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rkubectl"));
        command
            .args(["__complete", "--kubeconfig=/dev/null"])
            .arg(format!("--server=http://127.0.0.1:{port}"))
            .args(typed.split(' '));
        let output = within(Duration::from_secs(9), &mut command);
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}
