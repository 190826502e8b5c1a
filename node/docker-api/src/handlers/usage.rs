//! The sums in the answer to `GET /system/df`. Older clients compute them from the lists.

use crate::json::{Json, Object};

/// First version of the API whose clients read only the sums.
pub const SINCE: u32 = 52;

/// Adds a sum for each list in `answer`. With `is_verbose`, each sum repeats its list.
pub fn with_sums(mut answer: Object, is_verbose: bool) -> Object {
    for (list, name, size_field, use_field) in [
        ("Images", "ImageUsage", "Size", "Containers"),
        ("Containers", "ContainerUsage", "SizeRw", "State"),
        ("Volumes", "VolumeUsage", "UsageData.Size", "UsageData.RefCount"),
        ("BuildCache", "BuildCacheUsage", "Size", "InUse"),
    ] {
        let Some(Json::List(items)) = answer.get(list) else { continue };
        let size = |item: &Json| number(field(item, size_field));
        let unused = || items.iter().filter(|item| !is_used(field(item, use_field)));
        let freed = |item: &Json| size(item).saturating_sub(number(field(item, "SharedSize")));
        let total = if list == "Images" { number(answer.get("LayersSize")) } else { items.iter().map(size).sum() };
        let sum = Object::new()
            .with("ActiveCount", (items.len() - unused().count()) as u64)
            .with("TotalCount", items.len() as u64)
            .with("Reclaimable", unused().filter(|item| !is_used(field(item, "Shared"))).map(freed).sum::<u64>())
            .with("TotalSize", total)
            .with_given("Items", is_verbose.then(|| Json::List(items.clone())));
        answer = answer.with(name, sum);
    }
    answer
}

fn field<'a>(item: &'a Json, path: &str) -> Option<&'a Json> {
    path.split('.').try_fold(item, |value, key| match value {
        Json::Object(object) => object.get(key),
        _ => None,
    })
}

/// Returns 0 for a number that is unknown, which Docker shows as -1.
fn number(value: Option<&Json>) -> u64 {
    match value {
        Some(Json::Unsigned(number)) => *number,
        Some(Json::Signed(number)) => u64::try_from(*number).unwrap_or(0),
        _ => 0,
    }
}

fn is_used(value: Option<&Json>) -> bool {
    match value {
        Some(Json::Bool(is_used)) => *is_used,
        Some(Json::Text(state)) => ["running", "paused", "restarting"].contains(&state.as_str()),
        _ => number(value) > 0,
    }
}
