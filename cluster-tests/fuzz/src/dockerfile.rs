//! Dockerfiles and ignore files.

use std::collections::BTreeMap;

use rswarm_dockerfile::{Error, Options, Patterns, Plan, Planned, Source, plan, with_line_feeds};
use serde_json::json;

use crate::target::Target;

pub const TARGET: Target = Target {
    name: "dockerfile",
    input_bytes: 2_048,
    memory_bytes: 256 << 20,
    // A few lines can use the planner's whole budget.
    seconds: 60,
    words: "FROM AS scratch RUN COPY ADD ARG ENV LABEL WORKDIR USER CMD ENTRYPOINT SHELL EXPOSE VOLUME ONBUILD \
        STOPSIGNAL HEALTHCHECK NONE #escape=` #check=skip= #syntax= <<EOF <<-'EOF' EOF --from= --chown= --chmod= u+rwX \
        --link --parents --exclude= --checksum=sha256: --platform= --network= --mount=type= bind cache tmpfs secret \
        ssh ,target= ,id= ,size= ,mode= --interval= --retries= ${A} ${A:- ${A:+ ${A## ${A%% ${A// [\"a\"] \
        https://a.test/a.git# 1-65535/udp 18446744073709551615",
    seeds,
    check,
    ..Target::BASE
};

/// The input's first line is a path, and the others are patterns.
pub const IGNORE: Target = Target {
    name: "dockerignore",
    input_bytes: 512,
    words: "** **/ /** ! [a-z] [^a] ../ ./",
    seeds: || vec![b"a/b/c.log\n# comment\n**/*.log\n/a\n!a/[b-d]/?.log\n".to_vec()],
    check: check_patterns,
    ..Target::BASE
};

/// Returns the Dockerfiles that the tests compare with Docker.
fn seeds() -> Vec<Vec<u8>> {
    let cases = include_str!("../../lab/tests/builds/cases.txt").split("\n=== ").skip(1);
    let files = cases.filter_map(|case| case.split("\n--- ").next()?.split_once('\n'));
    files.map(|(_, text)| text.as_bytes().to_vec()).collect()
}

fn check(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let last_line = text.rsplit(['\r', '\n']).find(|line| !line.is_empty()).unwrap_or_default();
    let quoted = last_line.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
    let labelled = planned(&format!("FROM scratch\nLABEL a=\"{quoted}\"")).expect("any text can be quoted");
    assert_eq!(labelled.config["config"]["Labels"]["a"], last_line);

    let plan = match planned(&text) {
        Ok(plan) => plan,
        Err(Error { lines, message }) => {
            let count = with_line_feeds(&text).split('\n').count();
            assert!(lines.first <= lines.last && lines.last as usize <= count, "{lines:?}: {message}");
            return false;
        }
    };
    // The builder uses all these positions without a check.
    for (at, stage) in plan.stages.iter().enumerate() {
        assert!(!matches!(stage.base, Source::Stage(base) if base >= at), "stage {at} needs a later one");
        assert!(stage.instructions.iter().filter_map(|instruction| instruction.step).eq(0..stage.steps.len()));
    }
    for (stage, step) in plan.history.iter().filter_map(|entry| entry.step) {
        assert!(step < plan.stages[stage].steps.len());
    }
    true
}

/// Plans a build, and supplies the images that it asks for.
fn planned(text: &str) -> Result<Plan, Error> {
    let platform = "linux/amd64".to_owned();
    let options = Options { target_platform: platform.clone(), build_platform: platform, ..Options::default() };
    let mut images = BTreeMap::new();
    loop {
        let wanted = match plan(text, &options, &images)? {
            Planned::Ready(plan) => return Ok(plan),
            Planned::NeedsImages(wanted) => wanted,
        };
        let known = images.len();
        for (name, _) in wanted {
            let image = json!({"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin", "A=a/b.c"]}});
            images.insert(name, image.as_object().cloned().unwrap_or_default());
        }
        assert!(images.len() > known, "the planner asks only for images that it has");
    }
}

fn check_patterns(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let Some((path, file)) = text.split_once('\n') else { return false };
    let Ok(patterns) = Patterns::new(&Patterns::lines(file)) else { return false };
    let is_excluded = patterns.excludes(path);
    for folder in path.match_indices('/').take(4).map(|(at, _)| &path[..at]) {
        let is_skipped = patterns.excludes(folder) && !patterns.may_include_below(folder);
        assert!(is_excluded || !is_skipped, "skipping {folder:?} loses {path:?}");
    }
    true
}
