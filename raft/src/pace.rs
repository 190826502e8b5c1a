//! The engine's clock, which runs more slowly when the network between members is slow.
//!
//! The engine reads its heartbeat interval, election timeout and other time limits only at the start, and they are
//! meant for a local network. If an answer takes longer than a heartbeat, rswarm slows down the engine's whole clock.
//! All times then grow by the same factor.

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use rand::rngs::SmallRng;

use crate::seed;

/// Maximum slowness of the clock, which gives one heartbeat every five seconds.
pub const SLOWNESS_MAX: u32 = 40;

/// The engine's clock. All engines of the process share it, because openraft does not say which engine asks for the
/// time.
static CLOCK: RwLock<Clock> = RwLock::new(Clock { slowness: 1, set: None });

struct Clock {
    /// Number of real seconds per second of the engine's clock.
    slowness: u32,
    /// The real time and the engine's time when `slowness` was last set. `None` until the first use.
    set: Option<(tokio::time::Instant, Duration)>,
}

impl Clock {
    fn read(&self) -> Option<Duration> {
        let (at, shown) = self.set?;
        let now = tokio::time::Instant::now();
        // In tests, the clock can be reset to a time before the first use.
        Some(match at.checked_duration_since(now) {
            Some(before) if !before.is_zero() => shown.saturating_sub(before / self.slowness),
            _ => shown + now.duration_since(at) / self.slowness,
        })
    }
}

fn now() -> Duration {
    if let Some(now) = CLOCK.read().unwrap_or_else(PoisonError::into_inner).read() {
        return now;
    }
    let mut clock = CLOCK.write().unwrap_or_else(PoisonError::into_inner);
    // Start at a day instead of zero, because the engine also computes times before the start.
    let first = Duration::from_secs(24 * 3_600);
    clock.set.get_or_insert((tokio::time::Instant::now(), first));
    clock.read().unwrap_or(first)
}

/// Returns how many times more slowly than real time the engine's clock runs; 1 = real time.
pub fn slowness() -> u32 {
    CLOCK.read().unwrap_or_else(PoisonError::into_inner).slowness
}

/// Sets how many times more slowly than real time the clock runs, from 1 to [`SLOWNESS_MAX`]. Timers that are already
/// running do not change.
pub fn set_slowness(slowness: u32) {
    let now = now();
    let mut clock = CLOCK.write().unwrap_or_else(PoisonError::into_inner);
    *clock = Clock { slowness: slowness.clamp(1, SLOWNESS_MAX), set: Some((tokio::time::Instant::now(), now)) };
}

/// Converts a duration of the engine's clock to real time.
pub(crate) fn stretch(duration: Duration) -> Duration {
    duration.saturating_mul(slowness())
}

/// The runtime that openraft uses: tokio, with an adjustable clock and random numbers that can come from a seed.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

/// A time on the engine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PacedInstant(Duration);

impl openraft::Instant for PacedInstant {
    fn now() -> Self {
        Self(now())
    }

    fn checked_add(&self, by: Duration) -> Option<Self> {
        self.0.checked_add(by).map(Self)
    }

    fn checked_sub(&self, by: Duration) -> Option<Self> {
        self.0.checked_sub(by).map(Self)
    }
}

impl Add<Duration> for PacedInstant {
    type Output = Self;
    fn add(self, by: Duration) -> Self {
        Self(self.0 + by)
    }
}

impl AddAssign<Duration> for PacedInstant {
    fn add_assign(&mut self, by: Duration) {
        self.0 += by;
    }
}

impl Sub<Duration> for PacedInstant {
    type Output = Self;
    fn sub(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(by))
    }
}

impl Sub for PacedInstant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl SubAssign<Duration> for PacedInstant {
    fn sub_assign(&mut self, by: Duration) {
        *self = *self - by;
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = PacedInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Box the future, so that tokio's task code is compiled only once for the engine's many tasks.
        let future: Pin<Box<dyn Future<Output = T::Output> + Send>> = Box::pin(future);
        TokioRuntime::spawn(seed::inherited(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(stretch(duration))
    }

    fn sleep_until(deadline: PacedInstant) -> Self::Sleep {
        Self::sleep(deadline.0.saturating_sub(now()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(stretch(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: PacedInstant, future: F) -> Self::Timeout<R, F> {
        Self::timeout(deadline.0.saturating_sub(now()), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        seed::dice()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
