//! New seeds for the simulator. The tests always run the same few.

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::{Case, Counts, Part};
use crate::sim::{self, Act, Event, Story};

pub const PART: Part =
    Part { name: "simulator", weight: 2, short: 2, limit: Duration::from_secs(600), prepare: |_| Ok(None), run };

/// The cases take turns with these stories.
const STORIES: [Story; 10] = [
    Story::Quick,
    Story::Volumes,
    Story::Faults,
    Story::Failover,
    Story::Recovery,
    Story::Faults,
    Story::Volumes,
    Story::Quick,
    Story::Scaling,
    Story::Boots,
];

/// A run with fewer log entries has not even formed its cluster and run a service.
const ENTRIES_MIN: u64 = 30;

fn run(case: &Case) -> Result<Counts> {
    // The simulator's seeds are short, so that people can read and type them.
    let (seed, story) = (case.seed >> 24, STORIES[case.number as usize % STORIES.len()]);
    let outcome = match story {
        Story::Faults | Story::Quick => sim::run(seed, story == Story::Quick),
        Story::Failover => sim::failover(seed),
        Story::Recovery => sim::recovery(seed),
        Story::Scaling => sim::scaling(seed),
        Story::Loss => sim::loss(seed),
        Story::Volumes => sim::volumes(seed, &Act::of_seed(seed), None),
        Story::Boots => sim::volumes(seed, &Act::boots_of_seed(seed), None),
    };
    let replay = sim::command(seed, story);
    if let Some(violation) = &outcome.violation {
        std::fs::write(case.folder.join("trace.log"), outcome.trace.join("\n"))?;
        bail!("violated {violation}; replay with: {replay}");
    }
    ensure!(
        matches!(story, Story::Volumes | Story::Boots) || outcome.counts.entries > ENTRIES_MIN,
        "nothing happened in: {replay}"
    );
    let happened = |event: Event| outcome.events.get(&event).copied().unwrap_or_default();
    let mut counts = Counts::default();
    counts.add("virtual seconds", outcome.lasted.as_secs());
    counts.add("log entries", outcome.counts.entries);
    counts.add("acknowledged writes", outcome.counts.acknowledged as u64);
    counts.add("kills", happened(Event::Killed));
    counts.add("power failures", happened(Event::PowerCut));
    counts.add("cut links", happened(Event::LinkCut));
    counts.add("restarts without managers", happened(Event::RestartedAlone));
    Ok(counts)
}
