//! API aggregation: versions of groups that another server serves, behind a Service.
//!
//! Each version of a group has an APIService. Those of this server are Local; one with a Service is
//! somebody else's: requests for it are handed on to the Service's endpoints by HTTPS, with the user in
//! headers and a certificate of the front proxy CA that says that these headers may be believed. The
//! leader looks whether such a server answers and says so in the APIService's conditions; as long as it
//! doesn't, its requests get 503.

mod discovery;
mod proxy;
pub mod remote;

pub use discovery::{openapi, respond as discovery, swaggers};
pub use proxy::{fetch, hand_on};
pub use remote::behind;
