//! Finds out whether the machine of a silent primary is up, and so may still run its containers.
//!
//! Its kernel accepts or refuses a connection to the kubelet's port, whether the agent runs, hangs or has exited.

use crate::cluster::Cluster;
use rkube_standby::decide::Machine;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

/// Long enough for the kernel to repeat a lost SYN. Each failover takes this much longer.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

pub async fn examine(cluster: &Cluster, node: &str) -> Machine {
    match cluster.member.kubelet_address(node) {
        Some(address) => connect(address).await,
        // A user who deletes a Node declares that its machine is gone.
        None => Machine::Unreachable,
    }
}

async fn connect(address: SocketAddr) -> Machine {
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Machine::Up,
        Ok(Err(error)) => after_failure(&error),
        Err(_) => Machine::Unreachable,
    }
}

fn after_failure(error: &io::Error) -> Machine {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Machine::Up,
        ErrorKind::HostUnreachable | ErrorKind::TimedOut => Machine::Unreachable,
        // This member may have sent nothing.
        _ => Machine::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn machine_is_up_whether_its_agent_hangs_or_has_exited() {
        let agent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = agent.local_addr().unwrap();
        assert_eq!(connect(address).await, Machine::Up);
        drop(agent);
        assert_eq!(connect(address).await, Machine::Up);
    }

    #[test]
    fn connection_that_was_not_attempted_is_no_evidence() {
        assert_eq!(after_failure(&ErrorKind::HostUnreachable.into()), Machine::Unreachable);
        assert_eq!(after_failure(&ErrorKind::OutOfMemory.into()), Machine::Unknown);
    }
}
