//! Reads and describes the history of a stack, and rolls a stack back.

use rswarm_api::{Wire, pb};
use rswarm_types::access::audit::FieldChange;
use rswarm_types::command::Fate;
use rswarm_types::history::{Deploy, DeployState, FATE_FIELD, IMAGE_FIELD, Origin, StackRollback};
use rswarm_types::settings::is_internal_label;
use tonic::Status;

use crate::daemon::{Daemon, reference, unreadable};
use crate::deploy::Hidden;
use crate::diff::Difference;
use crate::human::service_image;
use crate::plan::{Entry, sign};
use crate::shell;

/// Number of digits of a digest in a summary, as in the ids of images.
const DIGEST_DIGITS: usize = 12;

/// The history of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Oldest first. The specs have only their names and images.
    pub deploys: Vec<Deploy>,
    /// Number of the entry that a rollback without a number restores; 0 = there is none.
    pub previous: u64,
}

impl Daemon {
    /// Returns the history of a stack.
    ///
    /// # Errors
    /// If the stack does not exist, or the managers do not answer.
    pub async fn stack_history(&self, stack: &str) -> Result<History, Status> {
        let answer = self.read(reference(stack), |mut c, r| async move { c.get_stack_history(r).await }).await?;
        Ok(History { deploys: Wire::from_pb(answer.deploys).map_err(unreadable)?, previous: answer.previous })
    }

    /// Returns what [`Self::roll_back_stack`] would do, without the values that the sources hide.
    ///
    /// # Errors
    /// Returns the reason why the rollback would fail.
    pub async fn plan_stack_rollback(&self, rollback: &StackRollback) -> Result<pb::StackPlan, Status> {
        let mut plan = self.read(rollback.to_pb(), |mut c, r| c.plan_stack_rollback(r)).await?;
        Hidden::of_rollback(self, &rollback.name, plan.restores).await?.mask(&mut plan).map_err(unreadable)?;
        Ok(plan)
    }

    /// Restores an entry of a stack's history, without waiting for the tasks.
    ///
    /// # Errors
    /// Returns the reason why the cluster refuses the rollback or cannot answer.
    pub async fn roll_back_stack(&self, rollback: &StackRollback) -> Result<pb::StackAnswer, Status> {
        self.change(rollback.to_pb(), |mut c, r| async move { c.roll_back_stack(r).await }).await
    }
}

/// Returns the command line that restores an entry; 0 = the one before the last deploy.
pub fn command(stack: &str, to: u64) -> String {
    match to {
        0 => shell::command(&["stack", "rollback", stack]),
        _ => shell::command(&["stack", "rollback", "--to", &to.to_string(), stack]),
    }
}

/// Returns the cause of an entry: `deploy`, `rollback to 3` or `other changes`.
pub fn action(deploy: &Deploy) -> String {
    match deploy.origin {
        Origin::Deploy if deploy.is_auto_update => "auto-update".into(),
        Origin::Deploy if !deploy.commit.is_empty() => {
            format!("deploy of {}", rswarm_types::follow::short_commit(&deploy.commit))
        }
        Origin::Deploy => "deploy".into(),
        Origin::Rollback => format!("rollback to {}", deploy.restores),
        Origin::Other => "other changes".into(),
    }
}

/// Returns the verdict on a deploy with `--rollback-on-failure`. It is empty for other entries.
pub fn result(deploy: &Deploy) -> &'static str {
    match deploy.state {
        DeployState::Unwatched => "",
        DeployState::Watched => "in progress",
        DeployState::Succeeded => "succeeded",
        DeployState::RolledBack => "rolled back",
        DeployState::Failed => "failed",
        DeployState::Replaced => "replaced",
    }
}

/// Returns the services that an entry has changed, in the form of a plan. Images have their whole digests.
pub fn entries(deploy: &Deploy) -> Vec<Entry> {
    let mut all: Vec<Entry> = Vec::new();
    for FieldChange { object, field, before, after } in &deploy.changes {
        if field.strip_prefix("Label ").is_some_and(is_internal_label) {
            continue;
        }
        if field == FATE_FIELD {
            let fate = match after.as_str() {
                "created" => Fate::Created,
                "removed" => Fate::Removed,
                _ => Fate::Updated,
            };
            all.push(Entry::new(fate, "service", object));
        } else if let Some(entry) = all.iter_mut().find(|entry| entry.name == *object) {
            // The history has no values that are hidden from viewers.
            let after = if before.is_empty() && after.is_empty() { "changed" } else { after.as_str() };
            let side = |value: &str| if value.is_empty() { Vec::new() } else { vec![value.to_owned()] };
            entry.differences.push(Difference { field: field.clone(), before: side(before), after: side(after) });
        } else if let Some(last) = all.last_mut() {
            last.warnings.push(format!("{after} more changes of this deploy are not listed"));
        }
    }
    all
}

/// Describes the changes in one line: `~web (nginx:1.28@4f2a9c01b7e3, Replicas), -cache`.
pub fn summary(deploy: &Deploy) -> String {
    let prefix = format!("{}_", deploy.stack);
    let word = |difference: &Difference| match difference.after.first().filter(|_| difference.field == IMAGE_FIELD) {
        Some(image) => short_image(image),
        None => difference.field.clone(),
    };
    let of_service = |entry: &Entry| {
        let name = entry.name.strip_prefix(prefix.as_str()).unwrap_or(&entry.name);
        let words: Vec<String> = entry.differences.iter().map(word).collect();
        let list = if words.is_empty() { String::new() } else { format!(" ({})", words.join(", ")) };
        format!("{}{name}{list}", sign(entry.fate))
    };
    entries(deploy).iter().map(of_service).collect::<Vec<_>>().join(", ")
}

fn short_image(image: &str) -> String {
    let digits = image.split_once('@').and_then(|(_, digest)| digest.split_once(':'));
    let digits = digits.map(|(_, digits)| format!("@{}", digits.get(..DIGEST_DIGITS).unwrap_or(digits)));
    format!("{}{}", service_image(image), digits.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_grouped_by_service_with_short_digests_in_the_summary() {
        let image = format!("nginx:1.28@sha256:{}", "ab".repeat(32));
        let changes = [
            ["shop_cache", FATE_FIELD, "", "removed"],
            ["shop_web", FATE_FIELD, "", "updated"],
            ["shop_web", IMAGE_FIELD, "nginx:1.27", image.as_str()],
            ["shop_worker", FATE_FIELD, "", "created"],
            ["shop_worker", IMAGE_FIELD, "", "app"],
            ["shop_web", "Label com.docker.stack.image", "nginx:1.27", "nginx:1.28"],
            ["shop_web", "Variable KEY", "", ""],
            ["", "Further changes", "", "7"],
        ];
        let changes = changes.map(|texts| {
            let [object, field, before, after] = texts.map(str::to_owned);
            FieldChange { object, field, before, after }
        });
        let deploy = Deploy { stack: "shop".into(), changes: changes.into(), ..Deploy::default() };
        assert_eq!(summary(&deploy), "-cache, ~web (nginx:1.28@abababababab, Variable KEY), +worker (app:latest)");
        let all = entries(&deploy);
        assert_eq!(all[1].differences[0].after, [image]);
        assert_eq!(all[1].differences[1].after, ["changed"]);
        assert_eq!(all[2].warnings, ["7 more changes of this deploy are not listed"]);
    }
}
