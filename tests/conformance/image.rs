//! The images that the tests run: the demo images, and one that contains this test binary as a server.

use crate::cluster::demo_images;
use crate::run::run;
use std::os::unix::fs::symlink;

/// The image that runs the servers of [`crate::server`].
pub const SERVER: &str = "registry.rkube.local/server:1";

/// Returns a directory with all images as OCI layouts.
pub fn all() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for demo in std::fs::read_dir(demo_images()).expect("the demo's images").flatten() {
        symlink(demo.path(), dir.path().join(demo.file_name())).expect("a link");
    }
    let own = std::env::current_exe().expect("the path of this binary");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/conformance/image.sh");
    let layout = dir.path().join("server_1");
    let path = |path: &std::path::Path| path.to_str().expect("a UTF-8 path").to_owned();
    run(script, &[&path(&own), &path(&layout), "1"]).ok();
    dir
}
