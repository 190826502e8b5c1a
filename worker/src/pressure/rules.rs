//! Decides when a node is short of something, and which container keeps growing. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_metrics::Room;
use rswarm_types::TaskId;
use rswarm_types::pressure::Resource;

const MIB: u64 = 1 << 20;
/// A container sets a record when it has taken another fiftieth of the node's memory.
const RECORD_SHARE: u64 = 50;
/// Number of records in a row from which a container counts as growing, and the longest time between two of them.
const RECORDS_MIN: u32 = 3;
const PACE_MS_MAX: u64 = 3_600_000;
/// Shortest time for which a container counts as growing.
const GROWING_MS_MIN: u64 = 15_000;

/// Returns the free amounts below which a resource is short, and exhausted.
fn thresholds(resource: Resource, total: u64) -> [u64; 2] {
    match resource {
        Resource::Memory => [(total / 10).min(512 * MIB), 0],
        Resource::Disk => [(total / 10).max((total / 5).min(64 * MIB)).clamp(32 * MIB, 5_120 * MIB), 32 * MIB],
        Resource::Inodes => [(total / 20).min(50_000), 10],
        // The default limit of a container leaves a quarter.
        Resource::Processes => [total / 10 * 3, 10],
    }
}

/// Returns whether a resource is short. A shortage ends only when half as much again is free, so that it does not come
/// and go with each reading.
#[must_use]
pub fn is_short(resource: Resource, room: Room, was_short: bool) -> bool {
    is_below(room, thresholds(resource, room.total)[0], was_short)
}

pub fn is_exhausted(resource: Resource, room: Room, was_exhausted: bool) -> bool {
    is_below(room, thresholds(resource, room.total)[1], was_exhausted)
}

fn is_below(room: Room, threshold: u64, was_below: bool) -> bool {
    room.total > 0 && room.free < threshold + if was_below { threshold / 2 } else { 0 }
}

/// Returns whether so little memory is left that the node must watch its containers closely.
pub fn is_tight(memory: Room) -> bool {
    is_below(memory, (memory.total / 3).min(2_048 * MIB), false)
}

/// Returns whether so little memory is left that programs lose their code from the cache.
pub fn is_nearly_gone(memory: Room) -> bool {
    is_below(memory, (memory.total / 25).min(128 * MIB), false)
}

/// Returns whether processes have waited for memory during most of a period; `None` = it is too short to tell.
pub fn is_stalled(period: Duration, waited: Duration) -> Option<bool> {
    (period >= Duration::from_secs(1)).then(|| waited * 2 >= period)
}

/// Returns [`rswarm_types::pressure::Pressure::tightness`]. The known value stays within a margin of a quarter.
pub fn tightness(memory: Room, known: u32) -> u32 {
    let of = |free: u64| (0..4).find(|halved| free >= (2_048 * MIB) >> halved).unwrap_or(4);
    let is_near = (of(memory.free + memory.free / 4)..=of(memory.free - memory.free / 4)).contains(&known);
    if is_near || memory.total == 0 { known } else { of(memory.free) }
}

/// Finds the container that keeps growing while memory is tight. Only new records count, so a database whose use rises
/// and falls is not taken for a leak.
#[derive(Default)]
pub struct Growth {
    records: BTreeMap<TaskId, u64>,
    leader: Option<Leader>,
}

/// The container with the latest record.
#[derive(Clone, Copy)]
struct Leader {
    id: TaskId,
    /// Number of its records in a row.
    count: u32,
    at_ms: u64,
    /// Time between its last two records.
    pace_ms: u64,
}

impl Growth {
    pub fn note(&mut self, now_ms: u64, total: u64, id: TaskId, used: u64) {
        let record = self.records.entry(id).or_insert(used);
        let count = u32::try_from(used.saturating_sub(*record) / (total / RECORD_SHARE).max(1)).unwrap_or(RECORDS_MIN);
        if count > 0 {
            *record = used;
            let before = self.leader.filter(|own| own.id == id && now_ms - own.at_ms < PACE_MS_MAX);
            let (earlier, pace_ms) = before.map_or((0, 0), |own| (own.count, now_ms - own.at_ms));
            self.leader = Some(Leader { id, count: count.saturating_add(earlier), at_ms: now_ms, pace_ms });
        }
    }

    /// Returns the leader, unless it has missed two records at its own pace.
    pub fn growing(&self, now_ms: u64) -> Option<TaskId> {
        let keeps_pace = |own: &Leader| now_ms - own.at_ms < (2 * own.pace_ms).max(GROWING_MS_MIN);
        self.leader.filter(|own| own.count >= RECORDS_MIN && keeps_pace(own)).map(|own| own.id)
    }

    /// Forgets the containers that have ended.
    pub fn retain(&mut self, runs: impl Fn(TaskId) -> bool) {
        self.records.retain(|id, _| runs(*id));
        self.leader.take_if(|own| !runs(own.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_and_the_tightness_do_not_follow_small_changes() {
        let room = |free| Room { free: free * MIB, total: 1_000 * MIB };
        let short = |free, was| is_short(Resource::Memory, room(free), was);
        assert_eq!(
            [short(110, false), short(90, false), short(140, true), short(160, true)],
            [false, true, true, false]
        );
        assert!(!is_short(Resource::Inodes, Room::default(), true), "some file systems have no fixed number");
        assert_eq!(
            [(500, 2), (520, 3), (900, 3), (9_000, 1), (5, 0)].map(|(free, known)| tightness(room(free), known)),
            [2, 3, 2, 0, 4]
        );
    }

    #[test]
    fn a_short_wait_for_memory_is_no_stall() {
        let ms = Duration::from_millis;
        assert_eq!(
            [(100, 100), (1_000, 400), (9_000, 8_000)].map(|(all, waited)| is_stalled(ms(all), ms(waited))),
            [None, Some(false), Some(true)]
        );
    }

    #[test]
    fn only_new_records_count_as_growth() {
        let (mut growth, database, leak) = (Growth::default(), TaskId(1), TaskId(2));
        for (step, of_database) in (0..).zip([500, 510, 400, 515, 420]) {
            growth.note(step, 1_000, database, of_database);
            growth.note(step, 1_000, leak, 100 + step * 20);
            assert_eq!(growth.growing(step), (step >= 3).then_some(leak));
        }
        assert_eq!(growth.growing(4 + GROWING_MS_MIN), None);
        growth.retain(|id| id == database);
        assert_eq!(growth.growing(5), None);
    }
}
