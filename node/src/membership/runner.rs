//! Runs the core of [`crate::life`]: waits for events, lets the core decide, and has its steps carried out.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rswarm_manager::in_step;
use tokio::time::sleep;

use crate::life::{Event, Facts, Life, MembershipError, State, Step, next};

/// The surroundings of the core. There are two implementations: the daemon's and the simulator's.
pub trait Shell: Send {
    /// Returns what is true now.
    fn facts(&mut self) -> Facts;

    /// Waits for the next event.
    ///
    /// # Cancel safety
    ///
    /// Events that were not returned come with the next call.
    fn event(&mut self) -> BoxFuture<'_, Event>;

    /// Carries out a step. For a step that runs in the background, returns as soon as it has started.
    ///
    /// # Errors
    ///
    /// Returns why the step failed.
    fn carry_out(&mut self, step: Step) -> BoxFuture<'_, Result<(), MembershipError>>;

    /// Shows the current state to the rest of the program.
    fn publish(&mut self, life: &Life);
}

/// Runs the core until the daemon stops.
pub async fn run(shell: &mut dyn Shell) {
    let (mut life, mut event) = (Life::default(), Event::Woken);
    loop {
        let facts = shell.facts();
        let steps;
        (life, steps) = next(life, event, &facts);
        shell.publish(&life);
        event = if !steps.is_empty() {
            carry_out(shell, steps).await
        } else if life.state == State::Stopping {
            return;
        } else {
            let pause = life.wakes_at_ms().map(|at| Duration::from_millis(at.saturating_sub(facts.now_ms)));
            wait(shell, pause).await
        };
    }
}

async fn carry_out(shell: &mut dyn Shell, steps: Vec<Step>) -> Event {
    for step in steps {
        if let Err(why) = shell.carry_out(step).await {
            return Event::Failed(Arc::new(why));
        }
    }
    Event::Done
}

async fn wait(shell: &mut dyn Shell, pause: Option<Duration>) -> Event {
    let timer = async {
        match pause {
            Some(pause) => sleep(in_step(pause)).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        event = shell.event() => event,
        () = timer => Event::Woken,
    }
}
