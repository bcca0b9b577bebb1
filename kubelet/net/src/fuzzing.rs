//! Fuzz targets for packets from pods and from the node's network. Each checks invariants that hold for any input.

use crate::addresses::message::{Mac, Received};
use crate::addresses::{arp, ndp};
use crate::dns::message::{Code, Question, Reply, UpstreamResponse};

/// Fuzzes the parsing of DNS queries from pods and of upstream responses.
pub fn dns(message: &[u8]) {
    if let Some(response) = UpstreamResponse::read(message) {
        assert!(
            response.ttl_offsets.iter().all(|at| at + 4 <= message.len()),
            "a TTL is out of bounds"
        );
    }
    let Ok(question) = Question::read(message) else { return };
    let reply =
        Reply { domain: "cluster.local", ttl: 5, max_size: question.max_udp_size(), records: &[] };
    let mut response = question.respond(message, Code::NameError, &reply);
    question.put_into(message, &mut response);
    assert!(question.matches_response(message, &response));
    assert_eq!(UpstreamResponse::read(&response).expect("our own response").ttl, Some(5));
    let cache_key = [&message[..2], &question.cache_key(message)].concat();
    assert_eq!(Question::read(&cache_key), Ok(question), "the cache key is another question");
}

/// Fuzzes the parsing of ARP frames.
pub fn arp(frame: &[u8]) {
    check_reply(arp::parse, frame);
}

/// Fuzzes the parsing of neighbor discovery frames.
pub fn ndp(frame: &[u8]) {
    check_reply(ndp::parse, frame);
}

/// Asserts that a reply is well-formed, names the requested address, and does not cause another reply.
fn check_reply(parse: fn(&[u8], Mac) -> Option<Received>, frame: &[u8]) {
    let own = [2, 0, 0, 0, 0, 1];
    let other = [2, 0, 0, 0, 0, 2];
    let Some((ip, reply)) = parse(frame, own).and_then(|received| received.request) else { return };
    let parsed_reply = parse(&reply, other).expect("our own reply");
    assert_eq!(parsed_reply.request, None);
    if !ip.is_unspecified() {
        assert_eq!(parsed_reply.message.map(|message| (message.from, message.ip)), Some((own, ip)));
    }
}

#[test]
fn seeds_and_their_mutations_pass() {
    rkube_testing::seeds::check(&[("dns", dns), ("arp", arp), ("ndp", ndp)]);
}
