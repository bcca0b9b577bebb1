//! Executes builds on a node's containerd.
