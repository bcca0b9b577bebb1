//! What nodes, the scheduler and the API server report about a pod, for `rkubectl why`.
