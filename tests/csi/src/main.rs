//! The test driver as a standalone binary.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    rkube_csi_driver::run(std::env::args_os())
}
