//! Generated bindings for the part of etcd's v3 API that the benchmarks use, against both etcd and the replicated
//! store.

#![allow(clippy::all, clippy::pedantic)]
tonic::include_proto!("etcdserverpb");
