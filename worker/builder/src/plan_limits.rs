//! Checks a plan against the limits of images and of the kernel, so that a build that cannot succeed runs no step.

use rswarm_dockerfile::{Action, ImageName, Plan, Source};
use rswarm_image::limits::{JSON_MAX, LAYERS_MAX, OLD_KERNEL_LAYERS_MAX};
use rswarm_types::arguments;
use serde_json::{Value, json};

use crate::build::Images;
use crate::failure::{Failure, Result};
use crate::limits::{HISTORY_ENTRY_BYTES, LAYER_ENTRY_BYTES};

/// The first version of Linux that mounts as many layers as an image may have.
const MANY_LAYERS_KERNEL: [u32; 2] = [6, 5];

pub fn check(plan: &Plan, images: &Images) -> Result<()> {
    let kernel = rustix::system::uname();
    let layers = check_steps(plan, |name| images[name].layers.len(), &kernel.release().to_string_lossy())?;
    check_config(plan, plan.base_image.as_ref().and_then(|name| images[name].document.get("history")), layers)
}

/// Returns the number of layers of the new image. `kernel` is a release such as `6.1.0-18-amd64`.
fn check_steps(plan: &Plan, layers_of: impl Fn(&ImageName) -> usize, kernel: &str) -> Result<usize> {
    let version = kernel.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    let is_old_kernel = version.lt(MANY_LAYERS_KERNEL);
    let mut of_stages: Vec<usize> = Vec::new();
    for stage in &plan.stages {
        let base = match &stage.base {
            Source::Scratch => 0,
            Source::Context(_) => 1,
            Source::Image(name) => layers_of(name),
            Source::Stage(position) => of_stages[*position],
        };
        let total = base + stage.steps.len();
        for (below, step) in (base..).zip(&stage.steps) {
            let problem = match &step.action {
                _ if below >= LAYERS_MAX => Some(format!(
                    "the stage would have {total} layers, but the maximum is {LAYERS_MAX}: combine some of its RUN, \
                     COPY, ADD and WORKDIR instructions"
                )),
                Action::Run(_) if is_old_kernel && below > OLD_KERNEL_LAYERS_MAX => Some(format!(
                    "this step would run on {below} layers, but Linux {kernel} mounts at most \
                     {OLD_KERNEL_LAYERS_MAX}: combine some of the instructions before it"
                )),
                Action::Run(run) => arguments::problem(&run.argv, run.env.iter().chain(&run.proxy_env), u64::MAX)
                    .map(|problem| format!("argument list too long: {problem}")),
                _ => None,
            };
            if let Some(problem) = problem {
                return Err(Failure::invalid(problem).at(step.lines));
            }
        }
        of_stages.push(total);
    }
    Ok(of_stages.pop().unwrap_or(0))
}

fn check_config(plan: &Plan, base_history: Option<&Value>, layers: usize) -> Result<()> {
    let history = plan.history.iter().map(|entry| json!(entry.created_by).to_string().len() + HISTORY_ENTRY_BYTES);
    let bytes = json!([plan.config, base_history]).to_string().len() + history.sum::<usize>();
    let bytes = (bytes + layers * LAYER_ENTRY_BYTES) as u64;
    if bytes > JSON_MAX {
        return Err(Failure::invalid(format!(
            "the image's config and history would have {} KiB, but the maximum is {} KiB: shorten the values of ENV, \
             LABEL and ARG; the history repeats all arguments for each RUN",
            bytes.div_ceil(1 << 10),
            JSON_MAX >> 10
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rswarm_dockerfile::{Options, Planned};

    use super::*;

    /// Returns the line and the message of the refusal.
    fn refusal(instructions: &str, kernel: &str) -> Option<(u32, String)> {
        let options = Options { build_platform: "linux/amd64".into(), ..Options::default() };
        let planned = rswarm_dockerfile::plan(&format!("FROM scratch AS a\n{instructions}"), &options, &[].into());
        let Ok(Planned::Ready(plan)) = planned else { panic!("{planned:?}") };
        let failure = check_steps(&plan, |_| 0, kernel).and_then(|layers| check_config(&plan, None, layers)).err()?;
        Some((failure.lines.unwrap_or_default().first, failure.message))
    }

    #[test]
    fn a_plan_beyond_a_limit_is_refused_with_its_line() {
        let copies = |count| "COPY a /\n".repeat(count);
        let long = "x".repeat(100_000);
        assert_eq!(refusal(&(copies(LAYERS_MAX - 1) + "RUN x"), "6.12.1"), None);
        assert_eq!(refusal(&(copies(200) + "RUN x\nCOPY a /"), "5.10.0-9-amd64"), None);
        for (instructions, kernel, line, words) in [
            (copies(300) + "FROM a\n" + &copies(300), "7.0", 502, "600 layers, but the maximum is 499"),
            (copies(201) + "RUN x", "6.1.0-18-amd64", 203, "mounts at most 200"),
            (format!("ENV A={long}{long}\nRUN x"), "7.0", 3, "variable A has 200002 bytes"),
            (format!("ARG A={long}\n{}", "RUN x\n".repeat(50)), "7.0", 0, "the maximum is 4096 KiB"),
        ] {
            let (at, message) = refusal(&instructions, kernel).expect(words);
            assert!(at == line && message.contains(words), "{at}: {message}");
        }
    }
}
