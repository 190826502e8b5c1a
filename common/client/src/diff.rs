//! Compares two specs setting by setting, with units and without defaults.

use std::collections::BTreeMap;

pub use rswarm_types::settings::Difference;
use rswarm_types::settings::{self, ALL};
use rswarm_types::spec::ServiceSpec;
use rswarm_types::volume::VolumeSettings;

/// Names of networks by their ids.
pub type NetworkNames = BTreeMap<String, String>;

/// Returns the differences between two specs. Without `before`, returns the settings that are not the default.
pub fn of_service(before: Option<&ServiceSpec>, after: &ServiceSpec, networks: &NetworkNames) -> Vec<Difference> {
    let name = |id: &str| networks.get(id).map_or(id, String::as_str).to_owned();
    let old = settings::of_service(before.unwrap_or(&ServiceSpec::default()), &name, ALL);
    let mut all = old.differences(settings::of_service(after, &name, ALL));
    if before.is_none() {
        all.retain(|one| one.field != "Stack" && !one.after.is_empty());
        all.iter_mut().for_each(|one| one.before.clear());
    }
    // The digest and the platforms follow from the image's name.
    if all.iter().any(|difference| difference.field == "Image") {
        all.retain(|difference| difference.field != "Image digest" && difference.field != "Platforms");
    }
    all
}

/// Returns the differences between the settings of a volume, with the keys of compose files.
pub fn of_volume(before: Option<&VolumeSettings>, after: Option<&VolumeSettings>) -> Vec<Difference> {
    let mut values: BTreeMap<String, [Vec<String>; 2]> = BTreeMap::new();
    for (side, settings) in [before, after].into_iter().enumerate() {
        for (key, value) in settings.map(VolumeSettings::listed).unwrap_or_default() {
            values.entry(key.to_owned()).or_default()[side].push(value);
        }
    }
    let changed = values.into_iter().filter(|(_, [before, after])| before != after);
    changed.map(|(field, [before, after])| Difference { field, before, after }).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::volume::StandbySettings;

    use super::*;
    use rswarm_types::source::StackSource;

    fn spec(settings: &str) -> ServiceSpec {
        let compose = format!("services: {{web: {{{settings}}}}}\nvolumes: {{data: {{}}}}\n");
        let files = BTreeMap::from([("compose.yml".to_owned(), compose.into_bytes())]);
        let upload = StackSource { compose: vec!["compose.yml".into()], files, ..StackSource::default() };
        rswarm_stack::source::load("shop", &upload, None).unwrap().0.services.remove(0)
    }

    fn told(before: Option<&ServiceSpec>, after: &ServiceSpec) -> Vec<String> {
        let line = |one: Difference| format!("{}: {} > {}", one.field, one.before.join("|"), one.after.join("|"));
        of_service(before, after, &NetworkNames::new()).into_iter().map(line).collect()
    }

    #[test]
    fn a_new_service_shows_no_defaults() {
        let new = spec("image: 'nats:2.11', volumes: ['data:/data:ro']");
        let expected = ["Image:  > nats:2.11", "Mounts:  > shop_data:/data (read-only)", "Networks:  > shop_default"];
        assert_eq!(told(None, &new), expected);
    }

    #[test]
    fn a_change_shows_units_and_only_the_items_that_differ() {
        let before = spec("image: web, environment: [A=1, B=1], deploy: {resources: {reservations: {memory: 2G}}}");
        let after = spec(
            "image: web, environment: [A=1, B=2], \
             deploy: {resources: {reservations: {memory: 768M}}, update_config: {delay: 20s}}",
        );
        let expected = ["Variables: B=1 > B=2", "Reserved memory: 2GiB > 768MiB", "Update delay: 0s > 20s"];
        assert_eq!(told(Some(&before), &after), expected);
        assert_eq!(told(Some(&after), &after), [""; 0]);
        let mut reordered = before.clone();
        reordered.task.container.env.reverse();
        assert_eq!(told(Some(&before), &reordered), ["Variables: A=1|B=1 > B=1|A=1"]);
    }

    #[test]
    fn a_digest_is_shown_only_if_the_name_stays() {
        let with = |image: &str| {
            let mut spec = ServiceSpec::default();
            spec.task.container.image = image.into();
            spec
        };
        let old = with("web:1@sha256:a");
        assert_eq!(told(Some(&old), &with("web:2@sha256:b")), ["Image: web:1 > web:2"]);
        assert_eq!(told(Some(&old), &with("web:1@sha256:b")), ["Image digest: sha256:a > sha256:b"]);
    }

    #[test]
    fn a_volume_shows_only_the_settings_that_change() {
        let with = |copies| VolumeSettings { standby: Some(StandbySettings::new(copies)), ..VolumeSettings::default() };
        let expected = Difference { field: "standby.copies".into(), before: vec!["1".into()], after: vec!["2".into()] };
        assert_eq!(of_volume(Some(&with(1)), Some(&with(2))), [expected]);
    }
}
