//! The fuzz targets for packets from pods and from the node's network. Each checks what holds for any input.

use crate::addresses::message::{Heard, Mac};
use crate::addresses::{arp, ndp};
use crate::dns::message::{Code, Foreign, Question, Reply};

/// DNS queries of pods, and responses of upstream servers.
pub fn dns(message: &[u8]) {
    if let Some(response) = Foreign::read(message) {
        assert!(response.times.iter().all(|at| at + 4 <= message.len()), "a TTL is out of bounds");
    }
    let Ok(question) = Question::read(message) else { return };
    let reply = Reply { domain: "cluster.local", ttl: 5, room: question.room(), records: &[] };
    let mut response = question.answer(message, Code::NameError, &reply);
    question.put_into(message, &mut response);
    assert!(question.is_answered_by(message, &response));
    assert_eq!(Foreign::read(&response).expect("our own response").ttl, Some(5));
    let cache_key = [&message[..2], &question.essence(message)].concat();
    assert_eq!(Question::read(&cache_key), Ok(question), "the cache key is another question");
}

/// ARP frames.
pub fn arp(frame: &[u8]) {
    check_reply(arp::hear, frame);
}

/// Neighbor discovery frames.
pub fn ndp(frame: &[u8]) {
    check_reply(ndp::hear, frame);
}

/// A reply is well-formed, names the requested address, and does not cause another reply.
fn check_reply(parse: fn(&[u8], Mac) -> Option<Heard>, frame: &[u8]) {
    let (own, other) = ([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2]);
    let Some((ip, reply)) = parse(frame, own).and_then(|heard| heard.question) else { return };
    let heard = parse(&reply, other).expect("our own reply");
    assert_eq!(heard.question, None);
    if !ip.is_unspecified() {
        assert_eq!(heard.message.map(|message| (message.from, message.ip)), Some((own, ip)));
    }
}

#[test]
fn seeds_and_their_mutations_pass() {
    rkube_testing::seeds::check(&[("dns", dns), ("arp", arp), ("ndp", ndp)]);
}
