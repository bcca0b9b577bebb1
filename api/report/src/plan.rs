//! The plan API: what a set of requests would do to the cluster.
