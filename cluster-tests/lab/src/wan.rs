//! Parts of a wide-area network: routers that translate addresses, and lines with delay and loss.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Result;
use rswarm_netd::tunnel::Tap;

use crate::command::tool;
use crate::{Lab, switch, within};

/// How a router translates addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nat {
    /// All ports lead to the first host, as at a cloud provider.
    OneToOne,
    /// Only answers pass, and each connection gets a random port.
    Masquerade,
}

impl Lab {
    /// Runs a script in the switch's namespace.
    ///
    /// # Errors
    /// Returns an error if a command fails.
    pub fn on_switch(&self, script: &str) -> Result<()> {
        tool(&["ip", "netns", "exec", &switch::namespace(self.name()), "sh", "-ec", script]).map(drop)
    }

    /// Moves hosts behind the neighbour `router`. They get 192.168.7.10 and the following addresses, whatever their router.
    ///
    /// # Errors
    /// Returns an error if a host is unknown, or a command fails.
    pub fn put_behind(&self, router: &str, nat: Nat, hosts: &[&str]) -> Result<()> {
        let on = |name: &str, script: &str| self.find(name)?.exec(&["sh", "-ec", script])?.text().map(drop);
        let (outward, inward) =
            if nat == Nat::OneToOne { ("", "iifname eth0 dnat to 192.168.7.10;") } else { ("random", "") };
        on(
            router,
            &format!(
            "ip link add lan up type bridge; ip address add 192.168.7.1/24 dev lan; sysctl -qw net.ipv4.ip_forward=1
             nft 'table ip router {{
                 chain post {{ type nat hook postrouting priority 100; oifname eth0 masquerade {outward}; }}
                 chain pre {{ type nat hook prerouting priority -100; {inward} }}
                 chain own {{ type filter hook input priority 0; drop; }}
                 chain passing {{ type filter hook forward priority 0; }}
             }}'"
        ),
        )?;
        for (number, host) in (10..).zip(hosts) {
            self.on_switch(&format!("ip link set {host} netns {}", crate::host::namespace(self.name(), router)))?;
            on(router, &format!("ip link set {host} master lan up"))?;
            on(
                host,
                &format!(
                    "ip address flush dev eth0 scope global; ip address add 192.168.7.{number}/24 dev eth0
                 ip route replace default via 192.168.7.1"
                ),
            )?;
        }
        Ok(())
    }

    /// Delays the frames between a host and the switch by `one_way` and up to 10 ms more, and loses one in a hundred.
    /// The line ends with the process.
    ///
    /// # Errors
    /// Returns an error if the kernel refuses a device.
    pub fn delay(&self, host: &str, one_way: Duration) -> Result<()> {
        let open = |name: String| {
            within(&Path::new("/run/netns").join(switch::namespace(self.name())), move || {
                Tap::make(&name)?;
                let file = File::from(Tap::attach(&name)?.as_fd().try_clone_to_owned()?);
                nix::fcntl::fcntl(&file, nix::fcntl::F_SETFL(nix::fcntl::OFlag::empty()))?;
                Ok(file)
            })
        };
        let (near, far) = (open(format!("{host}-a"))?, open(format!("{host}-b"))?);
        carry(near.try_clone()?, far.try_clone()?, one_way);
        carry(far, near, one_way);
        self.on_switch(&format!(
            "ip link add {host}-far up type bridge; ip link set {host} master {host}-far
             ip link set {host}-b master {host}-far up; ip link set {host}-a master br0 up"
        ))
    }
}

fn carry(mut from: File, mut to: File, delay: Duration) {
    let (line, arrivals) = mpsc::channel();
    std::thread::spawn(move || {
        let (mut buffer, mut dice) = (vec![0; 1 << 17], 1_u64);
        while let Ok(length) = from.read(&mut buffer) {
            dice = dice * 48_271 % 0x7fff_ffff;
            let due = Instant::now() + delay + Duration::from_micros(dice % 10_000);
            if dice % 100 != 0 && line.send((due, buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, frame) in arrivals {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // The frame is lost while the device is down.
            let _ = to.write(&frame);
        }
    });
}
