//! Certificate verification and outbound proxies with the rules of Go's standard library.
//!
//! Kubernetes software is written and tested against Go, which accepts more certificates than the Web PKI
//! does. [`tls`] builds verifiers that accept the same ones, and [`proxy`] selects and dials a proxy as
//! `net/http` does.

mod cause;
pub mod crypto;
pub mod der;
pub mod http;
mod leaf;
pub mod proxy;
pub mod tls;

pub use cause::Cause;
pub use rustls::{AlertDescription, CertificateError};
