//! The proxy with real clients and applications, all on this machine's loopback device.

mod annotated;
mod client_auth;
mod gateway;
mod harness;
mod http1;
mod http2;
mod tls;
