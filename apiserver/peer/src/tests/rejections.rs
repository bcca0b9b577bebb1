//! Tests of which peers are rejected and which errors they receive.

use super::*;
use crate::PeerError;
use rustls::ClientConfig;
use tonic::Code;

/// The status with which member 1 rejects a link that uses these certificates.
async fn rejection(one: &Node, tls: &PeerTls, hello: Hello) -> Status {
    let raw = tokio::time::timeout(TEST_TIMEOUT, RawLink::dial(tls, &one.address, hello)).await;
    raw.expect("a response").err().expect("a rejection")
}

/// The TLS error from dialling a member at an address.
async fn dialled(tls: &PeerTls, to: Identity, address: &str) -> String {
    match connect(tls, to, address).await {
        Err(PeerError::Connect { action: "TLS handshake", why, .. }) => why,
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("connected"),
    }
}

#[tokio::test]
async fn member_of_another_cluster_is_rejected() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let other = Identity { cluster_id: 0xc2, member_id: 2 };
    let greeting = Hello { cluster_id: 0xc2, ..hello(2, 1, 1) };
    let status = rejection(&one, &ca.member(other), greeting).await;
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_eq!(
        status.message(),
        "member 0000000000000002 belongs to cluster 00000000000000c2, this is cluster \
         00000000000000c1"
    );
    // As a server, its name differs from the one that the dialler expects.
    let tls = ca.member(other);
    let wanted = Identity { cluster_id: 0xc2, member_id: 1 };
    let why = dialled(&tls, wanted, &one.address).await;
    assert!(why.contains("not valid for name"), "{why}");
}

#[tokio::test]
async fn mismatched_member_id_is_rejected() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let tls = ca.member(member(2));
    let why = dialled(&tls, member(3), &one.address).await;
    assert!(why.contains("not valid for name"), "{why}");
    let status = rejection(&one, &tls, hello(3, 1, 1)).await;
    assert_eq!(status.code(), Code::PermissionDenied, "another sender: {status}");
    let status = rejection(&one, &tls, Hello { receiver_id: 4, ..hello(2, 1, 1) }).await;
    assert_eq!(status.code(), Code::PermissionDenied, "another receiver: {status}");
    let itself = ca.member(member(1));
    let status = rejection(&one, &itself, hello(1, 1, 1)).await;
    assert_eq!(status.code(), Code::PermissionDenied, "itself: {status}");
    assert!(one.peers.metrics().is_empty());
}

#[tokio::test]
async fn certificates_of_nodes_and_users_are_rejected() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let two = peer_name(member(2));
    let cases = [
        ("system:node:n1", vec!["n1".to_owned()]),
        ("kubernetes-admin", vec![]),
        // A node certificate that claims a member's DNS name.
        ("system:node:n1", vec![two.clone()]),
        ("rkube-member", vec![two.clone(), "127.0.0.1".to_owned()]),
    ];
    for (common_name, sans) in cases {
        let status = rejection(&one, &ca.named(common_name, &sans), hello(2, 1, 1)).await;
        assert_eq!(status.code(), Code::Unauthenticated, "{common_name} {sans:?}: {status}");
    }
    // A server with a node certificate is rejected too, even at a member's address.
    let node = ca.named("system:node:n1", std::slice::from_ref(&two));
    let node = Node::with(member(2), node, |_| {}).await;
    let why = dialled(&ca.member(member(1)), member(2), &node.address).await;
    assert_eq!(why, "the server's certificate is not that of the expected member");
}

#[tokio::test]
async fn client_without_a_certificate_is_rejected() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(ca.certificate().clone()).unwrap();
    let provider = rkube_transport::crypto::provider();
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let tls = ca.member(member(2));
    tls.0.lock().client = Arc::new(client);
    Arc::get_mut(&mut tls.0.lock().client).unwrap().alpn_protocols = vec![b"h2".to_vec()];
    // With TLS 1.3 the rejection arrives with the first response.
    rejection(&one, &tls, hello(2, 1, 1)).await;
    assert!(one.peers.metrics().is_empty());
}

#[tokio::test]
async fn another_ca_is_rejected_by_both_ends() {
    let ca = Ca::default();
    let foreign = Ca::default();
    let one = Node::start(&ca, 1).await;
    let why = dialled(&foreign.member(member(2)), member(1), &one.address).await;
    assert!(why.contains("invalid peer certificate"), "{why}");
    // A client with a foreign certificate that trusts our server.
    let (certificate, key) = foreign.pair("rkube-member", &[peer_name(member(2))]);
    let tls = PeerTls::new(ca.certificate(), vec![certificate], key).unwrap();
    rejection(&one, &tls, hello(2, 1, 1)).await;
    assert!(one.peers.metrics().is_empty());
}

#[tokio::test]
async fn removed_member_learns_of_its_removal() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let mut two = Node::start(&ca, 2).await;
    one.fake.rejected.lock().insert(2, Rejection::Removed);
    two.set_members(&[(1, &one.address)]);
    assert_eq!(two.event().await, Event::ReportedRemoved(1));
    let status = rejection(&one, &ca.member(member(2)), hello(2, 1, 1)).await;
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(Rejection::of(&status), Some(Rejection::Removed));
}

#[tokio::test]
async fn unknown_member_retries_until_admitted() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let mut two = Node::start(&ca, 2).await;
    one.fake.rejected.lock().insert(2, Rejection::Unknown);
    let status = rejection(&one, &ca.member(member(2)), hello(2, 1, 1)).await;
    assert_eq!(Rejection::of(&status), Some(Rejection::Unknown));
    two.set_members(&[(1, &one.address)]);
    // Frames for a rejected link are dropped.
    while two.metrics(1).frames_dropped < 3 {
        two.send(1, "too early");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    one.fake.rejected.lock().clear();
    two.linked(1).await;
    two.send(1, "known");
    // Frames that were queued when the link was established arrive first.
    while one.frame(2).await != "known" {}
    assert_eq!(two.metrics(1).breaks, 0, "there was no link that could break");
}

#[tokio::test]
async fn incompatible_releases_are_rejected() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let later = Hello { oldest_frame_version: 2, frame_version: 3, ..hello(2, 1, 1) };
    let status = rejection(&one, &ca.member(member(2)), later).await;
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(
        status.message(),
        "rkube 9.9.9 supports frame versions 2 to 3 and rkube 1.2.3 supports frame versions 1 to 1: no \
         common version"
    );
    assert_eq!(Rejection::of(&status), None, "nothing that membership has to do with");
}

#[tokio::test]
async fn link_must_start_with_exactly_one_hello() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let tls = ca.member(member(2));
    let mut connection = connect(&tls, member(1), &one.address).await.unwrap();
    let first = LinkRequest { hello: None, frames: vec![Bytes::from_static(b"rude")] };
    let result = connection.client.link(futures::stream::iter([first])).await;
    assert_eq!(result.expect_err("a rejection").code(), Code::InvalidArgument);
    let raw = RawLink::dial(&tls, &one.address, hello(2, 1, 1)).await.unwrap();
    let again = LinkRequest { hello: Some(hello(2, 1, 2)), frames: Vec::new() };
    raw.requests.send(again).unwrap();
    assert_eq!(raw.end().await.code(), Code::InvalidArgument);
    assert_eq!(one.event().await, Event::Lost(2));
}

#[tokio::test]
async fn either_end_closes_a_link_when_it_retires_the_ca() {
    let old = Ca::default();
    let new = Ca::default();
    for end in 0..2 {
        let tls = [1, 2].map(|id| old.member(member(id)));
        let mut one = Node::with(member(1), tls[0].clone(), |_| {}).await;
        let raw = RawLink::dial(&tls[1], &one.address, hello(2, 1, 1)).await.unwrap();
        let who = member(end as u64 + 1);
        tls[end].replace(&old.member(who));
        let frames = vec![Bytes::from_static(b"still")];
        raw.requests.send(LinkRequest { hello: None, frames }).unwrap();
        assert_ne!(one.event().await, Event::Lost(2));
        tls[end].replace(&new.member(who));
        assert_eq!(one.event().await, Event::Lost(2));
    }
}
