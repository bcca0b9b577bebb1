//! Who may use the console: links, tokens, origins and hosts.

use super::start;
use crate::cluster::Cluster;
use rkube_testing::browser::Browser;
use rkube_testing::console::Console;
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

const UPGRADE: &str = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
    Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

pub fn links(cluster: &Cluster) {
    let mut console = start(cluster, &[]);
    let first = console.log_in();
    first.main().shows("node-1");
    assert!(!first.url().contains("code"), "{}", first.url());
    assert_eq!(first.call("Network.getAllCookies", json!({}))["cookies"], json!([]));
    first.goto(&console.url("/resources/nodes"));
    first.main().shows("node-1");

    let second = Browser::start();
    let is_rejected = |url: &str, reason: &str| {
        second.goto(url);
        second.page().shows(reason);
        assert_eq!(second.eval("document.querySelector('#page').innerHTML"), "");
    };
    is_rejected(&console.link, "already used");
    is_rejected(&console.url("/resources/nodes"), "not logged in");
    second.eval("localStorage.setItem('token', 'wrong')");
    is_rejected(&console.url("/apps"), "session has ended");

    console.renew_link();
    second.goto(&console.link);
    second.main().shows("node-1");
}

/// The status line and the headers of the response to a GET, in lower case.
fn get(console: &Console, path: &str, host: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(console.address()).expect("a connection");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n").expect("a request");
    read_head(&stream).to_lowercase()
}

fn read_head(mut stream: &TcpStream) -> String {
    let mut head = String::new();
    let mut byte = [0];
    while !head.ends_with("\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
        head.push(byte[0].into());
    }
    head
}

pub fn requests(cluster: &Cluster) {
    let console = start(cluster, &[]);
    let own = console.address();
    let rebound = own.replace("127.0.0.1", "rebound.test");
    let socket_from = |origin: &str| format!("{UPGRADE}Origin: http://{origin}\r\n");
    for (path, host, headers, status) in [
        ("/", own, "", 200),
        ("/", &rebound, "", 403),
        ("/socket", own, &socket_from(own), 101),
        ("/socket", own, &socket_from("foreign.test"), 403),
        ("/socket", own, &socket_from("127.0.0.1"), 403),
        ("/socket", own, UPGRADE, 403),
        ("/socket", &rebound, &socket_from(&rebound), 403),
        ("/version", own, "", 404),
        ("/api/v1/namespaces", own, "", 404),
        ("/api/v1/nodes/node-1/proxy/healthz", own, "", 404),
        ("/assets/../api/v1/nodes/node-1/proxy/healthz", own, "", 404),
    ] {
        let head = get(&console, path, host, headers);
        assert!(
            head.starts_with(&format!("http/1.1 {status} ")),
            "{path} {host} {headers}: {head}"
        );
        assert!(head.contains("content-security-policy: default-src 'none';"), "{head}");
        assert!(!head.contains("set-cookie") && !head.contains("access-control-"), "{head}");
    }
}

/// Serves a page on another port of loopback, as a workload does under `rkube up`. Returns its URL.
fn serve_foreign_page() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        // A browser may open connections that it does not use.
        let mut streams = listener.incoming().flatten();
        let mut stream = streams.find(|stream| !read_head(stream).is_empty()).expect("a request");
        write!(stream, "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\nA workload")
            .expect("a response");
    });
    url
}

pub fn foreign_page(cluster: &Cluster) {
    let console = start(cluster, &[]);
    let browser = console.log_in();
    let address = console.address();
    let token = browser.eval("localStorage.getItem('token')");
    let is_accepted = format!(
        "new Promise(resolve => {{
            const socket = new WebSocket('ws://{address}/socket');
            socket.onopen = () => socket.send(JSON.stringify({{token: {token}}}));
            socket.onmessage = ({{data}}) => resolve('token' in JSON.parse(data));
            socket.onclose = () => resolve(false);
        }})"
    );
    assert_eq!(browser.eval(&is_accepted), true);

    // The policy stops markup that reaches the console's page, and the driver notices that.
    browser.eval("document.body.setAttribute('style', 'display: none')");
    assert_eq!(browser.eval("getComputedStyle(document.body).display"), "block");
    assert!(browser.take_errors().concat().contains("style-src"));

    browser.goto(&serve_foreign_page());
    browser.page().shows("A workload");
    assert_eq!(browser.eval("localStorage.length + document.cookie.length"), 0);
    assert_eq!(browser.eval(&is_accepted), false, "even with the token");
    browser.eval(&format!(
        "new Promise(onload => document.body.append(
            Object.assign(document.createElement('iframe'), {{src: 'http://{address}/', onload}})))"
    ));
    let tree = browser.call("Page.getFrameTree", json!({}));
    let frame = &tree["frameTree"]["childFrames"][0]["frame"];
    assert_eq!(frame["unreachableUrl"], console.url("/"), "{tree}");
    assert!(browser.take_errors().concat().contains("frame-ancestors"));
}
