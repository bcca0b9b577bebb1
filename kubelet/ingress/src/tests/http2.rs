//! HTTP/2 and gRPC.

use super::harness::{Harness, application, named};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rkube_net::services::AppProtocol;
use std::net::SocketAddr;
use tokio::net::TcpStream;

pub async fn client(to: SocketAddr) -> http2::SendRequest<Full<Bytes>> {
    let stream = TcpStream::connect(to).await.unwrap();
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (client, connection) = handshake.unwrap();
    tokio::spawn(connection);
    client
}

pub fn call(path: &str) -> Request<Full<Bytes>> {
    let request = Request::post(format!("http://app.example{path}"));
    let request = request.header("te", "trailers").header("content-type", "application/grpc");
    request.body(Full::new(Bytes::from("question"))).unwrap()
}

/// Responds like a gRPC server: the status comes after the body.
pub async fn grpc_echo(
    request: Request<Incoming>,
) -> Response<StreamBody<impl futures::Stream<Item = Result<Frame<Bytes>, !>>>> {
    assert_eq!(
        (request.version(), &request.headers()["te"]),
        (http::Version::HTTP_2, &"trailers".parse().unwrap())
    );
    assert_eq!(request.uri().authority().unwrap(), "app.example");
    let payload = request.into_body().collect().await.unwrap().to_bytes();
    let status = HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())]);
    let frames = [Ok(Frame::data(payload)), Ok(Frame::trailers(status))];
    Response::new(StreamBody::new(futures::stream::iter(frames)))
}

#[tokio::test]
async fn grpc_call_is_proxied_with_trailers() {
    let harness = Harness::with(&[application(grpc_echo).await], AppProtocol::Http2);
    let client = client(harness.http).await;
    let calls = (0..100).map(|n| {
        let mut client = client.clone();
        async move {
            let response = client.send_request(call(&format!("/{n}"))).await.unwrap();
            let body = response.into_body().collect().await.unwrap();
            assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
            assert_eq!(body.to_bytes(), "question");
        }
    });
    futures::future::join_all(calls).await;
}

#[tokio::test]
async fn http2_client_reaches_http1_backend() {
    let harness = Harness::with(&[named("old").await], AppProtocol::Plain);
    let response = client(harness.http).await.send_request(call("/")).await.unwrap();
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "old");
}
