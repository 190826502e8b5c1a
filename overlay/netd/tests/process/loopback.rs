//! Published ports on `[::1]`. A firewall rule sends connections to 127.58.58.1 to a server in the test, as the node's
//! own rules would.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv6Addr, Shutdown, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use rswarm_netd::PublishedPort;
use rswarm_netd::{Client, NetdTable};
use rswarm_types::spec::Protocol;

use super::lab::{Host, table, until};

const PORT: u16 = 8080;
const SERVER: u16 = 9000;
/// More bytes than fit into all buffers between client and server.
const BIG: usize = 64 * 1024 * 1024;

fn published(address: Option<&str>) -> NetdTable {
    let address = address.map(|a| a.parse().unwrap());
    let port = |protocol| PublishedPort { port: PORT, protocol, address };
    NetdTable { published: [port(Protocol::Tcp), port(Protocol::Udp)].into_iter().collect(), ..table(vec![]) }
}

/// Returns a host whose netd has bound the port, and the server behind the port.
async fn host(address: Option<&str>) -> (Host, Client, TcpListener) {
    let host = Host::new("");
    let rules = "table ip test { chain out { type nat hook output priority -100; \
                 ip daddr 127.58.58.1 meta l4proto { tcp, udp } th dport 8080 dnat to 127.0.0.1:9000; }; }";
    host.space.run("nft", &[rules]);
    let listener = host.space.within(|| TcpListener::bind(("127.0.0.1", SERVER)).unwrap());
    let client = host.client().await;
    let reply = client.load(&published(address)).await.unwrap();
    assert_eq!(reply.refused, []);
    (host, client, listener)
}

fn connect(host: &Host) -> std::io::Result<TcpStream> {
    let stream = host.space.within(|| TcpStream::connect((Ipv6Addr::LOCALHOST, PORT)))?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    Ok(stream)
}

fn pair(host: &Host, listener: &TcpListener) -> [TcpStream; 2] {
    let near = connect(host).unwrap();
    let far = listener.accept().unwrap().0;
    far.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    [near, far]
}

fn says(from: &mut TcpStream, to: &mut TcpStream, what: &[u8]) {
    from.write_all(what).unwrap();
    let mut heard = vec![0; what.len()];
    to.read_exact(&mut heard).unwrap();
    assert_eq!(heard, what);
}

#[tokio::test]
async fn all_data_arrives_even_after_one_side_has_closed() {
    let (host, client, listener) = host(None).await;
    let [near, far] = pair(&host, &listener);
    for (mut from, mut to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
        let said: Vec<u8> = (0..BIG).map(|n| (n % 251) as u8).collect();
        let expected = said.clone();
        let writer = std::thread::spawn(move || {
            from.write_all(&said).unwrap();
            from.shutdown(Shutdown::Write).unwrap();
        });
        // As long as nobody reads, the writer is blocked and netd does not buffer everything.
        std::thread::sleep(Duration::from_millis(300));
        assert!(!writer.is_finished());
        let mut heard = Vec::new();
        to.read_to_end(&mut heard).unwrap();
        writer.join().unwrap();
        assert!(heard == expected, "{} octets", heard.len());
    }
    client.stop().await.unwrap();
}

#[tokio::test]
async fn a_connection_reset_reaches_the_other_side() {
    let (host, client, listener) = host(None).await;
    for side in [0, 1] {
        let mut both = pair(&host, &listener).map(Some);
        let mut other = both[1 - side].take().unwrap();
        other.write_all(b"unread").unwrap();
        let broken = both[side].take().unwrap();
        until("it is there", || broken.peek(&mut [0; 6]).unwrap() == 6).await;
        // The kernel resets a connection that is closed with unread data.
        drop(broken);
        assert_eq!(other.read(&mut [0; 8]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
    drop(listener);
    let mut refused = connect(&host).unwrap();
    assert_eq!(refused.read(&mut [0; 8]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn connections_survive_table_changes_and_the_port_is_freed_afterwards() {
    let (host, client, listener) = host(None).await;
    let [mut near, mut far] = pair(&host, &listener);
    client.load(&published(None)).await.unwrap();
    says(&mut near, &mut far, b"the same table");
    client.load(&table(vec![])).await.unwrap();
    says(&mut far, &mut near, b"none");
    assert_eq!(connect(&host).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    client.load(&published(None)).await.unwrap();
    let [mut near_too, mut far_too] = pair(&host, &listener);
    says(&mut near_too, &mut far_too, b"again");
    says(&mut near, &mut far, b"still");
    // netd closes its side first, so the kernel keeps the port busy for a minute.
    drop((far, far_too));
    assert_eq!((near.read(&mut [0]).unwrap(), near_too.read(&mut [0]).unwrap()), (0, 0));
    drop((near, near_too));
    client.load(&table(vec![])).await.unwrap();
    host.space.within(|| drop(TcpListener::bind(("::", PORT)).unwrap()));
    client.load(&published(None)).await.unwrap();
    pair(&host, &listener);
    // Other programs cannot bind the port.
    assert!(host.space.within(|| TcpListener::bind(("::1", PORT)).is_err() && UdpSocket::bind(("::1", PORT)).is_err()));
    client.stop().await.unwrap();
}

#[tokio::test]
async fn each_udp_client_gets_its_own_replies() {
    for address in [None, Some("::1")] {
        let (host, client, _) = host(address).await;
        let server = host.space.within(|| UdpSocket::bind(("127.0.0.1", SERVER)).unwrap());
        let clients = host.space.within(|| {
            [b"one", b"two"].map(|name| {
                let socket = UdpSocket::bind("[::1]:0").unwrap();
                socket.connect((Ipv6Addr::LOCALHOST, PORT)).unwrap();
                (socket, name)
            })
        });
        let mut buffer = [0; 8];
        for socket in clients.iter().map(|(socket, _)| socket).chain([&server]) {
            socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        }
        for _ in 0..2 {
            clients.iter().for_each(|(socket, name)| assert_eq!(socket.send(*name).unwrap(), 3));
            for _ in &clients {
                let (length, from) = server.recv_from(&mut buffer).unwrap();
                server.send_to(&buffer[..length], from).unwrap();
            }
            for (socket, name) in &clients {
                let length = socket.recv(&mut buffer).unwrap();
                assert_eq!(&buffer[..length], *name);
            }
        }
        client.stop().await.unwrap();
    }
}

#[tokio::test]
async fn ports_on_other_addresses_and_ports_in_use_are_left_alone() {
    let (host, client, listener) = host(Some("127.0.0.1")).await;
    assert_eq!(connect(&host).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    client.load(&published(Some("::1"))).await.unwrap();
    let [mut near, mut far] = pair(&host, &listener);
    says(&mut near, &mut far, b"at this address alone");
    client.load(&table(vec![])).await.unwrap();
    drop((near, far));
    let own = host.space.within(|| TcpListener::bind(("::1", PORT)).unwrap());
    let reply = client.load(&published(None)).await.unwrap();
    assert_eq!(reply.refused, []);
    let mut near = connect(&host).unwrap();
    says(&mut own.accept().unwrap().0, &mut near, b"its own");
    client.stop().await.unwrap();
}

#[tokio::test]
async fn ipv4_forwarding_works_on_a_host_without_ipv6() {
    let host = Host::new("");
    host.space.run("sysctl", &["-qw", "net.ipv6.conf.all.disable_ipv6=1"]);
    let client = host.client().await;
    let reply = client.load(&published(None)).await.unwrap();
    assert_eq!(reply.refused, []);
    assert!(host.space.within(|| TcpListener::bind(("127.0.0.1", PORT)).is_err()));
    client.stop().await.unwrap();
}
