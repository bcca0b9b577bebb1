//! Code generated from protocol definitions: CRI, CSI, the kubelet plugin APIs, containerd's services, and the peer
//! protocol between control-plane members. Nothing here is handwritten. Users of a protocol provide their own wrappers.

/// The container runtime interface, `runtime.v1`.
pub mod cri {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("runtime.v1");
}

/// containerd's own services, and its task events.
pub mod containerd {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("containerd.services.events.v1");

    /// The container service: the records from which tasks start.
    pub mod containers {
        tonic::include_proto!("containerd.services.containers.v1");
    }

    /// The diff service: turns snapshots into layers.
    pub mod diff {
        tonic::include_proto!("containerd.services.diff.v1");
    }

    /// The content service: the blobs of images.
    pub mod content {
        tonic::include_proto!("containerd.services.content.v1");
    }

    /// The image service: the names of images.
    pub mod images {
        tonic::include_proto!("containerd.services.images.v1");
    }

    /// The lease service: protects blobs and snapshots from garbage collection.
    pub mod leases {
        tonic::include_proto!("containerd.services.leases.v1");
    }

    /// The task service: signals processes and waits for them to exit.
    pub mod tasks {
        tonic::include_proto!("containerd.services.tasks.v1");
    }

    /// The snapshot service: gives access to the root filesystems of images.
    pub mod snapshots {
        tonic::include_proto!("containerd.services.snapshots.v1");
    }

    /// The payloads of task events, with type URLs such as `containerd.events.TaskExit`.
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

    /// The previous version of the service.
    pub mod v1beta1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
    }
}

/// Plugin registration with the kubelet.
pub mod plugins {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("pluginregistration");
}

/// The peer protocol between control-plane members.
pub mod peer {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("rkube.peer.v1");
}
