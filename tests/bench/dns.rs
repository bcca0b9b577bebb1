//! Benchmark of cluster DNS over UDP, compared with an echo server that shows the kernel's share.

use crate::{Measurement, Target};
use parking_lot::RwLock;
use rkube_net::dns::{Resolver, server};
use rkube_net::services::Services;
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

const SERVICES: usize = 1000;
const RUN_DURATION: Duration = Duration::from_secs(3);
const QUERIES_IN_FLIGHT: usize = 64;

/// Responses per second.
pub fn answers() -> Vec<Measurement> {
    let floor = rate(serve(|socket| async move {
        let mut buffer = [0; 1500];
        loop {
            let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
            let _ = socket.send_to(&buffer[..length], from).await;
        }
    }));
    let resolver = Arc::new(resolver());
    let own =
        rate(serve(|socket| async move { match server::datagrams(socket, resolver).await {} }));
    vec![Measurement {
        name: "cluster DNS, answers",
        value: own / 1000.0,
        unit: "k/s",
        target: Target::Above(100.0),
        note: format!("{:.2} of an echo's {:.0} k/s", own / floor, floor / 1000.0),
    }]
}

fn resolver() -> Resolver {
    let service = |n: usize| {
        let ip = Ipv4Addr::from(0x0a2b_0000 + n as u32);
        let service = json!({
            "metadata": {"namespace": "shop", "name": format!("web-{n}")},
            "spec": {"clusterIP": ip, "ports": [{"port": 80}]},
        });
        serde_json::from_value(service).expect("a Service")
    };
    let mut services = Services::default();
    services.set_services(&(1..=SERVICES).map(service).collect::<Vec<_>>(), |_| false);
    services.set_slices(&[], "n1", |_| false);
    Resolver::new(Ipv4Addr::LOCALHOST.into(), "cluster.local", Arc::new(RwLock::new(services)))
}

/// Serves on a dedicated thread until the process exits. Returns the bound address.
fn serve<F>(work: impl FnOnce(Arc<tokio::net::UdpSocket>) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()>,
{
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
            sender.send(socket.local_addr().expect("bound")).expect("a receiver");
            work(Arc::new(socket)).await;
        });
    });
    receiver.recv().expect("an address")
}

/// Responses per second.
fn rate(server: SocketAddr) -> f64 {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket.connect(server).expect("the server");
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
    let mut sent = 0;
    let mut buffer = [0; 1500];
    let mut send_query = || {
        let _ = socket.send(&question(sent));
        sent += 1;
    };
    (0..QUERIES_IN_FLIGHT).for_each(|_| send_query());
    let begin = Instant::now();
    let mut answered = 0u32;
    while begin.elapsed() < RUN_DURATION {
        // A lost query is replaced by a new one.
        answered += u32::from(socket.recv(&mut buffer).is_ok());
        send_query();
    }
    f64::from(answered) / begin.elapsed().as_secs_f64()
}

/// Builds an A query for one of the Services.
fn question(turn: usize) -> Vec<u8> {
    let id = (turn as u16).to_be_bytes();
    let mut message = [&id[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0]].concat();
    let name = format!("web-{}.shop.svc.cluster.local", turn % SERVICES + 1);
    for label in name.split('.') {
        message.push(label.len() as u8);
        message.extend(label.as_bytes());
    }
    message.extend([0, 0, 1, 0, 1]);
    message
}
