//! Commands for floating addresses.

use rswarm_types::Refusal;
use rswarm_types::command::Answer;
use rswarm_types::floating::{ADDRESSES_MAX, AddressChange, AddressVerb, FloatingAddress};

use super::Draft;

impl Draft {
    pub(super) fn change_address(&mut self, change: &AddressChange) -> Result<Answer, Refusal> {
        let (mut cluster, address) = (self.cluster()?, change.address);
        let all = &mut cluster.addresses;
        match (change.verb, all.iter().position(|own| own.address == address)) {
            (AddressVerb::Create, Some(_)) => {
                return Err(Refusal::Conflict(format!("the floating address {address} already exists")));
            }
            (AddressVerb::Create, None) if all.len() >= ADDRESSES_MAX => {
                return Err(Refusal::Conflict(format!(
                    "a cluster can have at most {ADDRESSES_MAX} floating addresses"
                )));
            }
            (AddressVerb::Create, None) => {
                let constraints = change.constraints.clone();
                all.push(FloatingAddress { address, constraints, holder: change.to, is_paused: false });
            }
            (_, None) => return Err(Refusal::not_found("floating address", address)),
            (AddressVerb::Move, Some(at)) if all[at].holder != change.from => {
                return Err(Refusal::Conflict(format!("the floating address {address} has just moved")));
            }
            (AddressVerb::Move, Some(at)) => (all[at].holder, all[at].is_paused) = (change.to, false),
            (AddressVerb::Remove, Some(at)) => drop(all.remove(at)),
        }
        self.put_cluster(cluster);
        Ok(Answer::Done)
    }
}
