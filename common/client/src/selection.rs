//! Selects the containers that `ps` lists and `prune` removes, for the command line and for Docker's API.

use rswarm_api::container::{ContainerState, ContainerView, Health};
use rswarm_api::pb;
use rswarm_types::TimestampMs;
use rswarm_types::id::SHORT_ID_LENGTH;
use rswarm_types::parse::{fits_container, image_name};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::PortConfig;

use crate::filters::{BOOLEANS, FilterError, Filters};

/// Filter keys for containers.
pub const CONTAINER_FILTERS: [&str; 15] = [
    "id", "name", "label", "status", "health", "ancestor", "exited", "before", "since", "volume", "network", "publish",
    "expose", "is-task", "service",
];

/// The options of `ps` that decide which containers it lists.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    pub filters: &'a Filters,
    /// Also list containers that are not running.
    pub all: bool,
    /// Maximum number of containers. The newest ones are listed.
    pub last: Option<usize>,
    /// The node's images, for the filter `ancestor`.
    pub images: &'a [pb::Image],
}

impl Selection<'_> {
    /// Returns whether the daemon must also send its stopped containers. `before` and `since` may name one of them.
    pub fn needs_stopped(&self) -> bool {
        self.lists_stopped() || self.filters.has("before") || self.filters.has("since")
    }

    /// Returns the selected containers, newest first.
    ///
    /// # Errors
    /// If a filter has an invalid value, or names a container that does not exist.
    pub fn select_containers(&self, mut containers: Vec<ContainerView>) -> Result<Vec<ContainerView>, FilterError> {
        let filters = self.filters;
        filters.check("status", &ContainerState::ALL.map(ContainerState::as_str))?;
        filters.check("health", &Health::ALL.map(Health::as_str))?;
        filters.check("is-task", &BOOLEANS)?;
        let mut ports = filters.values("publish").chain(filters.values("expose"));
        if let Some(text) = ports.find(|text| PortFilter::read(text).is_none()) {
            return Err(FilterError::Port(text.to_owned()));
        }
        let (before, since) = (self.find_bound(&containers, "before")?, self.find_bound(&containers, "since")?);
        containers.retain(|container| {
            (self.lists_stopped() || container.state.is_alive())
                && before.is_none_or(|bound| container.created_at < bound)
                && since.is_none_or(|bound| container.created_at > bound)
                && self.matches_filters(container)
        });
        containers.order_by_key(|container| (std::cmp::Reverse(container.created_at), container.id));
        containers.truncate(self.last.unwrap_or(usize::MAX));
        Ok(containers)
    }

    /// As in Docker, a limit or the filter `status` also lists stopped containers, and the filter `exited` does not.
    fn lists_stopped(&self) -> bool {
        self.all || self.last.is_some() || self.filters.has("status")
    }

    /// Returns the creation time of the container that `before` or `since` names. A slot means its newest container.
    fn find_bound(&self, containers: &[ContainerView], key: &'static str) -> Result<Option<TimestampMs>, FilterError> {
        let Some(text) = self.filters.values(key).last() else { return Ok(None) };
        let name = text.trim_start_matches('/');
        let named = containers.iter().filter(|container| {
            container.names().any(|known| known == name) || container.name == format!("{name}.{}", container.id)
        });
        let by_id = || containers.iter().find(|container| !name.is_empty() && container.id.starts_with(name));
        let found = named.max_by_key(|container| container.created_at).or_else(by_id);
        let found = found.ok_or_else(|| FilterError::NoContainer { key, name: text.to_owned() })?;
        Ok(Some(found.created_at))
    }

    fn matches_filters(&self, container: &ContainerView) -> bool {
        let filters = self.filters;
        // A text must have the length of a short id to mean an id, because a shorter one is more likely a name.
        let has_id = |id: &str, text: &str| {
            text.len() >= SHORT_ID_LENGTH
                && id.trim_start_matches("sha256:").starts_with(text.trim_start_matches("sha256:"))
        };
        let has_image = |text: &str| {
            image_name(text) == image_name(&container.image)
                || has_id(&container.image_id, text)
                || find_image(self.images, text).is_some_and(|image| image.id == container.image_id)
        };
        let has_mount =
            |text: &str| container.mounts.iter().any(|point| point.mount.source == text || point.mount.target == text);
        let has_network = |text: &str| {
            container.networks.iter().any(|name| name == text)
                || container.attachments.iter().any(|joined| has_id(&joined.id.to_string(), text))
        };
        let has_port = |text: &str, number: fn(&PortConfig) -> u16| {
            let mut ports = container.ports.iter().filter(|port| number(port) != 0);
            PortFilter::read(text).is_some_and(|wanted| ports.any(|port| wanted.fits(number(port), port)))
        };
        filters.any("id", |text| container.id.starts_with(text))
            && filters.any("name", |pattern| container.names().any(|name| fits_container(pattern, name)))
            && filters.labels("label", &container.labels)
            && filters.equals("status", container.state.as_str())
            && filters.equals("health", container.health.as_str())
            && filters.equals("service", &container.service)
            && filters.any("ancestor", has_image)
            && filters.any("exited", |text| container.exit_code.is_some_and(|code| text == code.to_string()))
            && filters.any("volume", has_mount)
            && filters.any("network", has_network)
            && filters.any("publish", |text| has_port(text, |port| port.published))
            && filters.any("expose", |text| has_port(text, |port| port.target))
            && filters.any("is-task", |text| matches!(text, "true" | "1") != container.service.is_empty())
    }
}

/// Returns whether `prune` may remove a container. It keeps those that were created at `until` or later.
pub fn may_prune(container: &ContainerView, filters: &Filters, until: Option<TimestampMs>) -> bool {
    container.state.is_stopped()
        && until.is_none_or(|until| container.created_at < until)
        && filters.allows_prune(&container.labels)
}

/// Returns a function that counts the containers of an image.
pub fn users(containers: &[ContainerView]) -> impl Fn(&pb::Image) -> usize {
    let mut counts = std::collections::BTreeMap::new();
    containers.iter().for_each(|container| *counts.entry(&container.image_id).or_insert(0) += 1);
    move |image| counts.get(&image.id).copied().unwrap_or(0)
}

/// Finds an image by its name with or without a tag, by a digest, or by the beginning of its id.
pub fn find_image<'a>(images: &'a [pb::Image], name: &str) -> Option<&'a pb::Image> {
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    let tagged = image_name(&if has_tag { name.to_owned() } else { format!("{name}:latest") });
    let is_named = |image: &&pb::Image| match name.split_once('@') {
        Some((_, digest)) => image.digests.iter().any(|own| own.ends_with(digest)),
        None => image.tags.iter().any(|own| image_name(own) == tagged),
    };
    let id = name.trim_start_matches("sha256:");
    let begins = |image: &&pb::Image| !id.is_empty() && image.id.trim_start_matches("sha256:").starts_with(id);
    images.iter().find(is_named).or_else(|| images.iter().find(begins))
}

/// A port filter of the form `PORT[-PORT][/PROTOCOL]`. The default protocol is TCP.
struct PortFilter {
    from: u16,
    to: u16,
    protocol: String,
}

impl PortFilter {
    fn read(text: &str) -> Option<Self> {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (from, to) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let (from, to) = (from.parse().ok()?, to.parse().ok()?);
        (from <= to).then(|| Self { from, to, protocol: protocol.to_lowercase() })
    }

    fn fits(&self, number: u16, port: &PortConfig) -> bool {
        (self.from..=self.to).contains(&number) && port.protocol.to_string() == self.protocol
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::TaskId;

    use super::*;

    fn parse_filters(given: &[&str]) -> Filters {
        let mut filters = Filters::default();
        given.iter().filter_map(|text| text.split_once('=')).for_each(|(key, value)| filters.add(key, value));
        filters
    }

    fn example_containers() -> Vec<ContainerView> {
        let job = ContainerView {
            id: TaskId(1),
            name: "job".into(),
            state: ContainerState::Exited,
            exit_code: Some(3),
            created_at: TimestampMs(10),
            labels: [("keep".to_owned(), String::new())].into(),
            ..ContainerView::default()
        };
        let web = ContainerView {
            id: TaskId(2),
            name: format!("shop_web.1.{}", TaskId(2)),
            compose_name: "shop-web-1".into(),
            state: ContainerState::Paused,
            created_at: TimestampMs(20),
            ..ContainerView::default()
        };
        vec![job, web]
    }

    fn select_names(given: &[&str], all: bool) -> Result<String, FilterError> {
        let selection = Selection { filters: &parse_filters(given), all, last: None, images: &[] };
        let selected = selection.select_containers(example_containers())?;
        Ok(Vec::from_iter(selected.iter().map(ContainerView::display_name)).join(" "))
    }

    #[test]
    fn ps_selects_as_docker_does() {
        for (given, all, names) in [
            (&[][..], false, "shop-web-1"),
            (&[], true, "shop-web-1 job"),
            (&["status=exited"], false, "job"),
            (&["exited=3"], false, ""),
            (&["exited=3"], true, "job"),
            (&["name=shop_web"], false, "shop-web-1"),
            (&["before=shop-web-1"], true, "job"),
            (&["before=shop_web.1"], true, "job"),
            (&["since=/job"], false, "shop-web-1"),
        ] {
            assert_eq!(select_names(given, all).unwrap(), names, "{given:?}");
        }
        for filter in ["status=up", "health=well", "is-task=maybe", "publish=web", "since=nobody", "since="] {
            assert!(select_names(&[filter], true).is_err(), "{filter}");
        }
    }

    #[test]
    fn prune_keeps_a_container_that_is_alive_or_new_or_has_all_excluded_labels() {
        let count_pruned = |given: &[&str], until| {
            example_containers().iter().filter(|container| may_prune(container, &parse_filters(given), until)).count()
        };
        assert_eq!(count_pruned(&[], None), 1);
        assert_eq!(count_pruned(&[], Some(TimestampMs(10))), 0);
        assert_eq!(count_pruned(&["label!=keep"], None), 0);
        assert_eq!(count_pruned(&["label!=keep", "label!=other"], None), 0);
    }
}
