//! Protocol definitions and the code generated from them: the container runtime and storage
//! interfaces, containerd's events, and how members of a control plane talk. Nothing is written by hand here;
//! who uses a protocol wraps it at its edge.

/// The container runtime interface, `runtime.v1`.
pub mod cri {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("runtime.v1");
}

/// containerd's event service and the task events that it carries, its services of tasks and snapshots.
pub mod containerd {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("containerd.services.events.v1");

    /// Signals for processes, and waiting for their end.
    pub mod tasks {
        tonic::include_proto!("containerd.services.tasks.v1");
    }

    /// Files of images, as containers find them.
    pub mod snapshots {
        tonic::include_proto!("containerd.services.snapshots.v1");
    }

    /// Bodies of the task events; their type URLs are `containerd.events.TaskExit` and the like.
    pub mod task {
        tonic::include_proto!("containerd.events");
    }
}

/// The container storage interface, `csi.v1`.
pub mod csi {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("csi.v1");
}

/// Device plugins, `v1beta1`.
pub mod devices {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("v1beta1");
}

/// Drivers for dynamic resource allocation.
pub mod dra {
    #![allow(clippy::all, clippy::pedantic)]

    /// The service and its messages.
    pub mod v1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
    }

    /// The service under its earlier name.
    pub mod v1beta1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
    }
}

/// How plugins of a node make themselves known to its agent.
pub mod plugins {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("pluginregistration");
}

/// How the members of a control plane talk to each other.
pub mod peer {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("rkube.peer.v1");
}
