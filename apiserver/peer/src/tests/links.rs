//! Tests of link ordering, limits, replacement and failure.

use super::*;
use crate::MAX_FRAME_BYTES;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tonic::Code;

#[tokio::test]
async fn frames_arrive_in_order_both_ways() {
    let (mut one, mut two) = pair(&Ca::default()).await;
    const FRAMES: u32 = 3000;
    for i in 0..FRAMES {
        // Some frames are too large to be batched with others.
        let length = if i % 500 == 0 { 2 << 20 } else { (i as usize * 37) % 5000 };
        let mut frame = i.to_le_bytes().to_vec();
        frame.resize(4 + length, i as u8);
        one.send(2, frame);
        two.send(1, i.to_le_bytes());
    }
    for i in 0..FRAMES {
        assert_eq!(two.frame(1).await[..4], i.to_le_bytes());
        assert_eq!(one.frame(2).await[..], i.to_le_bytes());
    }
    let sent = one.metrics(2);
    let received = two.metrics(1);
    assert_eq!((sent.frames_sent, sent.frames_dropped), (u64::from(FRAMES), 0));
    within(TEST_TIMEOUT, "the link changes", || {
        two.metrics(1).frames_received == u64::from(FRAMES)
    })
    .await;
    assert_eq!(sent.bytes_sent, two.metrics(1).bytes_received);
    assert_eq!((sent.breaks, received.breaks), (0, 0));
}

#[tokio::test]
async fn frames_are_queued_until_the_first_link_is_up() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let mut two = Node::start(&ca, 2).await;
    one.send(2, "no such member yet");
    one.set_members(&[(2, &two.address)]);
    within(TEST_TIMEOUT, "the link changes", || one.peers.metrics().contains_key(&2)).await;
    loop {
        // Frames are dropped until the connection attempt has started.
        let dropped = one.metrics(2).frames_dropped;
        one.send(2, "early");
        if one.metrics(2).frames_dropped == dropped {
            break;
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(two.frame(1).await, "early");
}

#[tokio::test]
async fn frames_are_delivered_only_up_to_the_maximum_size() {
    let ca = Ca::default();
    let (mut one, mut two) = pair(&ca).await;
    one.send(2, vec![7; MAX_FRAME_BYTES + 1]);
    assert_eq!(one.metrics(2).frames_dropped, 1);
    one.send(2, vec![7; MAX_FRAME_BYTES]);
    assert_eq!(two.frame(1).await.len(), MAX_FRAME_BYTES);

    let tls = ca.member(member(3));
    let raw = RawLink::dial(&tls, &one.address, hello(3, 1, 1)).await.unwrap();
    let frames = vec![Bytes::from(vec![7; MAX_FRAME_BYTES + 2048])];
    raw.requests.send(LinkRequest { hello: None, frames }).unwrap();
    let status = raw.end().await;
    assert_eq!(status.code(), Code::OutOfRange, "{status}");
    assert_eq!(one.event().await, Event::Lost(3));
}

#[tokio::test]
async fn a_full_queue_drops_and_does_not_block() {
    let ca = Ca::default();
    let small = |config: &mut PeerConfig| config.queue_bytes = 64 << 10;
    let mut one = Node::with(member(1), ca.member(member(1)), small).await;
    let mut two = Node::start(&ca, 2).await;
    two.fake.gate.forget_permits(Semaphore::MAX_PERMITS);
    one.set_members(&[(2, &two.address)]);
    one.linked(2).await;
    // The receiver consumes nothing, so the flow control windows fill up, and then the queue.
    let mut sent: u64 = 0;
    while one.metrics(2).frames_dropped < 5 {
        let mut frame = sent.to_le_bytes().to_vec();
        frame.resize(32 << 10, 0);
        one.send(2, frame);
        sent += 1;
        assert!(sent < 10_000, "what waits is bounded");
        tokio::task::yield_now().await;
    }
    two.fake.gate.add_permits(Semaphore::MAX_PERMITS);
    let arrived = sent - one.metrics(2).frames_dropped;
    let mut last = None;
    for _ in 0..arrived {
        let frame = two.frame(1).await;
        let number = u64::from_le_bytes(frame[..8].try_into().unwrap());
        assert!(last < Some(number), "{number} after {last:?}");
        last = Some(number);
    }
    one.send(2, "there is room again");
    assert_eq!(two.frame(1).await, "there is room again");
}

#[tokio::test]
async fn newer_link_replaces_the_older_one() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let tls = ca.member(member(2));
    one.fake.gate.forget_permits(Semaphore::MAX_PERMITS);
    let older = RawLink::dial(&tls, &one.address, hello(2, 5, 1)).await.unwrap();
    one.fake.gate.add_permits(1);
    older.send(b"old");
    assert_eq!(one.frame(2).await, "old");
    // These frames are still waiting for the store when the newer link arrives, so they are never delivered.
    older.send(b"old and late");
    older.send(b"old and later");
    let newer = RawLink::dial(&tls, &one.address, hello(2, 5, 2)).await.unwrap();
    assert_eq!(older.end().await.code(), Code::Aborted);
    newer.send(b"new");
    one.fake.gate.add_permits(10);
    assert_eq!(one.frame(2).await, "new");

    let stale = RawLink::dial(&tls, &one.address, hello(2, 5, 1)).await.err().expect("a rejection");
    assert_eq!(stale.code(), Code::Aborted);
    newer.send(b"still there");
    assert_eq!(one.frame(2).await, "still there");
}

#[tokio::test]
async fn link_from_a_restarted_peer_reports_the_old_process_as_lost() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let tls = ca.member(member(2));
    let _before = RawLink::dial(&tls, &one.address, hello(2, 5, 7)).await.unwrap();
    let after = RawLink::dial(&tls, &one.address, hello(2, 6, 1)).await.unwrap();
    assert_eq!(one.event().await, Event::Lost(2));
    after.send(b"new");
    assert_eq!(one.frame(2).await, "new");
}

#[tokio::test]
async fn killed_member_is_reported_immediately_and_only_once() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let address = one.address.clone();
    let tls = ca.member(member(2));
    let (started, two) = tokio::sync::oneshot::channel();
    process.spawn(async move {
        let mut two = Node::with(member(2), tls, |_| {}).await;
        two.set_members(&[(1, &address)]);
        two.linked(1).await;
        let _ = started.send(two.address.clone());
        std::future::pending::<()>().await;
    });
    one.set_members(&[(2, &two.await.unwrap())]);
    one.linked(2).await;
    within(TEST_TIMEOUT, "the link changes", || one.metrics(2).receiving).await;
    // Drop all of the member's tasks and sockets, as if its process was killed.
    process.shutdown_background();
    assert_eq!(one.event().await, Event::Lost(2));
    within(TEST_TIMEOUT, "the link changes", || {
        !one.metrics(2).sending && !one.metrics(2).receiving
    })
    .await;
    one.send(2, "into the void");
    assert_eq!(one.metrics(2).breaks, 1, "both links broke for one reason");
    assert!(one.events.try_recv().is_err());

    // The member restarts, possibly at a different address.
    let mut two = Node::start(&ca, 2).await;
    two.set_members(&[(1, &one.address)]);
    one.set_members(&[(2, &two.address)]);
    one.linked(2).await;
    one.send(2, "again");
    assert_eq!(two.frame(1).await, "again");
}

#[tokio::test]
async fn broken_link_is_detected_while_the_store_is_busy() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let tls = ca.member(member(2));
    one.fake.gate.forget_permits(Semaphore::MAX_PERMITS);
    let link = RawLink::dial(&tls, &one.address, hello(2, 1, 1)).await.unwrap();
    one.fake.gate.add_permits(1);
    link.send(b"taken");
    link.send(b"held");
    assert_eq!(one.frame(2).await, "taken");
    drop(link);
    assert_eq!(one.event().await, Event::Lost(2));
}

#[tokio::test]
async fn unresponsive_member_is_detected() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let two = Node::start(&ca, 2).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let through = proxy.local_addr().unwrap().to_string();
    let target = two.address.clone();
    let (silence, silent) = tokio::sync::oneshot::channel();
    let _wire = AbortOnDropHandle::new(tokio::spawn(async move {
        let (mut near, _) = proxy.accept().await.unwrap();
        let mut far = TcpStream::connect(target).await.unwrap();
        tokio::select! {
            _ = copy_bidirectional(&mut near, &mut far) => {}
            _ = silent => {}
        }
        // The sockets stay open, but no data passes.
        std::future::pending::<()>().await;
    }));
    one.set_members(&[(2, &through)]);
    one.linked(2).await;
    within(TEST_TIMEOUT, "the link changes", || two.metrics(1).receiving).await;
    silence.send(()).unwrap();
    assert_eq!(one.event().await, Event::Lost(2));
    within(TEST_TIMEOUT, "the link changes", || two.metrics(1).breaks == 1).await;
}

#[tokio::test]
async fn address_change_reconnects_without_counting_a_break() {
    let ca = Ca::default();
    let (mut one, mut two) = pair(&ca).await;
    let elsewhere = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let moved = elsewhere.local_addr().unwrap().to_string();
    let peers = two.peers.clone();
    let stop = two.stop.clone();
    let _serving =
        AbortOnDropHandle::new(tokio::spawn(async move { peers.serve(elsewhere, stop).await }));
    one.set_members(&[(2, &moved)]);
    within(TEST_TIMEOUT, "the link changes", || one.metrics(2).links_made == 2).await;
    one.send(2, "moved");
    assert_eq!(two.frame(1).await, "moved");
    assert_eq!((one.metrics(2).breaks, two.metrics(1).breaks), (0, 0));
}

#[tokio::test]
async fn removed_member_is_disconnected() {
    let (mut one, mut two) = pair(&Ca::default()).await;
    one.fake.rejected.lock().insert(2, Rejection::Removed);
    one.set_members(&[(1, "")]);
    assert_eq!(two.event().await, Event::Lost(1));
    assert_eq!(two.event().await, Event::ReportedRemoved(1));
    within(TEST_TIMEOUT, "the link changes", || {
        !one.metrics(2).sending && !one.metrics(2).receiving
    })
    .await;
    assert_eq!(one.metrics(2).breaks, 0);
}

#[tokio::test]
async fn a_server_that_stops_ends_its_links() {
    let (mut one, two) = pair(&Ca::default()).await;
    let Node { stop, serving, links: _links, .. } = two;
    stop.cancel();
    assert_eq!(one.event().await, Event::Lost(2));
    tokio::time::timeout(TEST_TIMEOUT, serving).await.expect("an end").unwrap();
}

#[tokio::test]
async fn dropping_the_transport_closes_its_links() {
    let (mut one, two) = pair(&Ca::default()).await;
    drop(two.links);
    assert_eq!(one.event().await, Event::Lost(2));
    within(TEST_TIMEOUT, "the link changes", || !one.metrics(2).receiving).await;
    assert!(one.metrics(2).sending, "the other direction stays");
}

#[tokio::test]
async fn moved_member_is_dialled_at_its_advertised_address() {
    let ca = Ca::default();
    let mut one = Node::start(&ca, 1).await;
    let mut two = Node::start(&ca, 2).await;
    // Nothing listens at the old address.
    let before = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    one.set_members(&[(2, &before.to_string())]);
    let moved = Hello { address: two.address.clone(), ..hello(2, 1, 1) };
    let _link = RawLink::dial(&ca.member(member(2)), &one.address, moved).await.unwrap();
    one.linked(2).await;
    one.send(2, "found");
    assert_eq!(two.frame(1).await, "found");
}
