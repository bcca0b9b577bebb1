//! Turns a Compose project into Kubernetes objects, without I/O.
