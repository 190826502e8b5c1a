//! Captures the packets on the switch. The tests of the overlay crate use this file too.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Captures all packets that cross the switch, until it is finished.
pub struct Sniffer {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Seen>>,
}

/// Result of a capture.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// Number of datagrams. A batch that the kernel will split counts as the resulting number of datagrams.
    pub packets: usize,
    pub with_canary: usize,
}

impl Sniffer {
    pub fn start(canary: &'static [u8]) -> Self {
        use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
        let capture = SockProtocol::EthAll;
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_NONBLOCK, capture).unwrap();
        setsockopt(&socket, sockopt::RcvBufForce, &(256 << 20)).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut file = File::from(socket);
            let (mut buffer, mut seen) = (vec![0; 256 * 1024], Seen::default());
            loop {
                match file.read(&mut buffer) {
                    Ok(length) => {
                        seen.packets += length.div_ceil(1_514);
                        seen.with_canary += usize::from(holds(&buffer[..length], canary));
                    }
                    Err(_) if is_stopped.load(Ordering::Relaxed) => return seen,
                    Err(_) => std::thread::sleep(Duration::from_millis(1)),
                }
            }
        });
        Self { stop, thread: Some(thread) }
    }

    pub fn finish(mut self) -> Seen {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

fn holds(bytes: &[u8], canary: &[u8]) -> bool {
    bytes.windows(canary.len()).any(|window| window == canary)
}
