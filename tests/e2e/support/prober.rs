//! Runs this binary in a pod's network namespace, to serve ports and to probe other pods.

use crate::cluster::Cluster;
use crate::run::run;
use nix::sched::{CloneFlags, setns};
use rkube_testing::process::KillOnDrop;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

/// The environment variable that selects the prober's role.
const ROLE_ENV: &str = "RKUBE_TEST_PROBER";
/// How long a probe waits for a response.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Runs the role that [`ROLE`] selects; `None` if it is unset.
pub fn as_prober() -> Option<ExitCode> {
    let role = std::env::var(ROLE_ENV).ok()?;
    let targets: Vec<String> = std::env::args().skip(1).collect();
    match role.as_str() {
        "serve" => serve(&targets),
        "ask" => probe(&targets),
        "hold" => hold(&targets[0]),
        _ => knock(&targets[0]),
    }
    Some(ExitCode::SUCCESS)
}

/// A pod's network namespace.
pub struct Net(String);

impl Net {
    pub fn of(cluster: &Cluster, ns: &str, name: &str) -> Self {
        Net::of_pod(&cluster.get(&["-n", ns, "pod", name], "{.metadata.uid}"))
    }

    /// Finds the namespace of a running pod through its cgroup.
    pub fn of_pod(uid: &str) -> Self {
        let path = format!("*/pod{uid}/*/cgroup.procs");
        let files = run("find", &["/sys/fs/cgroup", "-path", &path]).stdout;
        let pids = files.lines().filter_map(|file| std::fs::read_to_string(file).ok());
        let pid = pids.flat_map(|text| text.lines().next().map(str::to_owned)).next();
        Net::of_process(&pid.expect("a process of the pod"))
    }

    pub fn of_process(pid: &str) -> Self {
        Net(format!("--net=/proc/{pid}/ns/net"))
    }

    /// Binds a UDP port on all addresses of the namespace.
    pub fn bind_udp(&self, port: u16) -> UdpSocket {
        let network = File::open(self.0.trim_start_matches("--net=")).expect("its network");
        let bind = move || {
            setns(network, CloneFlags::CLONE_NEWNET).expect("entering it");
            UdpSocket::bind(("0.0.0.0", port))
        };
        std::thread::spawn(bind).join().expect("the thread").expect("a free port")
    }

    /// Starts this binary in the namespace; it is killed when the test exits.
    pub fn start(&self, role: &str, targets: &[String]) -> Running {
        let child = Command::new("nsenter")
            .arg(&self.0)
            .args(["setpriv", "--pdeathsig", "KILL"])
            .arg(std::env::current_exe().expect("a path of this program"))
            .args(targets)
            .env(ROLE_ENV, role)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("nsenter");
        Running(KillOnDrop(child))
    }
}

/// A running prober.
pub struct Running(KillOnDrop);

impl Running {
    /// Reads stdout until the prober exits.
    pub fn output(mut self) -> String {
        let mut text = String::new();
        let _ = self.0.stdout.take().expect("an output").read_to_string(&mut text);
        text
    }

    /// Waits for the first byte of output.
    pub fn await_output(&mut self) {
        let mut word = [0];
        self.0.stdout.as_mut().expect("an output").read_exact(&mut word).expect("a word");
    }

    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().expect("a child").is_some()
    }
}

fn print_line(text: &str) {
    println!("{text}");
    let _ = std::io::stdout().flush();
}

/// Runs a TCP and a UDP echo server on each of these ports.
fn serve(ports: &[String]) {
    for port in ports {
        let listener = TcpListener::bind(format!("0.0.0.0:{port}")).expect("a port");
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut from = &stream;
                    let mut to = &stream;
                    let _ = std::io::copy(&mut from, &mut to);
                });
            }
        });
        let socket = UdpSocket::bind(format!("0.0.0.0:{port}")).expect("a port");
        std::thread::spawn(move || {
            let mut word = [0];
            while let Ok((_, from)) = socket.recv_from(&mut word) {
                let _ = socket.send_to(&word, from);
            }
        });
    }
    print_line("served");
    loop {
        std::thread::park();
    }
}

/// Prints the targets that respond. Each is `tcp/ADDRESS:PORT` or `udp/ADDRESS:PORT`.
fn probe(targets: &[String]) {
    let threads = targets.iter().cloned().map(|target| {
        std::thread::spawn(move || {
            let (protocol, address) = target.split_once('/').expect("a protocol");
            let address: SocketAddr = address.parse().expect("an address");
            let is_reachable = match protocol {
                "tcp" => TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok(),
                _ => probe_udp(address),
            };
            is_reachable.then_some(target)
        })
    });
    let threads: Vec<_> = threads.collect();
    threads
        .into_iter()
        .filter_map(|one| one.join().expect("a thread"))
        .for_each(|t| print_line(&t));
}

fn probe_udp(address: SocketAddr) -> bool {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    socket.set_read_timeout(Some(PROBE_TIMEOUT)).expect("a timeout");
    socket.connect(address).is_ok() && socket.send(b"?").is_ok() && socket.recv(&mut [0]).is_ok()
}

/// Keeps a connection busy, and returns once the echo stops.
fn hold(target: &str) {
    let mut stream = TcpStream::connect(target).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
    let mut echo = || stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0]));
    echo().expect("a response");
    print_line("open");
    while echo().is_ok() {
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Retries a connection until it succeeds.
fn knock(target: &str) {
    let address: SocketAddr = target.parse().expect("an address");
    print_line("knocking");
    while TcpStream::connect_timeout(&address, Duration::from_millis(20)).is_err() {}
}
