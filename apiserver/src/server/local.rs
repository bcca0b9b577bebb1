//! The API server as an in-process service with a fixed identity, without a socket or TLS.

use crate::context::LeaderTerm;
use crate::core::Core;
use crate::http::body::{Body, BoxError, RequestBody};
use crate::identity::Identity;
use crate::server::filters;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt;
use std::sync::Arc;
use std::task::{Context, Poll};

/// A tower service that passes requests to the API server as one identity. It can be given to `kube::Client::new`.
#[derive(Clone)]
pub struct LocalService {
    api: Arc<Core>,
    identity: Identity,
    term: Option<LeaderTerm>,
}

impl LocalService {
    pub(crate) fn new(api: Arc<Core>, identity: Identity) -> Self {
        LocalService { api, identity, term: None }
    }

    /// Binds the service to a leader term. Once the term has ended, writes are rejected with 409. A request's
    /// [`LEADER_TERM`] header takes precedence.
    pub fn with_term(self, term: u64) -> Self {
        LocalService { term: Some(LeaderTerm(term)), ..self }
    }
}

impl<B> tower::Service<Request<B>> for LocalService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let term = LeaderTerm::of(&request).or(self.term);
        let mut request = request.map(|body| body.map_err(Into::into).boxed_unsync());
        if let Some(term) = term {
            request.extensions_mut().insert(term);
        }
        handle(Arc::clone(&self.api), self.identity.clone(), request)
    }
}

/// Separate from the generic service, so that it is not compiled again for every body type.
fn handle(
    api: Arc<Core>,
    identity: Identity,
    request: Request<RequestBody>,
) -> BoxFuture<'static, Result<Response<Body>, !>> {
    Box::pin(async move { Ok(filters::handle(&api, identity, request).await) })
}
