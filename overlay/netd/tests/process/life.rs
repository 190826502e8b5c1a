//! Starting, finding, replacing and stopping netd.

use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::lab::{Host, Namespace, edit_web, holders, kill, sandbox, table, until};
use rswarm_netd::protocol::{Request, Response, read_frame, write_frame};
use rswarm_netd::{Client, Launch, Listeners, PublishedPort, RefusedPort};
use rswarm_types::spec::Protocol;

/// Flag that opens a file only as a reference, without access to its content. The standard library does not define it.
const O_PATH: i32 = 0o10_000_000;

fn tcp(port: u16) -> PublishedPort {
    PublishedPort { port, protocol: Protocol::Tcp, address: None }
}

#[tokio::test]
async fn a_restarted_daemon_finds_the_running_netd() {
    let (host, space) = (Host::new(""), Namespace::new());
    let first = host.client().await;
    let reply = first.load(&table(vec![sandbox(1, &space)])).await.unwrap();
    let hello = first.hello().await.unwrap();
    drop(first);
    assert_eq!(space.dig(reply.sandboxes[0].udp_port, &["web"]), ["10.0.1.2"]);
    let second = host.client().await;
    let found = second.hello().await.unwrap();
    assert_eq!((found.pid, found.table), (hello.pid, 1));
    assert_eq!(second.load(&table(vec![sandbox(1, &space)])).await.unwrap(), reply);
    second.stop().await.unwrap();
}

#[tokio::test]
async fn netd_has_its_own_session_and_is_nearly_the_last_to_be_killed() {
    let host = Host::new("");
    let client = host.client().await;
    let pid = client.hello().await.unwrap().pid;
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let stat = read("stat");
    let after_name: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
    assert_eq!(after_name[3], pid.to_string(), "session");
    // Lowering the score needs CAP_SYS_RESOURCE, which even root may lack in a container.
    let status = read("status");
    let capabilities = status.lines().find_map(|line| line.strip_prefix("CapEff:\t")).unwrap();
    let may_lower = u64::from_str_radix(capabilities, 16).unwrap() & (1 << 24) != 0;
    let inherited = std::fs::read_to_string("/proc/self/oom_score_adj").unwrap();
    let expected = if may_lower { "-900" } else { inherited.trim() };
    assert_eq!(read("oom_score_adj").trim(), expected);
    let mode = |path: &Path| {
        use std::os::unix::fs::PermissionsExt;
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    };
    let folder = host.run_dir().join("netd");
    assert_eq!(mode(&folder), 0o700);
    assert_eq!(mode(&folder.join("netd.sock")), 0o600);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn a_killed_netd_is_replaced_at_once_on_the_same_ports() {
    let (host, space) = (Host::new(""), Namespace::new());
    let client = host.client().await;
    let mut wanted = table(vec![sandbox(1, &space)]);
    wanted.published.insert(tcp(8080));
    let reply = client.load(&wanted).await.unwrap();
    for _ in 0..2 {
        let pid = client.hello().await.unwrap().pid;
        let watch = client.watch();
        tokio::pin!(watch);
        let early = tokio::time::timeout(Duration::from_millis(50), &mut watch).await;
        assert!(early.is_err(), "nothing has died: {early:?}");
        kill(pid.try_into().unwrap());
        assert_eq!(watch.await.unwrap(), reply);
        assert_ne!(client.hello().await.unwrap().pid, pid);
        assert_eq!(space.dig(reply.sandboxes[0].udp_port, &["web"]), ["10.0.1.2"]);
        assert_eq!(space.dig(reply.sandboxes[0].tcp_port, &["+tcp", "web"]), ["10.0.1.2"]);
    }
    client.stop().await.unwrap();
}

#[tokio::test]
async fn a_netd_crash_is_noticed_even_if_watch_calls_are_cancelled_repeatedly() {
    let (host, space) = (Host::new(""), Namespace::new());
    let client = host.client().await;
    let reply = client.load(&table(vec![sandbox(1, &space)])).await.unwrap();
    assert_eq!(client.deaths(), 0);
    kill(client.hello().await.unwrap().pid.try_into().unwrap());
    let noticed = loop {
        if let Ok(noticed) = tokio::time::timeout(Duration::from_millis(20), client.watch()).await {
            break noticed.unwrap();
        }
    };
    assert_eq!((noticed, client.deaths()), (reply.clone(), 1));
    assert_eq!(space.dig(reply.sandboxes[0].udp_port, &["web"]), ["10.0.1.2"]);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn without_a_daemon_a_new_netd_serves_the_saved_table_on_the_same_ports() {
    let (host, space) = (Host::new(""), Namespace::new());
    let client = host.client().await;
    let mut last = table(vec![sandbox(1, &space)]);
    let reply = client.load(&last).await.unwrap();
    edit_web(&mut last, |web| web.tasks[0].ready = false);
    assert_eq!(client.load(&last).await.unwrap(), reply);
    let pid = client.hello().await.unwrap().pid;
    kill(pid.try_into().unwrap());
    drop(client);
    // This daemon starts netd without sending it a table, so netd must load the saved one.
    let next = host.client().await;
    let hello = next.hello().await.unwrap();
    assert_ne!(hello.pid, pid);
    assert_eq!(hello.table, last.version);
    assert_eq!(space.dig(reply.sandboxes[0].udp_port, &["tasks.web"]), ["10.0.1.12"]);
    assert_eq!(space.dig(reply.sandboxes[0].tcp_port, &["+tcp", "web"]), ["10.0.1.2"]);
    next.stop().await.unwrap();
}

#[tokio::test]
async fn loading_a_table_restarts_a_dead_netd() {
    let (host, space) = (Host::new(""), Namespace::new());
    let client = host.client().await;
    let wanted = table(vec![sandbox(1, &space)]);
    let reply = client.load(&wanted).await.unwrap();
    kill(client.hello().await.unwrap().pid.try_into().unwrap());
    assert_eq!(client.load(&wanted).await.unwrap(), reply);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn a_netd_that_hangs_is_killed_and_replaced() {
    let (host, space) = (Host::new(""), Namespace::new());
    let client = host.client().await;
    let wanted = table(vec![sandbox(1, &space)]);
    let reply = client.load(&wanted).await.unwrap();
    let hung = client.hello().await.unwrap().pid;
    let pid = rustix::process::Pid::from_raw(hung.try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
    // The signal takes effect asynchronously. If netd runs on another CPU, it might still answer.
    while !std::fs::read_to_string(format!("/proc/{hung}/stat")).unwrap().contains(") T ") {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    assert_eq!(client.load(&wanted).await.unwrap(), reply);
    assert_ne!(client.hello().await.unwrap().pid, hung);
    assert_eq!(space.dig(reply.sandboxes[0].udp_port, &["web"]), ["10.0.1.2"]);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn two_daemons_that_start_at_once_find_one_netd() {
    let host = Host::new("");
    let (first, second) = tokio::join!(host.client(), host.client());
    assert_eq!(first.hello().await.unwrap().pid, second.hello().await.unwrap().pid);
    let lock = host.run_dir().join("netd/lock");
    assert_eq!(holders(&lock).len(), 1);
    first.stop().await.unwrap();
}

#[tokio::test]
async fn a_damaged_saved_table_does_not_keep_netd_from_starting() {
    let host = Host::new("");
    std::fs::create_dir_all(host.run_dir().join("netd")).unwrap();
    std::fs::write(host.run_dir().join("netd/table.json"), "{\"vers").unwrap();
    let client = host.client().await;
    assert_eq!(client.hello().await.unwrap().table, 0);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn stop_leaves_no_process_no_socket_and_no_file() {
    let (host, space) = (Host::new(""), Namespace::new());
    let client = host.client().await;
    client.load(&table(vec![sandbox(1, &space)])).await.unwrap();
    let pid = client.hello().await.unwrap().pid;
    client.stop().await.unwrap();
    assert!(!Path::new(&format!("/proc/{pid}")).exists());
    assert_eq!(std::fs::read_dir(host.run_dir()).unwrap().count(), 0);
    assert_eq!(space.run("ss", &["-Hanut"]), "");
    client.stop().await.unwrap();
}

#[tokio::test]
async fn a_published_port_is_held_or_its_owner_is_reported() {
    let host = Host::new("");
    let client = host.client().await;
    let mut wanted = table(vec![]);
    wanted.published.insert(tcp(8080));
    wanted.published.insert(PublishedPort { port: 8080, protocol: Protocol::Udp, address: None });
    let other = host.space.within(|| std::net::TcpListener::bind("[::]:8080").unwrap());
    let refused = client.load(&wanted).await.unwrap().refused;
    let comm = std::fs::read_to_string("/proc/self/comm").unwrap();
    let problem = format!("port 8080/tcp is in use by {} (pid {})", comm.trim_end(), std::process::id());
    assert_eq!(refused, [RefusedPort { port: tcp(8080), problem }]);
    drop(other);
    assert_eq!(client.load(&wanted).await.unwrap().refused, []);
    let taken = host.space.within(|| {
        [
            std::net::TcpListener::bind("127.0.0.1:8080").is_err(),
            std::net::TcpListener::bind("[::]:8080").is_err(),
            std::net::UdpSocket::bind("0.0.0.0:8080").is_err(),
        ]
    });
    assert_eq!(taken, [true; 3]);
    wanted.published.clear();
    client.load(&wanted).await.unwrap();
    host.space.within(|| drop(std::net::TcpListener::bind("[::]:8080").unwrap()));
    client.stop().await.unwrap();
}

#[tokio::test]
async fn netd_moves_to_the_cgroups_it_is_given() {
    let host = Host::new("");
    let name = format!("rswarm-netd-test-{}", std::process::id());
    // Hosts have cgroup v2 alone, v1 alone, or both.
    let hierarchies = ["/sys/fs/cgroup", "/sys/fs/cgroup/pids", "/sys/fs/cgroup/unified"].map(Path::new);
    let mounted = hierarchies.into_iter().filter(|hierarchy| hierarchy.join("cgroup.procs").exists());
    let cgroups: Vec<Cgroup> = mounted.map(|hierarchy| Cgroup(hierarchy.join(&name))).collect();
    assert!(!cgroups.is_empty(), "no cgroup file system is mounted at {hierarchies:?}");
    let launch = Launch { cgroups: cgroups.iter().map(|cgroup| cgroup.0.clone()).collect(), ..host.launch() };
    let client = Client::ensure(launch).await.unwrap();
    let pid = client.hello().await.unwrap().pid.to_string();
    for cgroup in &cgroups {
        let members = std::fs::read_to_string(cgroup.0.join("cgroup.procs")).unwrap();
        assert!(members.lines().any(|member| member == pid), "{} has {members:?}, not {pid}", cgroup.0.display());
    }
    client.stop().await.unwrap();
    for cgroup in &cgroups {
        until("the cgroup is empty", || std::fs::remove_dir(&cgroup.0).is_ok()).await;
    }
}

/// Opens the daemon's socket at a path, like a daemon that starts.
async fn listeners(host: &Host, path: &Path) -> Listeners {
    let open = |path: &Path, last: Option<UnixListener>| last.map_or_else(|| UnixListener::bind(path), Ok);
    Listeners::open(host.launch(), &[path.to_owned()], open).await.unwrap()
}

/// Stops a daemon, lets a container connect, and starts the next daemon, which must get the container's connection on the
/// same socket.
async fn client_waits_for_the_next_daemon(host: &Host, path: &Path) {
    let inode = || std::fs::metadata(path).unwrap().ino();
    let first = listeners(host, path).await;
    let before = inode();
    // Like a mount, this follows the file and not the path.
    let mount = std::fs::OpenOptions::new().read(true).custom_flags(O_PATH).open(path).unwrap();
    first.close(true).await;
    assert!(!path.exists(), "an older daemon can use the path");
    let mut client = UnixStream::connect(format!("/proc/self/fd/{}", mount.as_raw_fd())).unwrap();
    client.write_all(b"ask").unwrap();
    let next = listeners(host, path).await;
    assert_eq!(inode(), before);
    let (mut connection, _) = next.copies().unwrap()[0].accept().unwrap();
    let mut heard = [0; 3];
    connection.read_exact(&mut heard).unwrap();
    assert_eq!(&heard, b"ask");
    next.close(true).await;
}

#[tokio::test]
async fn netd_keeps_the_sockets_of_the_daemon_open() {
    let host = Host::new("");
    let client = host.client().await;
    let folder = tempfile::tempdir().unwrap();
    let (path, other) = (folder.path().join("docker.sock"), folder.path().join("other.sock"));
    client_waits_for_the_next_daemon(&host, &path).await;
    // The next daemon uses another path. It must remove the socket at the old path, where nobody would answer.
    let moved = listeners(&host, &other).await;
    assert!(!path.exists() && other.exists());
    // The daemon gives the sockets to netd by itself, also after a restart of netd.
    let restarting = async {
        until_kept(&host, &other).await;
        kill(client.hello().await.unwrap().pid.try_into().unwrap());
        client.load(&table(vec![])).await.unwrap();
        until_kept(&host, &other).await;
    };
    tokio::select! {
        () = moved.keep() => {}
        () = restarting => {}
    }
    moved.close(false).await;
    assert!(!other.exists() && kept(&host).await.is_empty());
    client.stop().await.unwrap();
}

/// Waits until netd keeps exactly this socket.
async fn until_kept(host: &Host, path: &Path) {
    let waiting = async {
        while kept(host).await != [path.to_owned()] {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
}

/// Returns the paths of the sockets that netd keeps.
async fn kept(host: &Host) -> Vec<PathBuf> {
    let mut netd = tokio::net::UnixStream::connect(host.run_dir().join("netd/netd.sock")).await.unwrap();
    write_frame(&mut netd, &Request::GiveSockets).await.unwrap();
    match read_frame(&mut netd).await.unwrap() {
        Some(Response::Sockets(sockets)) => sockets.into_iter().map(|socket| socket.path).collect(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn sockets_outlive_the_daemon_also_with_a_netd_that_cannot_keep_them() {
    let host = Host::new("");
    let place = host.run_dir().join("netd");
    std::fs::create_dir_all(&place).unwrap();
    let former = tokio::net::UnixListener::bind(place.join("netd.sock")).unwrap();
    // Like version 0.2.0, refuses unknown requests.
    let refusing = tokio::spawn(async move {
        loop {
            let (mut stream, _) = former.accept().await.unwrap();
            read_frame::<serde_json::Value, _>(&mut stream).await.unwrap();
            write_frame(&mut stream, &Response::Refused("unknown variant".into())).await.unwrap();
        }
    });
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("docker.sock");
    client_waits_for_the_next_daemon(&host, &path).await;
    assert!(host.run_dir().join("sockets/netd").exists());
    listeners(&host, &path).await.close(false).await;
    assert!(!path.exists() && !host.run_dir().join("sockets").exists());
    refusing.abort();
}

struct Cgroup(std::path::PathBuf);

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}

#[tokio::test]
async fn a_start_failure_of_netd_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let ensure = |exe: &str| Client::ensure(Launch::new(folder.path(), Path::new(exe)));
    let error = ensure("/no/such/rswarm").await.unwrap_err().to_string();
    assert_eq!(error, "cannot start netd from /no/such/rswarm");
    let error = ensure("/bin/false").await.unwrap_err().to_string();
    assert_eq!(error, "netd exited immediately (exit status: 1): the log is empty");
}
