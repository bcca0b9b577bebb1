//! Checks responses with an independent DNS implementation.

use super::resolver::{Outcome, Resolver};
use super::upstream::{Forwarding, Transport};
use crate::services::Services;
use crate::services::testing::{services, spec};
use parking_lot::RwLock;
use serde_json::json;
use simple_dns::rdata::{A, OPT, RData, SOA};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, Question, RCODE, ResourceRecord, TYPE};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::UdpSocket;

fn resolver(endpoints: usize) -> Resolver {
    let ips: Vec<String> =
        (0..endpoints).map(|n| format!("10.42.{}.{}", n / 250, n % 250)).collect();
    let endpoints: Vec<(&str, &str)> = ips.iter().map(|ip| ("ready", ip.as_str())).collect();
    let external = |name: &str| json!({"type": "ExternalName", "externalName": name});
    let known = services(&[
        ("web", spec(json!({"clusterIP": "10.43.0.7"})), &[]),
        ("peers", spec(json!({"clusterIP": "None"})), &endpoints),
        ("away", external("web.shop.svc.cluster.local"), &[]),
        ("outside", external("db.corp.example"), &[]),
    ]);
    of(known)
}

fn of(known: Services) -> Resolver {
    Resolver::new(Ipv4Addr::LOCALHOST.into(), "cluster.local.", Arc::new(RwLock::new(known)))
}

fn query(name: &str, kind: TYPE, udp_size: Option<u16>) -> Vec<u8> {
    let mut query = Packet::new_query(7);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let class = QCLASS::CLASS(CLASS::IN);
    query.questions.push(Question::new(Name::new(name).unwrap(), kind.into(), class, false));
    *query.opt_mut() = udp_size.map(|udp_packet_size| OPT {
        opt_codes: vec![],
        udp_packet_size,
        version: 0,
        flags: 0,
    });
    query.build_bytes_vec().unwrap()
}

async fn response_to(resolver: &Resolver, message: &[u8], by: Transport) -> Option<Vec<u8>> {
    match resolver.resolve(message, by) {
        Outcome::Now(response) => response,
        Outcome::Later(later) => Some(resolver.resolve_upstream(later, message, by).await),
    }
}

/// The response code, and the number of answer and authority records.
fn summary(response: &[u8]) -> (RCODE, usize, usize) {
    let response = Packet::parse(response).unwrap();
    assert!(response.has_flags(PacketFlag::RESPONSE));
    assert_eq!((response.id(), response.questions.len()), (7, 1));
    (response.rcode(), response.answers.len(), response.name_servers.len())
}

#[tokio::test]
async fn responses_have_the_right_code_and_record_counts() {
    let resolver = resolver(2);
    let lookup = async |name: &str, kind| {
        let response =
            response_to(&resolver, &query(name, kind, None), Transport::Udp).await.unwrap();
        assert!(Packet::parse(&response).unwrap().has_flags(PacketFlag::AUTHORITATIVE_ANSWER));
        summary(&response)
    };
    // Names are case-insensitive. Some clients randomize the case to detect spoofing.
    assert_eq!(lookup("WEB.shop.svc.Cluster.local", TYPE::A).await, (RCODE::NoError, 1, 0));
    assert_eq!(lookup("peers.shop.svc.cluster.local", TYPE::A).await, (RCODE::NoError, 2, 0));
    // A name without records of the queried type gets NODATA, not NXDOMAIN.
    assert_eq!(lookup("web.shop.svc.cluster.local", TYPE::AAAA).await, (RCODE::NoError, 0, 1));
    assert_eq!(lookup("no.shop.svc.cluster.local", TYPE::A).await, (RCODE::NameError, 0, 1));
    // A CNAME comes with the records of its target.
    assert_eq!(lookup("away.shop.svc.cluster.local", TYPE::A).await, (RCODE::NoError, 2, 0));
    assert_eq!(lookup("away.shop.svc.cluster.local", TYPE::CNAME).await, (RCODE::NoError, 1, 0));
    let port = "_http._tcp.web.shop.svc.cluster.local";
    assert_eq!(lookup(port, TYPE::SRV).await, (RCODE::NoError, 1, 0));
    assert_eq!(lookup("dns-version.cluster.local", TYPE::TXT).await, (RCODE::NoError, 1, 0));
    assert_eq!(lookup("7.0.43.10.in-addr.arpa", TYPE::PTR).await, (RCODE::NoError, 1, 0));
}

#[tokio::test]
async fn records_are_readable_by_another_implementation() {
    let resolver = resolver(1);
    let lookup = async |name: &str, kind| {
        let response =
            response_to(&resolver, &query(name, kind, None), Transport::Udp).await.unwrap();
        let response = Packet::parse(&response).unwrap().answers[0].clone().into_owned();
        assert_eq!((response.name.to_string().to_lowercase(), response.ttl), (name.to_owned(), 5));
        format!("{:?}", response.rdata)
    };
    let port = lookup("_http._tcp.peers.shop.svc.cluster.local", TYPE::SRV).await;
    assert!(port.contains("port: 8080") && port.contains("10-42-0-0.peers"), "{port}");
    let name = lookup("7.0.43.10.in-addr.arpa", TYPE::PTR).await;
    assert!(name.contains("web.shop.svc.cluster.local"), "{name}");
}

#[tokio::test]
async fn unknown_record_type_gets_nodata() {
    let mut question = query("web.shop.svc.cluster.local", TYPE::A, None);
    let at = question.len() - 4;
    question[at..at + 2].copy_from_slice(&300u16.to_be_bytes());
    let response = response_to(&resolver(0), &question, Transport::Udp).await.unwrap();
    assert_eq!(response[3] & 0b1111, 0);
    assert_eq!(response[6..10], [0, 0, 0, 1], "no answer, one authority");
}

#[tokio::test]
async fn large_response_is_truncated_over_udp_and_complete_over_tcp() {
    let resolver = resolver(200);
    for (size, max_size, at_least) in [(None, 512, 25), (Some(4096), 1232, 70)] {
        let question = query("peers.shop.svc.cluster.local", TYPE::A, size);
        let cut = response_to(&resolver, &question, Transport::Udp).await.unwrap();
        assert!(cut.len() <= max_size);
        let cut = Packet::parse(&cut).unwrap();
        assert!(cut.has_flags(PacketFlag::TRUNCATION));
        // Some clients never retry over TCP.
        assert!(cut.answers.len() >= at_least, "{}", cut.answers.len());
        let whole = response_to(&resolver, &question, Transport::Tcp).await.unwrap();
        assert_eq!(summary(&whole), (RCODE::NoError, 200, 0));
    }
}

#[tokio::test]
async fn malformed_queries_get_an_error_or_no_response() {
    let resolver = resolver(0);
    let lookup = async |message: &[u8]| response_to(&resolver, message, Transport::Udp).await;
    assert_eq!(lookup(b"garbage").await, None);
    let reply = Packet::new_reply(7).build_bytes_vec().unwrap();
    assert_eq!(lookup(&reply).await, None);
    let question = query("web.shop.svc.cluster.local", TYPE::A, Some(1232));
    let code = |response: Option<Vec<u8>>| response.unwrap()[3] & 0b1111;
    for end in 12..question.len() {
        assert_eq!(code(lookup(&question[..end]).await), 1, "{end} bytes of a question");
    }
    let with = |at: usize, byte: u8| {
        let mut changed = question.clone();
        changed[at] = byte;
        changed
    };
    assert_eq!(code(lookup(&with(2, 0x21)).await), 4, "a notification");
    assert_eq!(code(lookup(&with(5, 2)).await), 1, "two questions");
    let version = question.len() - 5;
    let response = lookup(&with(version, 1)).await.unwrap();
    assert_eq!(
        (response[3] & 0b1111, response[response.len() - 6]),
        (0, 1),
        "an unknown version of EDNS"
    );
}

#[tokio::test]
async fn unsynced_resolver_returns_servfail() {
    let resolver = of(Services::default());
    let question = query("web.shop.svc.cluster.local", TYPE::A, None);
    let response = response_to(&resolver, &question, Transport::Udp).await.unwrap();
    assert_eq!(summary(&response), (RCODE::ServerFailure, 0, 0));
}

/// An upstream server that knows `db.corp.example` and counts the queries.
async fn upstream_server(code: RCODE) -> (SocketAddr, Arc<AtomicUsize>) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();
    let queries = Arc::new(AtomicUsize::new(0));
    let count = queries.clone();
    tokio::spawn(async move {
        let mut buffer = [0; 1500];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            count.fetch_add(1, Ordering::Relaxed);
            let query = Packet::parse(&buffer[..length]).unwrap();
            let mut reply = Packet::new_reply(query.id());
            reply.questions.clone_from(&query.questions);
            let name = query.questions[0].qname.clone();
            let is_known = name.to_string().eq_ignore_ascii_case("db.corp.example");
            if code != RCODE::NoError {
                *reply.rcode_mut() = code;
            } else if is_known {
                let data = RData::A(A { address: 0xc000_0201 });
                reply.answers.push(ResourceRecord::new(name, CLASS::IN, 60, data));
            } else {
                *reply.rcode_mut() = RCODE::NameError;
                let mname = name.clone();
                let rname = name.clone();
                let soa =
                    SOA { mname, rname, serial: 1, refresh: 1, retry: 1, expire: 1, minimum: 60 };
                reply.name_servers.push(ResourceRecord::new(name, CLASS::IN, 60, RData::SOA(soa)));
            }
            socket.send_to(&reply.build_bytes_vec().unwrap(), from).await.unwrap();
        }
    });
    (at, queries)
}

#[tokio::test]
async fn positive_and_negative_upstream_responses_are_cached() {
    let (broken, failures) = upstream_server(RCODE::ServerFailure).await;
    let (able, queries) = upstream_server(RCODE::NoError).await;
    let resolver = resolver(0);
    let servers = vec![broken, able];
    resolver.forward(Forwarding {
        domains: BTreeMap::from([("corp.example".into(), servers)]),
        others: Vec::new(),
    });
    let lookup = async |name: &str| {
        let message = query(name, TYPE::A, None);
        summary(&response_to(&resolver, &message, Transport::Udp).await.unwrap())
    };
    for name in ["db.corp.example", "DB.Corp.example", "db.corp.example"] {
        assert_eq!(lookup(name).await, (RCODE::NoError, 1, 0));
    }
    for _ in 0..3 {
        assert_eq!(lookup("no.corp.example").await, (RCODE::NameError, 0, 1));
    }
    assert_eq!(queries.load(Ordering::Relaxed), 2);
    assert_eq!(failures.load(Ordering::Relaxed), 1, "a failing server is tried last");
    // A cluster name that is a CNAME for an external one includes its address.
    assert_eq!(lookup("outside.shop.svc.cluster.local").await, (RCODE::NoError, 2, 0));
}

#[tokio::test]
async fn coredns_custom_adds_hosts_rewrites_and_forwards() {
    let (server, _) = upstream_server(RCODE::NoError).await;
    let servers = "home.test {\n hosts {\n 192.0.2.9 nas.home.test\n }\n}\nloop.test {\n forward . 127.0.0.1\n}";
    let plugins = format!(
        "rewrite name web.loop.test web.shop.svc.cluster.local
        rewrite name suffix .lan .corp.example
        forward corp.example {server}"
    );
    let files = [("a.server".into(), servers.into()), ("b.override".into(), plugins)];
    let resolver = resolver(0);
    resolver.customize(rkube_api::extensions::coredns::Custom::parse(&files.into()));
    let lookup = async |name: &str, kind| {
        response_to(&resolver, &query(name, kind, None), Transport::Udp).await.unwrap()
    };
    for (name, ip) in [
        ("nas.home.test", [192, 0, 2, 9]),
        ("web.loop.test", [10, 43, 0, 7]),
        ("db.corp.example", [192, 0, 2, 1]),
        ("db.lan", [192, 0, 2, 1]),
    ] {
        let response = lookup(name, TYPE::A).await;
        let record = Packet::parse(&response).unwrap().answers.remove(0);
        assert_eq!(record.name.to_string(), name);
        assert_eq!(record.rdata, RData::A(Ipv4Addr::from(ip).into()), "{name}");
    }
    assert_eq!(summary(&lookup("nas.home.test", TYPE::AAAA).await), (RCODE::NoError, 0, 1));
    assert_eq!(summary(&lookup("no.home.test", TYPE::A).await).0, RCODE::ServerFailure);
    assert_eq!(summary(&lookup("no.lan", TYPE::A).await).0, RCODE::NameError);
}

/// No input from clients or upstream servers causes a panic or an oversized response.
#[test]
fn corrupted_messages_cause_no_panic_or_oversized_response() {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    let resolver = resolver(40);
    let names = ["peers.shop.svc.cluster.local", "_http._tcp.peers.shop.svc.cluster.local"];
    let mut seeds: Vec<Vec<u8>> = Vec::new();
    for (name, kind) in names.iter().zip([TYPE::A, TYPE::SRV]) {
        let question = query(name, kind, Some(1232));
        let Outcome::Now(Some(response)) = resolver.resolve(&question, Transport::Udp) else {
            panic!()
        };
        seeds.extend([question, response]);
    }
    let mut random = StdRng::seed_from_u64(53);
    for _ in 0..20_000 {
        let mut message = seeds[random.random_range(0..seeds.len())].clone();
        for _ in 0..random.random_range(1..6) {
            let place = random.random_range(0..message.len());
            match random.random_range(0..3) {
                0 => message[place] = random.random(),
                1 => message[place] = [0, 0xc0, 0xff, 63, 64][random.random_range(0..5)],
                _ => message.truncate(place.max(1)),
            }
        }
        if let Outcome::Now(Some(response)) = resolver.resolve(&message, Transport::Udp) {
            assert!(response.len() <= 1232, "{message:?}");
        }
        let whole = query(names[0], TYPE::A, None);
        let question = super::message::Question::read(&whole).unwrap();
        let mut cache = super::cache::Cache::default();
        let now = std::time::Instant::now();
        if question.matches_response(&whole, &message) {
            cache.put(&question, &whole, &message, now);
            cache.get(&question, &whole, now);
        }
    }
}
