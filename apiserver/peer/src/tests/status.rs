//! Tests of concurrent status requests.

use super::*;
use crate::PeerError;
use std::assert_matches;

#[tokio::test]
async fn unresponsive_member_does_not_delay_other_statuses() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let two = Node::start(&ca, 2).await;
    // Accepts connections and never responds.
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mute_address = mute.local_addr().unwrap().to_string();
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let members =
        [listed(3, &mute_address), listed(2, &two.address), listed(4, &gone), listed(1, "")];
    let timeout = Duration::from_secs(2);
    let results =
        tokio::time::timeout(TEST_TIMEOUT, one.peers.statuses(&members, timeout)).await.unwrap();
    let ids: Vec<u64> = results.iter().map(|(id, _)| *id).collect();
    assert_eq!(ids, [3, 2, 4, 1]);
    assert_matches!(results[0].1, Err(PeerError::Timeout(limit)) if limit == timeout);
    assert_matches!(results[2].1, Err(PeerError::Connect { action: "connecting", .. }));
    for (id, result) in [&results[1], &results[3]] {
        let status = result.as_ref().unwrap();
        let cluster_id = status.cluster_id;
        let member_id = status.member_id;
        assert_eq!(Identity { cluster_id, member_id }, member(*id));
        assert_eq!((status.revision, status.version.as_str()), (42, "1.2.3"));
    }
}

#[tokio::test]
async fn linked_member_may_be_slower_than_the_timeout() {
    let (one, two) = pair(&Ca::default()).await;
    let results = one.peers.statuses(&[listed(2, &two.address)], Duration::ZERO).await;
    assert_matches!(&results[0].1, Ok(status) if status.member_id == 2);
}

#[tokio::test]
async fn non_member_gets_no_status() {
    let ca = Ca::default();
    let one = Node::start(&ca, 1).await;
    let node = ca.named("system:node:n1", &["n1".to_owned()]);
    let client = Node::with(member(2), node, |_| {}).await;
    let members = [listed(1, &one.address)];
    let results = client.peers.statuses(&members, TEST_TIMEOUT).await;
    let Err(PeerError::Call { why, .. }) = &results[0].1 else { panic!("{results:?}") };
    assert_eq!(why, "the certificate belongs to an API user, not to a member");
}
