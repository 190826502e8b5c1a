//! Finds the digest of an image with this user's credentials.

use rswarm_client::choose::{Candidates, choose, has_version_of, names_registry};
use rswarm_client::resolve::{Held, Resolution};
use rswarm_types::TimestampMs;
use rswarm_types::service::{Revision, Service};
use rswarm_types::spec::ServiceSpec;

use super::credentials;
use crate::client::Client;
use crate::errors::Result;
use crate::output::note;
use crate::patience::waits_for;

/// Adds the image's digest and platforms to a spec. `old` is the service as it is.
///
/// # Errors
/// Returns an error if the reference or the credentials file is invalid, or if the daemon does not answer. A registry
/// that does not answer is an error only if `old` runs this tag from it.
pub async fn pin(client: &Client, spec: &mut ServiceSpec, old: Option<&Service>) -> Result<()> {
    let image = spec.task.container.image.clone();
    let login = credentials(&image)?;
    let before = waits_for(format!("the registry of {image} has not answered yet"));
    let answer = client.daemon().resolve_for(spec.stack().unwrap_or_default(), &image, login).await;
    let (mut resolution, notes) = answer.map_err(|status| client.explain(status))?;
    waits_for(before);
    let old = old.filter(|old| has_version_of(&old.spec, &image) && old.spec.task.container.image.contains('@'));
    if let (Resolution::Failed { held, .. }, Some(old)) = (&mut resolution, old) {
        // A name without a host may be in no registry, and then the nodes say what it means.
        let is_earlier =
            |held: &Held| held.named_at < image_chosen_at(old) && held.reference != old.spec.task.container.image;
        held.take_if(|held| names_registry(&image) && is_earlier(held));
    }
    let running = old.map(|old| &*old.spec);
    let candidates = Candidates { found: Some(&resolution), running, ..Candidates::default() };
    let checked = candidates.check_look_up(&image, "to keep the running version, leave out --image");
    checked.map_err(|status| client.explain(status))?;
    let choice = choose(&image, candidates);
    notes.iter().chain(&choice.note).for_each(|text| note(&format!("{text}\n")));
    choice.apply(spec);
    Ok(())
}

/// Returns the time since which a service has its present image.
fn image_chosen_at(service: &Service) -> TimestampMs {
    let is_other = |old: &&Revision| old.spec.task.container.image != service.spec.task.container.image;
    service.revisions.iter().rfind(is_other).map_or(service.meta.created_at, |old| old.replaced_at)
}
