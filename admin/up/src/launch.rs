//! The steps of `rkube up` that have to precede its first thread: the checks, and entering a user namespace.

use crate::args::UpArgs;
use crate::outside::Outside;
use crate::{data_dir, localhost, rootless};
use anyhow::{Context, Result, anyhow, ensure};
use nix::fcntl::Flock;
use rkube_admin::args::{DATA_DIR, user_data_dir};
use rkube_api::family::Family;
use rkube_doctor::{Nodes, Setup};
use std::fs::File;
use std::net::Ipv4Addr;

/// A cluster that is ready to start, in the namespaces in which it will run.
pub struct Launch {
    pub(crate) args: UpArgs,
    pub(crate) outside: Outside,
    /// Whether the data directory is the default of the user outside of the namespaces.
    pub(crate) has_default_dir: bool,
    _lock: Flock<File>,
}

impl Launch {
    /// Checks the arguments and the machine. For a user other than root, this may replace the process.
    pub fn prepare(mut args: UpArgs) -> Result<Self> {
        args.network.check()?;
        ensure!(
            !(args.simulate && args.network.families().has(Family::V6)),
            "simulated pods have only IPv4 addresses; use --simulate without IPv6"
        );
        let lock = data_dir::lock(&args)?;
        args.data.data_dir = args.data.data_dir.canonicalize()?;
        if args.secure_port == 0 {
            args.secure_port = localhost::free_port().context("failed to find a free port")?;
        }
        let default_dir = user_data_dir().unwrap_or_else(|| DATA_DIR.into());
        let has_default_dir = default_dir.canonicalize().is_ok_and(|dir| dir == args.data.data_dir);
        let setup = setup(&args);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let report = runtime.block_on(rkube_doctor::examine(&setup));
        report.ensure_no_errors("the cluster").map_err(|error| {
            if report.prevents_containers() && !args.simulate {
                anyhow!(
                    "{error}\n\n`rkube up --simulate` runs a cluster with simulated nodes, which needs \
                     no privileges and no container runtime."
                )
            } else {
                error
            }
        })?;
        let outside = if setup.is_rootless() {
            rootless::enter(&rootless::restart_if_needed(&setup.path)?)?
        } else {
            Outside::default()
        };
        report.print_warnings();
        Ok(Launch { args, outside, has_default_dir, _lock: lock })
    }
}

fn setup(args: &UpArgs) -> Setup {
    let nodes = if args.simulate {
        Nodes::Simulated
    } else {
        Nodes::Namespaces { has_registry: args.registry_images.is_some() }
    };
    let is_local = !args.expose && (args.simulate || !nix::unistd::geteuid().is_root());
    let ip = if is_local { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    let ports = vec![((ip, args.secure_port).into(), "--secure-port")];
    Setup { oci_runtime: args.oci_runtime, ..Setup::new(nodes, &args.data.data_dir, ports) }
}
