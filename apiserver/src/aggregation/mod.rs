//! API aggregation: group versions that another server serves behind a Service.
//!
//! Each group version has an APIService. Those of this server are `Local`. Requests for an APIService that names a
//! Service are proxied over HTTPS to the Service's endpoints, with the user in headers and a client certificate from
//! the front proxy CA, which lets the server trust those headers. The leader probes each aggregated server and reports
//! the result in the APIService's conditions. Requests for an unavailable server get 503.

mod discovery;
mod proxy;
pub mod remote;

pub use discovery::{openapi, respond as discovery, swaggers};
pub use proxy::{fetch, proxy_request};
pub use remote::remote_for_path;
