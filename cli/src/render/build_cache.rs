//! The output of `builder du`.

use rswarm_api::pb;
use rswarm_types::sort::SortExt;
use rswarm_types::units::TimestampMs;

use crate::human::{ago, ellipsis, size};
use crate::json::Object;
use crate::listing::Listing;

/// Maximum length of a description in characters.
const DESCRIPTION_MAX: usize = 60;

/// Returns the records, with the most recently used first.
pub fn listing(records: &[pb::BuildCacheRecord], now: TimestampMs) -> Listing {
    let mut sorted: Vec<&pb::BuildCacheRecord> = records.iter().collect();
    sorted.order_by_key(|record| std::cmp::Reverse(record.last_used));
    let since = |time_ns: u64| ago(TimestampMs(time_ns / 1_000_000), now);
    let row = |record: &pb::BuildCacheRecord| {
        Object::new()
            .with("ID", record.id.get(..12).unwrap_or(&record.id))
            .with("CacheType", &record.kind)
            .with("Size", size(record.size))
            .with("CreatedSince", since(record.created))
            .with("LastUsedSince", since(record.last_used))
            .with("UsageCount", record.uses.to_string())
            .with("InUse", record.is_in_use.to_string())
            .with("Shared", record.is_shared.to_string())
            .with("Description", ellipsis(&record.description, DESCRIPTION_MAX))
    };
    Listing {
        headers: &[
            ("ID", "CACHE ID"),
            ("CacheType", "CACHE TYPE"),
            ("Size", "SIZE"),
            ("CreatedSince", "CREATED"),
            ("LastUsedSince", "LAST USED"),
            ("UsageCount", "USAGE"),
            ("InUse", "IN USE"),
            ("Shared", "SHARED"),
            ("Description", "DESCRIPTION"),
        ],
        table: "{{.ID}}\t{{.CacheType}}\t{{.Size}}\t{{.LastUsedSince}}\t{{.UsageCount}}\t{{.Shared}}\t{{.Description}}",
        quiet: "ID",
        records: sorted.into_iter().map(row).collect(),
    }
}

/// Returns the lines below the table.
pub fn totals(records: &[pb::BuildCacheRecord]) -> String {
    let sum = |counts: fn(&pb::BuildCacheRecord) -> bool| {
        size(records.iter().filter(|it| counts(it)).map(|it| it.size).sum())
    };
    let (shared, reclaimable) = (sum(|it| it.is_shared), sum(|it| !it.is_shared && !it.is_in_use));
    format!(
        "\nShared with images: {shared}\nReclaimable:        {reclaimable}\nTotal:              {}\n",
        sum(|_| true)
    )
}
