//! Lost connections, between the browser and the console and between the console and the API server.

use super::{rkubectl, start};
use crate::cluster::Cluster;
use rkube_testing::browser::Browser;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// Forwards TCP connections from a port of loopback.
struct Relay {
    address: String,
    /// The open connections, or `None` during an outage.
    streams: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl Relay {
    fn to(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let streams = Arc::new(Mutex::new(Some(Vec::new())));
        let shared = Arc::downgrade(&streams);
        let target = target.to_owned();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(streams) = shared.upgrade() else { return };
                if let Some(streams) = &mut *streams.lock().unwrap()
                    && let Ok(server) = TcpStream::connect(&target)
                {
                    forward(&client, &server);
                    forward(&server, &client);
                    streams.extend([client, server]);
                }
            }
        });
        Relay { address, streams }
    }

    /// Closes all connections, and each new one, while `outage` runs.
    fn interrupt(&self, outage: impl FnOnce()) {
        for stream in self.streams.lock().unwrap().take().expect("no other outage") {
            let _ = stream.shutdown(Shutdown::Both);
        }
        outage();
        *self.streams.lock().unwrap() = Some(Vec::new());
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // The listening thread exits at its next connection.
        self.streams = Arc::default();
        let _ = TcpStream::connect(&self.address);
    }
}

fn forward(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a descriptor"));
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
}

pub fn outages(cluster: &Cluster) {
    const NS: &str = "console-outages";
    let _namespace = cluster.namespace(NS);
    rkubectl(cluster, NS, "create configmap first");
    let server =
        rkubectl(cluster, NS, "config view --minify -o jsonpath={.clusters[0].cluster.server}");
    let to_server = Relay::to(server.trim_start_matches("https://"));
    let console =
        start(cluster, &["-n", NS, "--server", &format!("https://{}", to_server.address)]);
    let to_console = Relay::to(console.address());
    let browser = Browser::start();
    browser.goto(&console.link.replace(console.address(), &to_console.address));
    browser.find("link", "ConfigMaps").click();
    let list = browser.main();
    list.shows("first");

    for (relay, warning, old, new) in [
        (&to_console, "connection to rkubectl console was lost", "first", "second"),
        (&to_server, "API server is unreachable", "second", "third"),
    ] {
        relay.interrupt(|| {
            browser.page().shows(warning);
            rkubectl(cluster, NS, &format!("delete configmap {old}"));
            rkubectl(cluster, NS, &format!("create configmap {new}"));
            list.shows(old).lacks(new);
        });
        list.shows(new).lacks(old);
        browser.page().lacks(warning);
    }
}
