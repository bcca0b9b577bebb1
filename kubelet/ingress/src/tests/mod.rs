//! Tests of the proxy with real clients and backends over loopback.

mod annotated;
mod client_auth;
mod extensions;
mod gateway;
mod harness;
mod http1;
mod http2;
mod request_log;
mod route_test;
mod shared_ports;
mod shares;
mod tls;
