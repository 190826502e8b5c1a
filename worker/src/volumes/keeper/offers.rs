//! Answers the transfers that other nodes offer.

use futures::FutureExt as _;
use rswarm_types::volume::Progress;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Ended, Keeper};
use crate::limits::VOLUME_RETRY;
use crate::volumes::Offer;
use crate::volumes::jobs::Achieved;
use crate::volumes::plan::{self, Job};

impl Keeper {
    /// Accepts or refuses a transfer to this node.
    pub(super) fn answer(&mut self, offer: Box<dyn Offer>) {
        let id = offer.group();
        match (self.receiving(&*offer), self.groups.remove(&id)) {
            (Ok(job), Some(mut state)) => {
                let call = async move { offer.accept().await.map(|()| Achieved::Done) };
                self.run_job(id, &mut state, job, call.boxed(), watch::channel(Progress::default()).1);
                self.active.insert(id);
                self.groups.insert(id, state);
            }
            (verdict, state) => {
                self.groups.extend(state.map(|state| (id, state)));
                let reason = verdict.err().unwrap_or_default().to_owned();
                let refusing = async move {
                    // The sender tries again, whether or not it hears the reason.
                    let _ = timeout(VOLUME_RETRY, offer.refuse(reason)).await;
                    Ended::Refused
                };
                self.calls.spawn(refusing.boxed());
            }
        }
    }

    /// Returns the job that receives an offer, or why this node refuses it.
    fn receiving(&self, offer: &dyn Offer) -> Result<Job, &'static str> {
        let (id, not_yet) = (offer.group(), "the receiver does not expect a copy yet");
        let orders = self.orders.as_ref().ok_or(not_yet)?;
        let group = &orders.volumes.get(id).ok_or(not_yet)?.group;
        let state = self.groups.get(&id).filter(|state| self.is_known(state)).ok_or("the receiver is busy")?;
        let holding = self.holdings.get(&id);
        let holding = holding.filter(|holding| self.unreadable.is_none() && holding.stuck.is_none()).ok_or(not_yet)?;
        let job = match offer.restore() {
            Some(began) => Job::ReceiveRestore { began },
            None => Job::Receive { owned_since: group.owned_since },
        };
        let is_foreign = plan::plan_arrival(orders.cluster, group, holding).is_some();
        if is_foreign || !plan::plan(self.node, group, holding).jobs.contains(&job) {
            return Err(not_yet);
        }
        let refusal = match offer.restore() {
            Some(_) => (group.restore_sender() != Some(offer.from())).then_some("the receiver expects another sender"),
            None => plan::refusal(group, holding, offer.from(), offer.copy()),
        };
        if let Some(reason) = refusal {
            return Err(reason);
        }
        for (other, attempt) in state.runs.iter().filter_map(|(job, run)| Some((job, run.attempt.as_ref()?))) {
            match (job, other) {
                (Job::Receive { .. }, Job::Receive { .. })
                | (Job::ReceiveRestore { .. }, Job::ReceiveRestore { .. }) => {
                    // The sender makes one attempt at a time, so it has given up that one.
                    attempt.cancel.cancel();
                    return Err("the receiver is ending an earlier transfer");
                }
                (Job::Receive { .. }, Job::BackUp { .. }) if attempt.progress.borrow().pass == 0 => {
                    return Err("a backup is starting");
                }
                (Job::Receive { .. }, Job::RemoveCopy) => return Err("the receiver is deleting an earlier copy"),
                (Job::ReceiveRestore { .. }, Job::Restore { .. } | Job::Deliver { .. } | Job::RemoveRestore) => {
                    return Err("the receiver is ending an earlier restore");
                }
                _ => {}
            }
        }
        Ok(job)
    }
}
