//! Finds the cause of a fault in a cluster, and its remedy.
