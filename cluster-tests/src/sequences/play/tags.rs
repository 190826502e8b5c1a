//! The steps for the stacks whose tag moves. After each command that succeeds, the digest that it has named must run.

use std::collections::BTreeMap;

use super::{LOOK, Player, Verdict, fault};
use crate::sequences::Command;
use crate::sequences::tags::{PROJECT, SERVICES, TagVerb, Weather};

/// Number of looks that cover a slow download, or a node's retries until it gives up.
const LOOKS_MAX: usize = 100;

/// The digests that the simulated user expects for the moving tag.
#[derive(Default)]
pub(super) struct Versions {
    pub weather: Weather,
    /// The digest in the registry.
    pushed: Option<String>,
    /// A pull that no `up` has used yet.
    pulled: Option<String>,
    /// The digest that each stack's last command has named. The project keeps it while it is down.
    named: BTreeMap<&'static str, String>,
    /// The digest before the last change of the stack with Swarm's meaning.
    previous: Option<String>,
    is_project_down: bool,
}

impl Player<'_> {
    pub(super) async fn use_tag(&mut self, verb: TagVerb) -> Verdict {
        if verb == TagVerb::Push || self.user.tags.pushed.is_none() {
            self.user.tags.pushed = self.administer(Command::Tag(TagVerb::Push)).await;
        }
        // An update that has paused is in the history too, so the user would not know the target of this rollback.
        if verb == TagVerb::Push || verb == TagVerb::RollBack && self.user.tags.previous.is_none() {
            return Ok(());
        }
        let weather = std::mem::take(&mut self.user.tags.weather);
        self.set_weather(weather).await;
        let has_arrived = self.type_and_watch(verb, weather).await?;
        self.set_weather(Weather::Fine).await;
        if !has_arrived {
            // Repeating a deploy resumes its update.
            let again = if verb.stack() == PROJECT { TagVerb::Up } else { TagVerb::Deploy };
            self.type_and_watch(again, Weather::Fine).await?;
            self.user.tags.previous = None;
        }
        Ok(())
    }

    async fn set_weather(&mut self, weather: Weather) {
        self.administer(Command::SetWeather(weather)).await;
    }

    /// Returns whether the command has had its effect. `status` must report it otherwise.
    async fn type_and_watch(&mut self, verb: TagVerb, weather: Weather) -> Result<bool, crate::invariants::Violation> {
        let (stack, tags) = (verb.stack(), &self.user.tags);
        let was_up = verb.stack() == SERVICES || !tags.is_project_down;
        let ran = was_up && !self.digests(stack).await.is_empty();
        let Some(said) = self.administer(Command::Tag(verb)).await else { return Ok(true) };
        let tags = &mut self.user.tags;
        let (old, has_warned) = (tags.named.get(stack).cloned(), said.contains("warning"));
        let wanted = match verb {
            TagVerb::Push | TagVerb::Pull => {
                tags.pulled.clone_from(&tags.pushed);
                return Ok(true);
            }
            TagVerb::Down => {
                tags.is_project_down = true;
                return Ok(true);
            }
            TagVerb::Up if old.is_some() => tags.pulled.take().or(old.clone()),
            TagVerb::RollBack => tags.previous.take(),
            TagVerb::Up | TagVerb::UpAlways | TagVerb::Deploy if has_warned => old.clone(),
            TagVerb::Up | TagVerb::UpAlways | TagVerb::Deploy if weather == Weather::Down => {
                fault("silent look-up", &said, "a warning or an error, because the registry is down")?;
                None
            }
            TagVerb::Up | TagVerb::UpAlways | TagVerb::Deploy => tags.pushed.clone(),
        };
        let Some(wanted) = wanted else {
            // The stack has no digest, and the warning has said that each node chooses for itself.
            self.administer(Command::RemoveStack(stack)).await;
            return Ok(true);
        };
        match stack {
            PROJECT => (tags.pulled, tags.is_project_down) = (None, false),
            _ if old.as_ref() != Some(&wanted) && verb != TagVerb::RollBack => tags.previous = old,
            _ => {}
        }
        tags.named.insert(stack, wanted.clone());
        self.watch(stack, &wanted, weather, ran).await
    }

    /// Waits until only `wanted` runs. A stack that `ran` before may lack a task only for the moment of a restart.
    async fn watch(
        &mut self,
        stack: &'static str,
        wanted: &str,
        weather: Weather,
        ran: bool,
    ) -> Result<bool, crate::invariants::Violation> {
        let (mut running, mut empty_looks) = (Vec::new(), 0);
        for _ in 0..LOOKS_MAX {
            running = self.digests(stack).await;
            if running == [wanted] {
                return Ok(true);
            }
            empty_looks = if running.is_empty() { empty_looks + 1 } else { 0 };
            if ran && weather != Weather::Fine && empty_looks > 5 && self.has_all_nodes() {
                fault(
                    "stopped too early",
                    &format!("{stack} has no task"),
                    "the old task runs until the new image is there",
                )?;
            }
            self.stage.sleep(LOOK).await;
        }
        let is_reported = self.stage.problems().await.iter().any(|problem| problem.contains(stack));
        let has_excuse = matches!(weather, Weather::Limited | Weather::Down) || !self.has_all_nodes();
        if !is_reported || !has_excuse {
            fault("wrong image", &format!("{stack} runs {running:?}"), wanted)?;
        }
        Ok(false)
    }

    /// Returns whether no step has taken a node away, so that a task can stay where it is.
    fn has_all_nodes(&self) -> bool {
        self.user.drained.is_empty() && !self.user.may_be_stuck
    }

    async fn digests(&self, stack: &'static str) -> Vec<String> {
        let list = self.stage.run(&Command::ListDigests(stack).into()).await.unwrap_or_default();
        list.lines().map(str::to_owned).collect()
    }

    /// Checks that no other step has changed a version, and removes the stacks.
    pub(super) async fn remove_tagged_stacks(&mut self) -> Verdict {
        for (stack, wanted) in std::mem::take(&mut self.user.tags.named) {
            let running = self.digests(stack).await;
            if running.iter().any(|digest| *digest != wanted) && !self.stage.problems().await.concat().contains(stack) {
                return fault("wrong image", &format!("{stack} runs {running:?}"), &wanted);
            }
            self.administer(Command::RemoveStack(stack)).await;
        }
        Ok(())
    }
}
