//! The fast path: eBPF programs that carry the frames of overlay networks, and socket hooks that translate virtual
//! addresses (`docs/internals/design/fast-path.md`).
//!
//! The bridges, VXLAN devices and nftables work without it. If the kernel rejects a part of the fast path, that part is
//! turned off until the daemon restarts, and the next plan does without it.

mod connections;
mod entries;
mod filters;
mod frames;
mod hooks;
mod hops;
mod object;
mod uplinks;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use imbl::OrdSet;
use rswarm_types::TaskId;
use rswarm_types::assignment::Assignments;
use rswarm_types::examination::{Detour, FastPathState};

use crate::desired::fast::{FastFacts, FastPlan};
use crate::model::sharing::members_beyond;
use crate::model::{Change, NamespaceKey, Op, World};
use crate::net::execute::Chain;
use crate::net::kernel::{Kernel, KernelError};
use crate::netlink::Socket;
use frames::Frames;
use hooks::Hooks;
use hops::Hops;

/// State of one part of the fast path.
enum Part<T> {
    /// The kernel may still have this part from an earlier daemon.
    Unknown,
    On(Box<T>),
    /// Turned off by a setting, for this reason.
    Off(String),
    /// Rejected by the kernel, for this reason.
    Failed(String),
}

impl<T> Part<T> {
    fn on(&mut self) -> Option<&mut T> {
        if let Self::On(part) = self { Some(part) } else { None }
    }

    fn why_off(&self) -> &str {
        match self {
            Self::Unknown => "the node has no container networks",
            Self::On(_) => "",
            Self::Off(reason) | Self::Failed(reason) => reason,
        }
    }

    /// Loads the part, or turns it off if there is an objection.
    fn decide(&mut self, name: &str, objection: Option<&str>, load: impl FnOnce() -> io::Result<T>) {
        match (&*self, objection) {
            (Self::Failed(_), _) | (Self::On(_), None) => {}
            (_, Some(reason)) => *self = Self::Off(reason.to_owned()),
            (Self::Unknown | Self::Off(_), None) => match load() {
                Ok(part) => *self = Self::On(Box::new(part)),
                Err(error) => self.fail(name, &error),
            },
        }
    }

    fn fail(&mut self, name: &str, error: &(dyn std::error::Error + 'static)) {
        let reason = Chain(error).to_string();
        tracing::info!(part = name, reason, "cannot use the fast path; using the bridge and nftables instead");
        *self = Self::Failed(format!("cannot use {name}: {reason}"));
    }
}

const FRAMES: &str = "the eBPF programs";
const HOOKS: &str = "the socket hooks";

/// The fast path of this node.
pub struct FastPath {
    /// Why the daemon's settings forbid the fast path.
    forbidden: Option<String>,
    /// Folder for the hooks.
    folder: PathBuf,
    frames: Part<Frames>,
    /// Whether programs for frames may be attached.
    may_have_frames: bool,
    hooks: Part<Hooks>,
    hops: Hops,
    /// The keys of `hops`, shared with the last plan.
    nodes: OrdSet<IpAddr>,
    /// Tasks whose sandbox or ports were created since the last plan was applied.
    renewed: BTreeSet<TaskId>,
    /// Socket for IPsec policies, or `None` if the kernel has no IPsec.
    policies: Option<Socket>,
}

impl FastPath {
    /// Changes nothing in the kernel yet. The calling thread must be in the host's namespace.
    pub fn new(folder: PathBuf, forbidden: Option<String>) -> Self {
        let (frames, hooks) = (Part::Unknown, Part::Unknown);
        let policies = Socket::open(libc::NETLINK_XFRM as isize).ok();
        Self {
            forbidden,
            folder,
            frames,
            may_have_frames: true,
            hooks,
            hops: Hops::new(),
            nodes: OrdSet::new(),
            renewed: BTreeSet::new(),
            policies,
        }
    }

    /// Decides which parts the next plan uses, and records this in `facts`.
    pub fn decide(&mut self, facts: &mut FastFacts, world: &World, kernel: &mut Kernel) {
        self.frames.decide(FRAMES, self.forbidden.as_deref(), || {
            kernel.cookie(NamespaceKey::Host).map_err(|_| io::Error::other("they need Linux 5.14 or newer"))?;
            Frames::load()
        });
        // The programs on the ports notice containers for which the hooks are not enough.
        let objection = Some(self.frames.why_off()).filter(|reason| !reason.is_empty());
        self.hooks.decide(HOOKS, objection, || Hooks::load(&self.folder));
        (facts.has_programs, facts.has_hooks) = (self.frames.on().is_some(), self.hooks.on().is_some());
        facts.with_balancer.extend(self.take_untranslated());
        if !facts.has_hooks {
            facts.unhooked.extend(world.sandboxes());
        }
        if !facts.has_programs {
            (self.hops, self.nodes) = Default::default();
            self.detach_frames(world, kernel);
        }
    }

    fn take_untranslated(&mut self) -> Vec<TaskId> {
        self.frames.on().and_then(|frames| frames.take_untranslated().ok()).unwrap_or_default()
    }

    fn detach_frames(&mut self, world: &World, kernel: &mut Kernel) {
        if self.may_have_frames {
            let detached = frames::detach_all(world, kernel);
            self.may_have_frames = detached.is_err();
            if let Err(error) = detached {
                tracing::warn!(error = %Chain(&error), "cannot detach the programs of the fast path; retrying");
            }
        }
    }

    /// Records a step that has taken effect. Only these steps create sandboxes and ports.
    pub fn note(&mut self, op: &Op) {
        if let (NamespaceKey::Sandbox(task), Change::AddNamespace)
        | (_, &Change::AddVeth { inner: NamespaceKey::Sandbox(task), .. }) = (op.namespace, &op.change)
        {
            self.renewed.insert(task);
        }
    }

    /// Applies a plan after its interfaces were created. Returns whether a part has failed, so that another plan is
    /// needed.
    pub fn apply(&mut self, plan: &FastPlan, world: &World, kernel: &mut Kernel) -> bool {
        let (renewed, mut has_failed) = (std::mem::take(&mut self.renewed), false);
        if self.frames.on().is_some() {
            let last = std::mem::replace(&mut self.nodes, plan.nodes.clone());
            for node in members_beyond(&last, &plan.nodes) {
                self.hops.remove(&node);
            }
            let new = self.find_hops(plan.data_path, &members_beyond(&plan.nodes, &last), kernel);
            self.hops.extend(new);
        }
        if let Some(frames) = self.frames.on() {
            self.may_have_frames = true;
            if let Err(error) = frames.apply(plan, &self.hops, (world, &renewed), kernel) {
                self.frames.fail(FRAMES, &error);
                has_failed = true;
            }
        }
        if let Some(Err(error)) = self.hooks.on().map(|hooks| hooks.apply(plan, (world, &renewed), kernel)) {
            self.hooks.fail(HOOKS, &error);
            has_failed = true;
        }
        has_failed
    }

    fn find_hops(&mut self, own: Option<IpAddr>, nodes: &[IpAddr], kernel: &mut Kernel) -> Hops {
        let all = |detour| nodes.iter().map(|node| (*node, Err::<hops::Hop, hops::Detour>(detour))).collect();
        if !nodes.is_empty() && self.has_ipsec() {
            return all(hops::Detour::Ipsec);
        }
        match own.zip(kernel.route_socket(NamespaceKey::Host).ok()) {
            Some((own, socket)) => hops::find(socket, own, nodes.iter().copied()),
            None => all(hops::Detour::NoRoute),
        }
    }

    fn has_ipsec(&mut self) -> bool {
        self.policies.as_mut().is_some_and(|socket| hops::has_ipsec(socket).unwrap_or(true))
    }

    /// Returns whether IPsec was turned on or off since the routes to the nodes were read.
    pub fn has_other_policies(&mut self) -> bool {
        let has_ipsec = self.has_ipsec();
        self.hops.values().any(|hop| (*hop == Err(hops::Detour::Ipsec)) != has_ipsec)
    }

    /// Returns whether the routes to the nodes have changed. The next call of [`Self::apply`] uses the new ones.
    pub fn has_other_hops(&mut self, own: IpAddr, kernel: &mut Kernel) -> bool {
        let nodes: Vec<IpAddr> = self.hops.keys().copied().collect();
        let now = self.find_hops(Some(own), &nodes, kernel);
        // Keep equal routes, because they are shared with the copy in `frames`.
        let is_other = now != self.hops;
        if is_other {
            self.hops = now;
        }
        is_other
    }

    /// Returns whether a program has been removed, or a container needs nftables. The next plan corrects both.
    pub fn needs_repair(&mut self, facts: &mut FastFacts, kernel: &mut Kernel) -> Result<bool, KernelError> {
        let untranslated = self.take_untranslated();
        let has_lost = self.frames.on().map_or(Ok(false), |frames| frames.has_lost_programs(kernel))?;
        facts.with_balancer.extend(&untranslated);
        Ok(has_lost || !untranslated.is_empty())
    }

    /// Removes hooks that are turned off. Call this when all containers have their nftables rules instead.
    pub fn remove_unused_hooks(&mut self) {
        if matches!(self.hooks, Part::Off(_) | Part::Failed(_))
            && let Err(error) = hooks::remove(&self.folder)
        {
            tracing::warn!(%error, "cannot remove the socket hooks; retrying");
        }
    }

    /// Removes the whole fast path from the kernel.
    pub fn remove(&mut self, world: &World, kernel: &mut Kernel) -> Result<(), KernelError> {
        (self.frames, self.hooks) = (Part::Unknown, Part::Unknown);
        (self.hops, self.nodes) = Default::default();
        frames::detach_all(world, kernel)?;
        hooks::remove(&self.folder).map_err(|error| KernelError::Io("cannot remove the socket hooks".into(), error))
    }

    /// Returns the state for `doctor` and for metrics.
    pub fn state(&self, assignments: &Assignments, with_tables: usize) -> FastPathState {
        let Part::On(frames) = &self.frames else {
            return FastPathState { why_off: self.frames.why_off().to_owned(), ..FastPathState::default() };
        };
        let detours = assignments.peers.iter().filter_map(|peer| {
            let reason = self.hops.get(&peer.address)?.err()?.to_string();
            Some(Detour { node: peer.id, reason })
        });
        FastPathState {
            why_off: String::new(),
            why_no_hooks: self.hooks.why_off().to_owned(),
            containers_with_tables: u32::try_from(with_tables).unwrap_or(u32::MAX),
            detours: detours.collect(),
            counts: frames.counts(),
        }
    }
}
