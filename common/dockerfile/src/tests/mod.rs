//! Tests of whole Dockerfiles and of the public functions for patterns, modes and URLs.

mod files;
mod language;
mod properties;
mod refusals;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{Action, Copy, Error, Options, Plan, Planned, Run};

fn options() -> Options {
    Options { target_platform: "linux/amd64".into(), build_platform: "linux/amd64".into(), ..Options::default() }
}

fn with_args(args: &[(&str, &str)]) -> Options {
    Options { args: args.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(), ..options() }
}

/// Plans as the engine does, and also returns the images of each round. The image `triggers` has `ONBUILD` triggers.
fn rounds(text: &str, options: &Options) -> Result<(Plan, Vec<Vec<String>>), Error> {
    let (mut images, mut asked) = (BTreeMap::new(), Vec::new());
    loop {
        let wanted = match crate::plan(text, options, &images)? {
            Planned::Ready(plan) => return Ok((plan, asked)),
            Planned::NeedsImages(wanted) => wanted,
        };
        asked.push(wanted.iter().map(|(name, _)| format!("{} {}", name.reference, name.platform)).collect());
        for (name, _) in wanted {
            let mut image = json!({
                "architecture": name.platform.split('/').nth(1), "os": "linux", "docker_version": "20.10",
                "config": {"Env": ["PATH=/bin", "BASE=1"], "Cmd": ["sh"], "Hostname": "old", "Labels": null},
            });
            if name.reference == "triggers" {
                image["config"]["OnBuild"] = json!(["COPY --from=tools /t /t", "COPY --from=other /o /o", "ENV T=1"]);
            }
            assert!(images.insert(name, image.as_object().unwrap().clone()).is_none(), "asked twice for an image");
        }
    }
}

fn planned(text: &str) -> Plan {
    rounds(text, &options()).unwrap_or_else(|error| panic!("{text}: {error}")).0
}

/// Returns the defaults for containers after `instructions`.
fn config(instructions: &str) -> Value {
    planned(&format!("FROM base\n{instructions}")).config["config"].clone()
}

fn last_action(plan: &Plan) -> &Action {
    &plan.stages.last().unwrap().steps.last().unwrap().action
}

fn last_run(plan: &Plan) -> Run {
    let Action::Run(run) = last_action(plan) else { panic!("{plan:?}") };
    run.clone()
}

fn run(instructions: &str) -> Run {
    last_run(&planned(&format!("FROM base\n{instructions}")))
}

fn copy(instructions: &str) -> Copy {
    let plan = planned(&format!("FROM base\n{instructions}"));
    let Action::Copy(copy) = last_action(&plan) else { panic!("{plan:?}") };
    copy.clone()
}
