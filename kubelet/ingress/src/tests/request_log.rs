//! The log of failed and slow requests.

use super::harness::{Harness, TIMEOUT, get, raw, send_raw};
use rkube_net::services::AppProtocol;
use rkube_wire::requests::{LoggedRequest, SLOW};
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

fn logged(harness: &Harness) -> Vec<LoggedRequest> {
    let mut requests = harness.proxy.logged_requests(&("shop".into(), "app".into()));
    requests.sort();
    requests
}

#[tokio::test]
async fn failures_are_logged_with_the_pod_and_without_the_query() {
    let success = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let error = "HTTP/1.1 500 Oops\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let (endpoint, _requests) = raw(vec![success, error, ""]).await;
    let harness = Harness::with(&[endpoint], AppProtocol::Plain);
    for path in ["/fine", "/error?token=secret", "/crash"] {
        send_raw(harness.http, &get("app.example", path)).await;
    }
    // The responses of a site without endpoints displace none of the others.
    harness.configure(&[], AppProtocol::Plain, HashMap::new());
    for _ in 0..60 {
        send_raw(harness.http, &get("app.example", "/later")).await;
    }

    let requests = logged(&harness);
    let summary = |request: &LoggedRequest| {
        format!("{} {} {:?}", request.status_text(), request.path, request.pod)
    };
    let first = Vec::from_iter(requests.iter().take(3).map(summary));
    assert_eq!(
        first,
        ["500 /error Some(\"app-0\")", "502 /crash Some(\"app-0\")", "503 /later None"]
    );
    assert!(requests[1].reason.starts_with("the application closed the connection"));
    assert_eq!(requests.len(), 52);
    assert_eq!(harness.proxy.counts()[0].failures, 2);
}

#[tokio::test]
async fn request_that_hangs_until_its_client_disconnects_is_logged() {
    let application = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let harness = Harness::with(&[application.local_addr().unwrap()], AppProtocol::Plain);
    let mut client = TcpStream::connect(harness.http).await.unwrap();
    client.write_all(get("app.example", "/hangs").as_bytes()).await.unwrap();
    let _connection = application.accept().await.unwrap();
    tokio::time::sleep(SLOW).await;
    drop(client);

    let until_logged = async {
        loop {
            match logged(&harness).pop() {
                Some(request) => return request,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let request = tokio::time::timeout(TIMEOUT, until_logged).await.unwrap();
    assert_eq!((request.status, request.pod.as_deref()), (None, Some("app-0")));
}
