//! Lists and prunes the build cache, for `/system/df`, `/build/prune` and BuildKit's control API.

use rswarm_api::pb;
use rswarm_client::{Daemon, now_ns};
use rswarm_types::TimestampMs;
use tonic::Status;

use super::frontend::number;
use super::messages::{DiskUsage, Prune, Timestamp, UsageRecord};
use crate::answer::{ApiError, Response, ok};
use crate::filters::parse_filters;
use crate::json::{Json, Object, list, some_or_null};
use crate::request::Request;
use crate::server::Engine;
use crate::time::rfc3339;

const FILTERS: [&str; 10] =
    ["until", "unused-for", "label", "label!", "id", "type", "description", "inuse", "shared", "private"];

/// A filter for records, in the syntax of containerd: `FIELD`, `FIELD==VALUE`, `FIELD!=VALUE` or `FIELD~=PART`.
struct Condition {
    field: fn(&pb::BuildCacheRecord) -> String,
    operator: &'static str,
    value: String,
}

impl Condition {
    fn parse(text: &str) -> Result<Self, Status> {
        let split = |operator| text.split_once(operator).map(|(name, value)| (name, operator, value.trim_matches('"')));
        let (name, operator, value) = ["==", "!=", "~="].into_iter().find_map(split).unwrap_or((text, "==", ""));
        let field: fn(&pb::BuildCacheRecord) -> String = match name {
            "id" => |record| record.id.clone(),
            "type" => |record| record.kind.clone(),
            "description" => |record| record.description.clone(),
            "inuse" => |record| record.is_in_use.to_string(),
            "shared" => |record| record.is_shared.to_string(),
            "private" => |record| (!record.is_shared).to_string(),
            _ => return Err(Status::invalid_argument(format!("invalid filter '{name}'"))),
        };
        Ok(Self { field, operator, value: if value.is_empty() { "true" } else { value }.to_owned() })
    }

    fn holds(&self, record: &pb::BuildCacheRecord) -> bool {
        let actual = (self.field)(record);
        match self.operator {
            "==" => actual == self.value,
            "!=" => actual != self.value,
            _ => actual.contains(&self.value),
        }
    }
}

/// Returns the records that pass any of the filters. A filter is a list of conditions, separated by commas.
fn select(mut records: Vec<pb::BuildCacheRecord>, filters: &[String]) -> Result<Vec<pb::BuildCacheRecord>, Status> {
    let parse = |filter: &String| filter.split(',').filter(|text| !text.is_empty()).map(Condition::parse).collect();
    let filters: Vec<Vec<Condition>> = filters.iter().map(parse).collect::<Result<_, _>>()?;
    records.retain(|record| filters.is_empty() || filters.iter().any(|all| all.iter().all(|one| one.holds(record))));
    Ok(records)
}

async fn records(daemon: &Daemon) -> Result<Vec<pb::BuildCacheRecord>, Status> {
    Ok(daemon.node(pb::Empty {}, |mut c, r| async move { c.list_build_cache(r).await }).await?.records)
}

/// Returns the time before which a record counts as older than `age_ns`, or 0 for no limit.
fn until(age_ns: i64) -> u64 {
    u64::try_from(age_ns).ok().filter(|age| *age > 0).map_or(0, |age| now_ns().saturating_sub(age).max(1))
}

/// Removes records that were last used before `until`, and returns them.
async fn remove(daemon: &Daemon, prune: Prune, until: u64) -> Result<Vec<pb::BuildCacheRecord>, Status> {
    if prune.min_free_space != 0 {
        return Err(Status::unimplemented("min-free-space is not supported: use max-used-space"));
    }
    let mut ids = Vec::new();
    if prune.filters.iter().any(|filter| !filter.is_empty()) {
        ids.extend(select(records(daemon).await?, &prune.filters)?.into_iter().map(|record| record.id));
        // For the daemon, an empty list means all records.
        if ids.is_empty() {
            return Ok(Vec::new());
        }
    }
    let keep_bytes = u64::try_from(prune.reserved_space.max(prune.max_used_space)).unwrap_or_default();
    let request = pb::PruneBuildCacheRequest { all: prune.all, until, keep_bytes, ids, ..Default::default() };
    Ok(daemon.node(request, |mut c, r| async move { c.prune_build_cache(r).await }).await?.records)
}

/// Handles `POST /build/prune`.
pub async fn prune(engine: &Engine, asked: &Request) -> Result<Response, ApiError> {
    let mut filters = parse_filters(asked.option("filters"), &FILTERS)?;
    if let Some(age) = filters.values("unused-for").last().map(str::to_owned) {
        filters.add("until", &age);
    }
    let condition = |key: &&str| {
        let operator = if *key == "id" { "~=" } else { "==" };
        filters.values(key).map(|value| format!("{key}{operator}{value}")).collect::<Vec<_>>()
    };
    let bytes = |key| number::<i64>(key, asked.option(key));
    let prune = Prune {
        filters: vec![FILTERS[4..].iter().flat_map(condition).collect::<Vec<_>>().join(",")],
        all: asked.is("all"),
        reserved_space: bytes("reserved-space")?.max(bytes("keep-storage")?),
        max_used_space: bytes("max-used-space")?,
        min_free_space: bytes("min-free-space")?,
        keep_ns: 0,
    };
    let until = crate::handlers::until(&filters)?.map_or(0, |at_ms| (at_ms * 1_000_000).max(1));
    // `docker system prune` passes its filters on, and records have no labels.
    let removed = if filters.has("label") { Vec::new() } else { remove(&engine.daemon, prune, until).await? };
    let ids: Vec<String> = removed.iter().map(|record| record.id.clone()).collect();
    let freed: u64 = removed.iter().filter(|record| !record.is_shared).map(|record| record.size).sum();
    Ok(ok(Object::new().with("CachesDeleted", some_or_null(&ids)).with("SpaceReclaimed", freed)))
}

/// Returns the records for `/system/df`.
pub async fn listed(engine: &Engine) -> Result<Json, ApiError> {
    let time = |at_ns: u64| rfc3339(TimestampMs(at_ns / 1_000_000));
    Ok(list(records(&engine.daemon).await?, |record| {
        Object::new()
            .with("ID", record.id)
            .with("Type", record.kind)
            .with("Description", record.description)
            .with("InUse", record.is_in_use)
            .with("Shared", record.is_shared)
            .with("Size", record.size)
            .with("CreatedAt", time(record.created))
            .with("LastUsedAt", time(record.last_used))
            .with("UsageCount", record.uses)
    }))
}

/// Handles `Control/DiskUsage`.
pub(super) async fn usage(daemon: &Daemon, usage: DiskUsage) -> Result<Vec<UsageRecord>, Status> {
    let (records, until) = (select(records(daemon).await?, &usage.filters)?, until(usage.age_ns));
    Ok(records.into_iter().filter(|record| until == 0 || record.last_used < until).map(usage_record).collect())
}

/// Handles `Control/Prune`.
pub(super) async fn prune_for_buildkit(daemon: &Daemon, prune: Prune) -> Result<Vec<UsageRecord>, Status> {
    let until = until(prune.keep_ns);
    Ok(remove(daemon, prune, until).await?.into_iter().map(usage_record).collect())
}

fn usage_record(record: pb::BuildCacheRecord) -> UsageRecord {
    UsageRecord {
        id: record.id,
        is_mutable: record.kind != "regular",
        is_in_use: record.is_in_use,
        size: record.size,
        created: Timestamp::of(record.created),
        last_used: Timestamp::of(record.last_used),
        uses: record.uses,
        description: record.description,
        kind: record.kind,
        is_shared: record.is_shared,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_must_meet_all_conditions_of_one_filter() {
        let record = |id: &str, kind: &str, is_shared| pb::BuildCacheRecord {
            id: id.into(),
            kind: kind.into(),
            is_shared,
            ..Default::default()
        };
        let records =
            vec![record("ab", "regular", true), record("bc", "regular", false), record("cd", "source.local", false)];
        let ids = |filters: &[&str]| {
            let filters: Vec<String> = filters.iter().map(|filter| (*filter).to_owned()).collect();
            select(records.clone(), &filters).map(|found| found.into_iter().map(|record| record.id).collect::<Vec<_>>())
        };
        assert_eq!(ids(&[""]).unwrap(), ["ab", "bc", "cd"]);
        assert_eq!(ids(&["type==regular,private"]).unwrap(), ["bc"]);
        assert_eq!(ids(&["id~=a", "type!=regular"]).unwrap(), ["ab", "cd"]);
        assert_eq!(ids(&["parent==x"]).unwrap_err().message(), "invalid filter 'parent'");
    }
}
