//! Code generated from protocol definitions: CRI, CSI, the kubelet plugin APIs, containerd's services, and the peer
//! protocol between control-plane members. Nothing here is handwritten. Users of a protocol provide their own wrappers.

/// The container runtime interface, `runtime.v1`.
pub mod cri {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("runtime.v1");
}

/// containerd's event, task and snapshot services, and its task events.
pub mod containerd {
    #![allow(clippy::all, clippy::pedantic)]
    tonic::include_proto!("containerd.services.events.v1");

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
