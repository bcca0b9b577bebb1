//! HTTP requests and responses: bodies, content negotiation, query strings and upgrades. Nothing here
//! reads the state of the server.

pub mod body;
pub(crate) mod codec;
pub(crate) mod forward;
pub(crate) mod gzip;
pub(crate) mod negotiate;
pub(crate) mod plan_path;
pub(crate) mod pretty;
pub(crate) mod query;
pub(crate) mod request_info;
pub(crate) mod response;
pub(crate) mod websocket;
