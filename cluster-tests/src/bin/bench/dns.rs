//! Measures DNS queries from a container to 127.0.0.11, port 53, as every program in a container sends them. Each
//! client waits for an answer before its next query.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rswarm_lab::cluster::{BUSYBOX, Cluster};
use rswarm_lab::{Host, Lab, NameServer, until, within};

use crate::{OURS, note, values};

const CLIENTS: [usize; 2] = [1, 8];
const WARM_UP: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_millis(500);
const WINDOWS: usize = 7;
const RESOLVER: ([u8; 4], u16) = ([127, 0, 0, 11], 53);
/// Time limit for an answer. A lost query makes the measurement fail.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Service name that each server knows.
const NAME: &str = "web";

/// Queried names.
#[derive(Clone, Copy)]
enum Question {
    /// A name that the server knows itself.
    Known,
    /// Names that only an external server knows. Each is queried only once.
    Outside,
}

/// Measures rswarm's DNS server from a container.
pub fn ours() -> Result<()> {
    let cluster = Cluster::new(1, 0);
    let host = cluster.host("m1");
    let _outside = outside(&cluster.lab)?;
    cluster.run("network create --driver overlay bench");
    for (name, program) in [(NAME, "tail -f /dev/null"), ("ask", "sleep 100000")] {
        cluster.create(&format!("--name {name} --network bench {BUSYBOX} {program}"));
    }
    let found: Vec<_> = host.container_processes("sleep").into_iter().collect();
    let [process] = found[..] else { bail!("{} containers ask, not one", found.len()) };
    measure_all(OURS, &process.network(), RESOLVER.into())?;
    // Measure a server that only returns each packet, as the upper limit.
    let echo = Echo::start(&process.network())?;
    measure("echo", &process.network(), echo.address, Question::Known)?;
    note("echo: a thread that sends each question back; dns of names outside: the server outside is a thread too");
    Ok(())
}

/// Measures dnsmasq without a cache, with the same external server as rswarm.
pub fn dnsmasq() -> Result<()> {
    let lab = Lab::builder().hosts(["m1"]).build()?;
    let host = lab.find("m1")?;
    let outside = outside(&lab)?;
    let at: SocketAddr = ([127, 0, 0, 13], 53).into();
    let server = format!("--server={}", lab.client().address());
    let words = [
        "dnsmasq",
        "--keep-in-foreground",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--cache-size=0",
        "--dns-forward-max=1024",
        "--bind-interfaces",
        "--listen-address=127.0.0.13",
        "--address=/web/10.0.0.2",
        "--user=root",
        "--pid-file=",
        &server,
    ];
    host.spawn("dnsmasq", &words)?;
    let network = host.network();
    until("dnsmasq answers", Duration::from_secs(10), || {
        within(&network, move || Client::connect(at)?.ask(0, Question::Known, 0)).is_ok()
    })?;
    measure_all("dnsmasq", &host.network(), at)?;
    drop(outside);
    lab.down()
}

fn outside(lab: &Lab) -> Result<NameServer> {
    let client: &Host = lab.client();
    NameServer::start(&client.network(), format!("{}:53", client.address()).parse()?)
}

fn measure_all(who: &str, network: &Path, server: SocketAddr) -> Result<()> {
    measure(who, network, server, Question::Known)?;
    measure(who, network, server, Question::Outside)
}

fn measure(who: &str, network: &Path, server: SocketAddr, question: Question) -> Result<()> {
    let kind = match question {
        Question::Known => "known",
        Question::Outside => "outside",
    };
    for count in CLIENTS {
        let (mut rates, mut times) = (Vec::new(), Vec::new());
        for _ in 0..WINDOWS {
            crate::turn()?;
            let (rate, more) = within(network, move || load(server, question, count))?;
            rates.push(rate);
            times.extend(more);
        }
        eprintln!("{who}: {kind}: {count} clients: {rates:.0?}");
        values(&format!("dns-{kind}-{count}-rate"), who, "/s", rates.into_iter());
        // Print only a part of the values. It is enough for a 99th percentile.
        let step = (times.len() / 10_000).max(1);
        let some = times.iter().step_by(step).map(|time| time.as_secs_f64() * 1e6);
        values(&format!("dns-{kind}-{count}"), who, "us", some);
    }
    Ok(())
}

/// Returns the rate in one time window, and the time of each query. Must run in the clients' network namespace.
fn load(server: SocketAddr, question: Question, count: usize) -> Result<(f64, Vec<Duration>)> {
    let answered = Arc::new(AtomicU32::new(0));
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..count)
        .map(|_| {
            // The number is part of the external names, which no window may repeat.
            static CLIENTS_SO_FAR: AtomicUsize = AtomicUsize::new(0);
            let number = CLIENTS_SO_FAR.fetch_add(1, Ordering::Relaxed);
            let (answered, is_over) = (Arc::clone(&answered), Arc::clone(&is_over));
            std::thread::spawn(move || -> Result<Vec<Duration>> {
                let mut client = Client::connect(server)?;
                let mut times = Vec::new();
                for round in 0_u32.. {
                    if is_over.load(Ordering::Relaxed) {
                        break;
                    }
                    let began = Instant::now();
                    client.ask(round, question, number)?;
                    times.push(began.elapsed());
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                Ok(times)
            })
        })
        .collect();
    std::thread::sleep(WARM_UP);
    let (began, before) = (Instant::now(), answered.load(Ordering::Relaxed));
    std::thread::sleep(WINDOW);
    let rate = f64::from(answered.load(Ordering::Relaxed) - before) / began.elapsed().as_secs_f64();
    is_over.store(true, Ordering::Relaxed);
    let mut times = Vec::new();
    for client in clients {
        times.append(&mut client.join().ok().context("a client panicked")??);
    }
    Ok((rate, times))
}

/// Client that sends one query at a time.
struct Client {
    socket: UdpSocket,
    query: Vec<u8>,
    answer: [u8; 512],
}

impl Client {
    fn connect(server: SocketAddr) -> Result<Client> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Client { socket, query: Vec::new(), answer: [0; 512] })
    }

    fn ask(&mut self, round: u32, question: Question, number: usize) -> Result<()> {
        let name = match question {
            Question::Known => NAME.to_owned(),
            Question::Outside => format!("n{number}-{round}.example"),
        };
        self.query.clear();
        let id = round.to_be_bytes();
        self.query.extend([id[2], id[3], 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
        for label in name.split('.') {
            self.query.push(u8::try_from(label.len())?);
            self.query.extend(label.bytes());
        }
        self.query.extend([0, 0, 1, 0, 1]);
        self.socket.send(&self.query)?;
        let length = self.socket.recv(&mut self.answer).context("a question was not answered")?;
        let answer = &self.answer[..length];
        let is_echo = answer == self.query;
        ensure!(answer[..2] == self.query[..2], "an answer to another question");
        ensure!(is_echo || (answer[3] & 15 == 0 && answer[7] == 1), "{name} was not answered: {answer:02x?}");
        Ok(())
    }
}

/// Server that returns each packet to its sender, until it is dropped.
struct Echo {
    address: SocketAddr,
    is_over: Arc<AtomicBool>,
}

impl Echo {
    fn start(network: &Path) -> Result<Echo> {
        let socket = within(network, || Ok(UdpSocket::bind("127.0.0.14:0")?))?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let echo = Echo { address: socket.local_addr()?, is_over: Arc::default() };
        let is_over = Arc::clone(&echo.is_over);
        std::thread::spawn(move || {
            let mut buffer = [0; 512];
            while !is_over.load(Ordering::Relaxed) {
                if let Ok((length, client)) = socket.recv_from(&mut buffer) {
                    // This fails if the client has already closed its socket, which is fine.
                    let _ = socket.send_to(&buffer[..length], client);
                }
            }
        });
        Ok(echo)
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}
