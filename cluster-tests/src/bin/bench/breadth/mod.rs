//! Times everyday commands on rswarm and on Docker, in alternating rounds, each with a small and a large input.

mod arena;
mod containers;
mod images;
mod own;
mod projects;

use anyhow::{Result, ensure};

use self::arena::{Arena, Case, Who};
use crate::{OURS, note, values};

type Part = fn(&Arena) -> Result<()>;

const PARTS: [(&str, Part); 9] = [
    ("lifecycle", containers::lifecycle),
    ("streams", containers::streams),
    ("inside", containers::inside),
    ("logs", containers::logs),
    ("images", images::images),
    ("lists", images::lists),
    ("compose", projects::compose),
    ("swarm", projects::swarm),
    ("alone", own::features),
];

/// A case is behind if it takes more than this share of Docker's time, and more than this many milliseconds longer.
const BEHIND: (f64, f64) = (1.1, 1.0);

/// Measures the named parts, or all.
pub fn run(parts: &[String]) -> Result<()> {
    let known = PARTS.map(|(name, _)| name);
    ensure!(parts.iter().all(|part| known.contains(&part.as_str())), "the parts are: {}", known.join(", "));
    let arena = Arena::new()?;
    for (name, part) in PARTS.iter().filter(|(name, _)| parts.is_empty() || parts.iter().any(|part| part == name)) {
        eprintln!("{:72}{:>10}{:>10}{:>10}", format!("-- {name}, in ms"), "own", "stock", "Docker");
        part(&arena)?;
        arena.on_both("$D ps -aq | xargs -r $D rm -f")?;
    }
    let cases = arena.cases.take();
    for (key, who) in [("breadth-own", Who::Own), ("breadth-stock", Who::Stock)] {
        let pair = |case: &Case| Some((*case.times.get(&who)?, *case.times.get(&Who::Docker)?));
        values(key, OURS, "x Docker", cases.iter().filter_map(pair).map(|(ours, theirs)| ours / theirs));
        for (case, (ours, theirs)) in cases.iter().filter_map(|case| Some((case, pair(case)?))) {
            if ours > theirs * BEHIND.0 && ours > theirs + BEHIND.1 {
                note(&format!("{key} is behind: {}, {}: {ours:.1} ms against {theirs:.1} ms", case.title, case.size));
            }
        }
    }
    for (key, title) in
        [("breadth-up", projects::UP_WITH_CHECKS), ("breadth-backup", own::BACKUP), ("breadth-restore", own::RESTORE)]
    {
        for (who, name) in [(Who::Own, OURS), (Who::Docker, "docker")] {
            let of_case = cases.iter().filter(|case| case.title == title);
            values(key, name, "ms", of_case.filter_map(|case| case.times.get(&who).copied()));
        }
    }
    Ok(())
}
