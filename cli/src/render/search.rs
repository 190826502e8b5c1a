//! The output of `search`.

use rswarm_api::pb;
use rswarm_types::sort::SortExt;

use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::json::Object;
use crate::listing::Listing;

/// Keys of `--filter`.
pub const FILTERS: [&str; 3] = ["is-automated", "is-official", "stars"];
/// Maximum length of a description in a table, in characters.
const DESCRIPTION_MAX: usize = 45;

/// Returns the images that pass the filters, sorted by their number of stars.
///
/// # Errors
/// Returns an error if a filter has an invalid value.
pub fn listing(mut images: Vec<pb::HubImage>, filters: &Filters, no_trunc: bool) -> Result<Listing> {
    for key in ["is-automated", "is-official"] {
        filters.check(key, &["true", "false", "1", "0"])?;
    }
    let stars = filters.values("stars").map(|text| {
        text.parse::<u64>().map_err(|_| Error::Usage(format!("invalid --filter \"stars={text}\": must be a number")))
    });
    let stars = stars.collect::<Result<Vec<_>>>()?.into_iter().max().unwrap_or_default();
    let is = |key: &str, value: bool| filters.any(key, |text| matches!(text, "true" | "1") == value);
    images.retain(|image| {
        image.stars >= stars && is("is-official", image.is_official) && is("is-automated", image.is_automated)
    });
    images.order_by_key(|image| std::cmp::Reverse(image.stars));
    let ok = |value: bool| if value { "[OK]" } else { "" };
    let record = |image: &pb::HubImage| {
        Object::new()
            .with("Name", &image.name)
            .with("Description", description(&image.description, no_trunc))
            .with("StarCount", image.stars.to_string())
            .with("IsOfficial", ok(image.is_official))
            .with("IsAutomated", ok(image.is_automated))
    };
    Ok(Listing {
        headers: &[
            ("Name", "NAME"),
            ("Description", "DESCRIPTION"),
            ("StarCount", "STARS"),
            ("IsOfficial", "OFFICIAL"),
            ("IsAutomated", "AUTOMATED"),
        ],
        table: "{{.Name}}\t{{.Description}}\t{{.StarCount}}\t{{.IsOfficial}}",
        quiet: "Name",
        records: images.iter().map(record).collect(),
    })
}

/// Puts a description on one line, and shortens it for the table.
fn description(text: &str, no_trunc: bool) -> String {
    let text = text.replace(['\n', '\r'], " ");
    if no_trunc || text.chars().count() <= DESCRIPTION_MAX {
        return text;
    }
    text.chars().take(DESCRIPTION_MAX - 1).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::ListArgs;

    #[test]
    fn search_results_are_sorted_by_stars_and_filtered() {
        let image = |name: &str, stars, is_official| pb::HubImage {
            name: name.into(),
            description: format!("{name} is a thing that does much\nfor many people everywhere"),
            stars,
            is_official,
            is_automated: false,
        };
        let show = |filters: &[&str]| {
            let given: Vec<String> = filters.iter().map(|filter| (*filter).to_owned()).collect();
            let filters = Filters::parse(&given, &FILTERS).unwrap();
            let images = vec![image("ada/web", 3, false), image("web", 9, true)];
            listing(images, &filters, false).and_then(|listing| listing.show(&ListArgs::default()))
        };
        let all = show(&[]).unwrap();
        let lines: Vec<&str> = all.lines().collect();
        assert!(
            lines[0].starts_with("NAME") && lines[1].starts_with("web ") && lines[2].starts_with("ada/web"),
            "{all}"
        );
        assert!(
            lines[1].contains("web is a thing that does much for many peopl…") && lines[1].ends_with("[OK]"),
            "{all}"
        );
        assert_eq!(show(&["is-official=true"]).unwrap().lines().count(), 2);
        assert_eq!(show(&["stars=10"]).unwrap().lines().count(), 1);
        assert!(show(&["stars=many"]).unwrap_err().to_string().contains("must be a number"));
    }
}
