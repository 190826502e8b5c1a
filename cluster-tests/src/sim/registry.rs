//! A simulated registry with one tag, which moves.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rswarm_types::image_fetch::FetchState;
use rswarm_worker::host::FetchFailure;
use tokio::time::sleep;

use super::host::lock;
use crate::sequences::tags::{TAG, Weather};

const SLOW_DOWNLOAD: Duration = Duration::from_secs(45);

/// Clones share the registry.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    pushes: u64,
    weather: Weather,
}

impl Registry {
    /// Moves the tag, and returns its new digest.
    pub fn push(&self) -> String {
        let mut state = lock(&self.0);
        state.pushes += 1;
        digest(state.pushes)
    }

    pub fn set_weather(&self, weather: Weather) {
        lock(&self.0).weather = weather;
    }

    /// Returns the tag's digest.
    pub fn look_up(&self) -> Result<String, String> {
        let state = lock(&self.0);
        if state.weather == Weather::Down { Err("cannot reach the registry".into()) } else { Ok(digest(state.pushes)) }
    }

    /// Downloads an image. Those of other registries arrive at once.
    pub async fn download(&self, image: &str) -> Result<(), FetchFailure> {
        let weather = lock(&self.0).weather;
        match weather {
            _ if !image.starts_with(TAG) => {}
            Weather::Fine => {}
            Weather::Slow => sleep(SLOW_DOWNLOAD).await,
            Weather::Limited | Weather::Down => {
                return Err(FetchFailure { state: FetchState::Retrying, text: format!("the registry is {weather:?}") });
            }
        }
        Ok(())
    }
}

fn digest(push: u64) -> String {
    format!("sha256:{push:064x}")
}
