//! Questions and warnings about the volumes of services, before and after a change.

use std::io::IsTerminal as _;

use rswarm_api::pb;
use rswarm_types::ServiceId;
use rswarm_types::message::service_of_problem;
use rswarm_types::spec::ServiceSpec;

use super::service_named;
use crate::client::{Client, reference};
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::output::note;

/// At a terminal, asks before a volume gets a second writing replica. Elsewhere, the managers warn afterwards.
/// `settings` are those that arrive together with the specs.
pub async fn confirm_writers(client: &Client, specs: &[ServiceSpec], settings: &[pb::VolumePolicy]) -> Result<()> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    let is_decided = |settings: &Option<pb::VolumeSettings>| settings.as_ref().is_some_and(|own| own.writers.is_some());
    let written = |spec: &ServiceSpec| spec.written_by_replicas(ServiceId::default());
    for (spec, volume) in specs.iter().flat_map(|spec| written(spec).into_iter().map(move |volume| (spec, volume))) {
        let is_old = match service_named(client, &spec.name).await {
            Err(Error::NotFound(_)) => false,
            found => written(&found?.service.spec).contains(&volume),
        };
        if is_old || settings.iter().any(|policy| policy.name == volume && is_decided(&policy.settings)) {
            continue;
        }
        let view = client.read(reference(&volume), async |mut c, r| c.get_cluster_volume(r).await).await;
        let question = format!(
            "WARNING! Several replicas of {} will write volume {volume}. This destroys most databases.\nAre you sure you want to continue?",
            spec.name
        );
        if !view.is_ok_and(|view| is_decided(&view.own_settings)) && !is_confirmed(&question, "writers: many")? {
            return Err(Error::Failed(format!("service {} was not changed", spec.name)));
        }
    }
    Ok(())
}

/// Names the data that these services lack, and the folders that their images keep out of volumes. Only nodes know, so
/// call this after the tasks have started.
pub async fn warn_of_covered(client: &Client, specs: &[ServiceSpec]) {
    let names: Vec<&str> =
        specs.iter().filter(|spec| spec.writes_data() || spec.is_compose()).map(|spec| spec.name.as_str()).collect();
    if names.is_empty() {
        return;
    }
    match client.read(pb::Empty {}, async |mut c, r| c.list_troubles(r).await).await {
        Ok(list) => {
            let covered =
                list.troubles.iter().filter(|finding| ["volume-covered", "data-left-behind"].contains(&&*finding.code));
            let is_ours = |problem: &str| service_of_problem(problem).is_some_and(|(name, _)| names.contains(&name));
            for finding in covered.filter(|finding| is_ours(&finding.problem)) {
                note(&format!("warning: {}\n         {}\n", finding.problem, finding.advice));
            }
        }
        Err(error) => note(&format!("warning: cannot check the volumes: {error}\n")),
    }
}
