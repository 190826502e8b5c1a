//! Chooses the local address of connections to managers, so that one process can play many nodes in a benchmark.
//! Daemons leave this choice to the kernel.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::{TcpSocket, TcpStream};

tokio::task_local! {
    static SOURCE: IpAddr;
}

/// Runs `work`. All channels that it creates connect from this address, also after it has ended.
pub async fn with<T>(source: IpAddr, work: impl Future<Output = T>) -> T {
    SOURCE.scope(source, work).await
}

/// Returns the address that the caller has chosen with [`with`].
pub(crate) fn current() -> Option<IpAddr> {
    SOURCE.try_with(|source| *source).ok()
}

pub(crate) async fn connect(source: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let Some(source) = source else { return TcpStream::connect(to).await };
    let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(to).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_starts_at_the_chosen_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let chosen = IpAddr::from([127, 0, 0, 7]);
        let source = with(chosen, async { current() }).await;
        assert_eq!(current(), None);
        let _stream = connect(source, listener.local_addr().unwrap()).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip(), chosen);
    }
}
