//! Finds the digest of an image with this user's credentials.

use rswarm_client::resolve::{Resolution, put, warning};
use rswarm_types::spec::ServiceSpec;

use super::image::credentials;
use crate::client::Client;
use crate::errors::Result;
use crate::output::note;
use crate::patience::waits_for;

/// Adds the image's digest and platforms to a spec. If they are unknown, prints a warning and continues.
///
/// # Errors
/// Returns an error if the reference or the credentials file is invalid, or if the daemon does not answer. A registry
/// that does not answer is not an error.
pub async fn pin(client: &Client, spec: &mut ServiceSpec) -> Result<()> {
    let image = spec.task.container.image.clone();
    let login = credentials(&image)?;
    let before = waits_for(format!("the registry of {image} has not answered yet"));
    let answer = client.daemon().resolve_for(spec.stack().unwrap_or_default(), &image, login).await;
    let (resolution, notes) = answer.map_err(|status| client.explain(status))?;
    waits_for(before);
    notes.iter().for_each(|text| note(&format!("{text}\n")));
    match resolution {
        Resolution::Known { reference, platforms } | Resolution::Held { reference, platforms, .. } => {
            put(spec, &reference, &platforms);
        }
        Resolution::Unknown(why) => note(&format!("{}\n", warning(&image, &why))),
    }
    Ok(())
}
