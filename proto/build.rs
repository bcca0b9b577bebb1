//! Compiles the protocol definitions with `protox`, so that the build does not need `protoc`.

use std::error::Error;

const FILES: &[&str] = &[
    "proto/containers.proto",
    "proto/content.proto",
    "proto/cri.proto",
    "proto/csi.proto",
    "proto/devices.proto",
    "proto/diff.proto",
    "proto/dra.proto",
    "proto/dra_v1beta1.proto",
    "proto/events.proto",
    "proto/images.proto",
    "proto/leases.proto",
    "proto/peer.proto",
    "proto/plugins.proto",
    "proto/snapshots.proto",
    "proto/task_service.proto",
    "proto/tasks.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    // Ordered maps give equal requests equal encodings, so tests can compare whole requests.
    tonic_prost_build::configure()
        .btree_map(".")
        // `Bytes` lets peer frames and blobs be forwarded without copying.
        .bytes(".rkube.peer.v1")
        .bytes(".containerd.services.content.v1")
        .build_server(true)
        .compile_fds(descriptors)?;
    Ok(())
}
