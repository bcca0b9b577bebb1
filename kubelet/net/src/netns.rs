//! Opens sockets in another network namespace. A socket stays in the namespace in which it was created.

use nix::sched::{CloneFlags, setns};
use rkube_api::family::Family;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::oneshot;

/// Calls `open` in the network namespace at `path`, or in that of this process if there is none.
///
/// # Errors
///
/// Fails if the namespace cannot be entered or `open` fails.
pub async fn open_in<T: Send + 'static>(
    path: Option<&Path>,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let Some(path) = path else { return open() };
    let namespace = File::open(path)?;
    on_new_thread(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        open()
    })
    .await
}

/// Runs work that changes its thread's namespace. The thread exits afterwards; a thread of a pool would run other work in
/// the namespace.
pub(crate) async fn on_new_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().name("netns".into()).spawn(move || drop(sender.send(work())))?;
    result.await.map_err(io::Error::other)?
}

/// Connects over TCP from a network namespace.
///
/// # Errors
///
/// Fails if the namespace cannot be entered or the connection fails.
pub async fn connect_tcp(path: Option<&Path>, to: SocketAddr) -> io::Result<TcpStream> {
    let new = if to.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
    open_in(path, new).await?.connect(to).await
}

/// A UDP socket in a network namespace that is connected to `to`.
///
/// # Errors
///
/// Fails if the namespace cannot be entered or has no route to the address.
pub async fn connect_udp(path: Option<&Path>, to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match Family::of(to.ip()) {
        Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
        Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = open_in(path, move || std::net::UdpSocket::bind((any, 0))).await?;
    socket.connect(to)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nothing_is_opened_if_the_path_is_not_a_namespace() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = open_in(Some(file.path()), || Ok(())).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
