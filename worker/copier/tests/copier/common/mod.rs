//! Transfers between two folders, over a link that can break.

#![expect(clippy::unwrap_used, reason = "tests")]

pub mod sys;
pub mod tree;

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::RngExt as _;
use rswarm_copier::{Copy, Error, Kind, Order, Pause, Received, Sent, Volume, create_folder, receive, send};
use tokio::io::{AsyncReadExt as _, copy, duplex, split};
use tokio::process::Command;

pub const PAUSED: Kind = Kind::Paused { max_pause: Duration::from_secs(120) };

pub fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_copier"))
}

type Script<'a> = Box<dyn FnMut(&str) -> Result<(), String> + Send + 'a>;

/// Records the calls, and runs a script for each.
pub struct Writers<'a> {
    pub calls: Vec<&'static str>,
    pub label: Vec<u8>,
    script: Script<'a>,
}

impl<'a> Writers<'a> {
    pub fn new(label: &str, script: impl FnMut(&str) -> Result<(), String> + Send + 'a) -> Writers<'a> {
        Writers { calls: Vec::new(), label: label.into(), script: Box::new(script) }
    }

    pub fn idle(label: &str) -> Writers<'a> {
        Writers::new(label, |_| Ok(()))
    }

    fn call(&mut self, name: &'static str) -> Result<(), String> {
        self.calls.push(name);
        (self.script)(name)
    }
}

impl Pause for Writers<'_> {
    async fn freeze(&mut self, _: Duration) -> Result<(), String> {
        self.call("freeze")
    }

    async fn thaw(&mut self) -> Result<(), String> {
        self.call("thaw")
    }

    async fn before_last_pass(&mut self) -> Result<(), String> {
        self.call("before")
    }

    async fn after_last_pass(&mut self) -> Result<(), String> {
        self.call("after")
    }

    fn label(&mut self) -> Vec<u8> {
        self.call("label").unwrap();
        self.label.clone()
    }
}

/// What happens to a transfer after a number of bytes from the sender.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    None,
    Cut(u64),
    Kill(u64),
}

/// A group with the volume `data`, and its copy.
pub struct Pair {
    pub order: Order,
    pub data: PathBuf,
    pub copy_folder: PathBuf,
    pub copy: Copy,
}

impl Pair {
    pub fn new(source: &Path, target: &Path) -> Pair {
        let (data, copy_folder) = (source.join("data"), target.join("copy"));
        create_folder(&data).unwrap();
        let volumes = vec![Volume {
            name: "data".to_owned(),
            folder: data.clone(),
            metadata: b"{}".to_vec(),
            except: Vec::new(),
        }];
        let order =
            Order { volumes, state: source.join("state"), kind: PAUSED, limit_bytes_per_s: None, is_compressed: true };
        Pair { order, data, copy: Copy::new(&copy_folder), copy_folder }
    }

    /// Returns the results of both ends, unless they were killed.
    pub fn run(
        &self,
        kind: Kind,
        writers: &mut Writers<'_>,
        fault: Fault,
    ) -> Option<(Result<Sent, Error>, Result<Received, Error>)> {
        let order = Order { kind, ..self.order.clone() };
        let ((sender, near), (far, receiver)) = (duplex(64 << 10), duplex(64 << 10));
        let relay = async {
            let ((from_near, mut to_near), (mut from_far, mut to_far)) = (split(near), split(far));
            let limit = if let Fault::Cut(bytes) | Fault::Kill(bytes) = fault { bytes } else { u64::MAX };
            let mut from_near = from_near.take(limit);
            tokio::select! {
                biased;
                _ = copy(&mut from_near, &mut to_far) => {}
                _ = copy(&mut from_far, &mut to_near) => {}
            }
            matches!(fault, Fault::Kill(_)) && from_near.limit() == 0
        };
        let ends = async {
            tokio::join!(
                send(program(), &order, sender, writers, |_| {}),
                receive(program(), &self.copy_folder, receiver)
            )
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            tokio::select! {
                results = ends => Some(results),
                true = relay => None,
            }
        })
    }

    #[track_caller]
    pub fn transfer(&self, kind: Kind, label: &str) -> Sent {
        let (sent, received) = self.run(kind, &mut Writers::idle(label), Fault::None).unwrap();
        let (sent, label) = (sent.unwrap(), (kind != Kind::Draft).then(|| label.as_bytes().to_vec()));
        assert_eq!((&sent.label, &received.unwrap().label), (&label, &label));
        sent
    }

    /// Returns the errors of the sender and the receiver.
    #[track_caller]
    pub fn fail(&self, kind: Kind, writers: &mut Writers<'_>) -> (Error, Error) {
        let (sent, received) = self.run(kind, writers, Fault::None).unwrap();
        (sent.unwrap_err(), received.unwrap_err())
    }

    pub fn label(&self) -> Option<String> {
        self.copy.label().unwrap().map(|label| String::from_utf8(label).unwrap())
    }

    pub fn copied(&self) -> tree::Tree {
        tree::describe(&self.copy.volume_folder("data"))
    }

    #[track_caller]
    pub fn assert_equal(&self) {
        tree::assert_same(&tree::describe(&self.data), &self.copied());
    }

    /// Changes the volume at random, and copies it in random ways with random faults.
    pub fn shake(&self, outside: &Path, rounds: usize) {
        let (mut dice, untouched) = (tree::dice(), tree::describe(outside));
        let mut instants = Vec::new();
        tree::change(&self.data, outside, &mut dice, 80);
        for round in 0..rounds {
            tree::change(&self.data, outside, &mut dice, 25);
            instants.push(tree::describe(&self.data));
            let kind = [Kind::Draft, PAUSED, Kind::Still, Kind::Unpaused][dice.random_range(0..4)];
            let bytes = dice.random_range(0..500_000);
            let fault = [Fault::None, Fault::Cut(bytes), Fault::Kill(bytes)][dice.random_range(0..3)];
            if dice.random_ratio(1, 8) {
                rswarm_copier::remove_folder(&self.order.state).unwrap();
            }
            match self.run(kind, &mut Writers::idle(&round.to_string()), fault) {
                Some((Ok(_), _)) if kind != Kind::Draft => assert_eq!(self.label(), Some(round.to_string())),
                Some((Err(error), _)) => assert!(matches!((&error, fault), (Error::Link(_), Fault::Cut(_))), "{error}"),
                _ => {}
            }
            if self.label().is_some() {
                let guard = self.copy.read().unwrap();
                let round: usize = str::from_utf8(guard.label()).unwrap().parse().unwrap();
                tree::assert_same(&instants[round], &self.copied());
            }
        }
        self.transfer(Kind::Still, "last");
        self.assert_equal();
        tree::assert_same(&untouched, &tree::describe(outside));
    }
}

pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(60), "timeout: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
