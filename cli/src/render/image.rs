//! The output of `image ls`.

use rswarm_api::pb;
use rswarm_types::TimestampMs;
use rswarm_types::sort::SortExt;

use super::image_name;
use crate::docker_json::{find_image, fits_reference};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::{ago, listed_second, size};
use crate::json::Object;
use crate::listing::Listing;
use crate::render::network::until;

/// Keys of `--filter`.
pub const FILTERS: [&str; 6] = ["before", "dangling", "label", "reference", "since", "until"];
const NONE: &str = "<none>";

/// Options for the list of images.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a> {
    pub no_trunc: bool,
    pub digests: bool,
    /// Only show names that match this repository, and its tag if there is one. `*` matches any characters except `/`.
    pub repository: Option<&'a str>,
    pub now: TimestampMs,
}

/// One name of an image. Missing parts are `<none>`.
struct Name {
    repository: String,
    tag: String,
    digest: String,
}

/// Returns the images that pass the filters, newest first, with one row for each name.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(mut images: Vec<pb::Image>, filters: &Filters, shown: Shown<'_>) -> Result<Listing> {
    filters.check("dangling", &["true", "false", "1", "0"])?;
    let (before, since) = (bound(&images, filters, "before")?, bound(&images, filters, "since")?);
    let until = filters.values("until").last().map(|text| until(text, jiff::Timestamp::now())).transpose()?;
    images.retain(|image| {
        filters.labels("label", &image.labels.clone().into_iter().collect())
            && before.is_none_or(|at| image.created_at < at)
            && since.is_none_or(|at| image.created_at > at)
            && until.is_none_or(|at| image.created_at.saturating_mul(1_000_000) < at)
    });
    images.order_by(|a, b| b.created_at.cmp(&a.created_at).then_with(|| a.id.cmp(&b.id)));
    let mut records = Vec::new();
    for image in &images {
        for name in names(image) {
            let is_dangling = name.repository == NONE;
            if filters.any("dangling", |value| matches!(value, "true" | "1") == is_dangling)
                && filters
                    .any("reference", |pattern| fits_reference(pattern, &format!("{}:{}", name.repository, name.tag)))
                && shown.repository.is_none_or(|wanted| is_named(wanted, &name))
            {
                records.push(record(image, &name, shown));
            }
        }
    }
    Ok(Listing {
        headers: &[
            ("Repository", "REPOSITORY"),
            ("Tag", "TAG"),
            ("Digest", "DIGEST"),
            ("ID", "IMAGE ID"),
            ("CreatedSince", "CREATED"),
            ("CreatedAt", "CREATED AT"),
            ("Size", "SIZE"),
        ],
        table: if shown.digests {
            "{{.Repository}}\t{{.Tag}}\t{{.Digest}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}"
        } else {
            "{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}"
        },
        quiet: "ID",
        records,
    })
}

/// Returns the creation time of the image that the filter `before` or `since` names.
fn bound(images: &[pb::Image], filters: &Filters, key: &str) -> Result<Option<u64>> {
    let Some(wanted) = filters.values(key).last() else { return Ok(None) };
    let found = find_image(images, wanted);
    let found = found.ok_or_else(|| Error::NotFound(format!("image \"{wanted}\" of --filter {key} not found")))?;
    Ok(Some(found.created_at))
}

fn names(image: &pb::Image) -> Vec<Name> {
    let digest_of = |repository: &str| {
        let mut digests = image.digests.iter().filter_map(|text| text.split_once('@'));
        digests.find(|(name, _)| image_name(name) == repository).map(|(_, digest)| digest.to_owned())
    };
    let mut names: Vec<Name> = image
        .tags
        .iter()
        .map(|text| {
            let text = image_name(text);
            let (repository, tag) = match text.rsplit_once(':') {
                Some((repository, tag)) if !tag.contains('/') => (repository.to_owned(), tag.to_owned()),
                _ => (text, "latest".to_owned()),
            };
            let digest = digest_of(&repository).unwrap_or_else(|| NONE.into());
            Name { repository, tag, digest }
        })
        .collect();
    if names.is_empty() {
        let digest = image.digests.first().and_then(|text| text.split_once('@'));
        let (repository, digest) = digest.map_or((NONE.into(), NONE), |(name, digest)| (image_name(name), digest));
        names.push(Name { repository, tag: NONE.into(), digest: digest.into() });
    }
    names
}

fn is_named(wanted: &str, name: &Name) -> bool {
    fits_reference(&image_name(wanted), &format!("{}:{}", name.repository, name.tag))
}

fn record(image: &pb::Image, name: &Name, shown: Shown<'_>) -> Object {
    let id = if shown.no_trunc {
        image.id.clone()
    } else {
        image.id.trim_start_matches("sha256:").chars().take(12).collect()
    };
    let created = TimestampMs(image.created_at);
    Object::new()
        .with("Repository", &name.repository)
        .with("Tag", &name.tag)
        .with("Digest", &name.digest)
        .with("ID", id)
        .with("CreatedSince", if created.0 == 0 { "N/A".into() } else { ago(created, shown.now) })
        .with("CreatedAt", listed_second(created))
        .with("Size", size(image.size))
}
