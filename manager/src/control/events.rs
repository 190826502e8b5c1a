//! API call that streams events about the cluster's objects.

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use rswarm_api::pb;
use rswarm_store::State;
use tonic::{Request, Status};

use super::ControlService;
use super::access::authorize::Permit;
use crate::cluster::changes::events::STACK_ATTRIBUTE;

pub(super) type EventStream = BoxStream<'static, Result<pb::Event, Status>>;

impl ControlService {
    pub(super) async fn event_stream(&self, request: Request<pb::EventsRequest>) -> Result<EventStream, Status> {
        let permit = self.permit(&request, "Events")?;
        let now = self.core.consensus.wall().0.saturating_mul(1_000_000);
        let reader = self.core.events.read(request.into_inner(), now);
        let reading = (reader, permit.clone(), self.core.consensus.clone());
        let events = stream::unfold(reading, |(mut reader, permit, consensus)| async move {
            let mut missing = 0;
            loop {
                let mut event = reader.next().await?;
                missing += event.missing;
                let stack = event.attributes.remove(STACK_ATTRIBUTE);
                if consensus.peek(|snapshot| is_seen(&permit, &snapshot.state, &event, stack.as_deref())) {
                    return Some((Ok(pb::Event { missing, ..event }), (reader, permit, consensus)));
                }
            }
        });
        Ok(self.while_permitted(&permit, events.take_until(self.core.stopping().cancelled_owned()).boxed()))
    }
}

fn is_seen(permit: &Permit, state: &State, event: &pb::Event, stack: Option<&str>) -> bool {
    match (event.kind.as_str(), event.attributes.get("volumes")) {
        ("node", _) => true,
        ("volume", Some(names)) => names.split(',').all(|name| permit.sees_volume(state, name)),
        // Events without volumes concern backup targets, which only admins see.
        ("volume", None) => permit.rights.is_admin(),
        _ => permit.sees(stack),
    }
}

#[cfg(test)]
mod tests {
    use rswarm_store::Changed;
    use rswarm_types::command::Body;
    use rswarm_types::{ServiceId, TimestampMs};

    use super::*;
    use crate::cluster::changes::events::happened;
    use crate::control::access::visible::tests::two_stacks;

    #[test]
    fn the_removal_of_a_service_reaches_only_the_viewers_of_its_stack() {
        let mut lab = two_stacks();
        let before = lab.state.clone();
        for id in 50..53 {
            lab.run(Body::RemoveService { id: ServiceId(id) }).unwrap();
        }
        let events = happened(&before, &lab.state, &Changed::everything(&before), TimestampMs(0));
        let names = |grant: &str| {
            let seen = events.iter().filter(|event| {
                let stack = event.attributes.get(STACK_ATTRIBUTE).map(String::as_str);
                is_seen(&Permit::with(&[grant]), &lab.state, event, stack)
            });
            seen.map(|event| event.attributes["name"].clone()).collect::<Vec<_>>()
        };
        assert_eq!(names("viewer:shop"), ["shop_web"]);
        assert_eq!(names("viewer"), ["shop_web", "shot_web", "shop_bare"]);
    }
}
