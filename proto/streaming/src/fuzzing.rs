//! The fuzz target for SPDY frames received from a container runtime or a node.

use crate::spdy::{self, StreamOptions};
use std::io::Cursor;
use tokio::io::{copy, join, sink};

/// Checks that the process ends when its connection does, and that it outputs no more bytes than were received.
pub fn spdy(bytes: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        let wanted = StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };
        let mut process = spdy::open(join(Cursor::new(bytes.to_vec()), sink()), wanted);
        let [stdout, stderr] = [process.stdout.take(), process.stderr.take()].map(|stream| async {
            copy(&mut stream.expect("a wanted stream"), &mut sink()).await.expect("its end")
        });
        let (stdout, stderr, _) = tokio::join!(stdout, stderr, process.status());
        assert!(stdout + stderr <= bytes.len() as u64);
    });
}

#[test]
fn seeds_and_their_mutations_pass() {
    rkube_testing::seeds::check(&[("spdy", spdy)]);
}
