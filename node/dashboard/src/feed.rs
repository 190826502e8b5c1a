//! Watches the cluster once for each token, and builds what the token's tabs show.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use rswarm_api::{pb, status};
use rswarm_client::Daemon;
use rswarm_types::TimestampMs;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Code, Status};

use crate::answers::{Answers, Wanted};
use crate::calls::{Call, explain};
use crate::limits::{
    ACTIONS_PER_USER_MAX, CALL_RETRY, CALL_TIMEOUT, DAEMON_TIMEOUT, FEED_LINGER, FEEDS_MAX, FEEDS_PER_USER_MAX,
    MIRROR_REST_FACTOR, RECONNECT_PAUSE, SOCKETS_PER_USER_MAX, VIEW_AGE_MAX,
};
use crate::mirror::Mirror;
use crate::pages;
use crate::scene::Scene;
use crate::view::Blank;

/// The user's context for actions, streams and terminals. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    /// Makes calls with the user's rights and in the user's name.
    pub daemon: Daemon,
    pub(crate) feed: Arc<Feed>,
}

impl Context {
    /// Returns the cluster as the user sees it.
    ///
    /// # Errors
    /// If the daemon has not sent it yet.
    pub fn mirror(&self) -> Result<Arc<Mirror>, Status> {
        let state = self.feed.state.borrow();
        let reason = state.lost.as_ref().map_or("the daemon has not answered yet", |lost| lost.reason.as_str());
        state.mirror.clone().ok_or_else(|| Status::unavailable(reason))
    }

    /// Returns the managers' time.
    pub fn now(&self) -> TimestampMs {
        self.feed.state.borrow().now()
    }

    /// Makes the pages repeat a call now, whatever the age of its answers.
    pub fn repeat<Q, A>(&self, call: &Call<Q, A>) {
        self.feed.expire(Some(call.name));
    }
}

/// The feeds by token. `None` stands for the rights of `rswarm ui`.
pub(crate) struct Feeds {
    by_token: Mutex<BTreeMap<Option<String>, Arc<Feed>>>,
    tasks: TaskTracker,
    closing: CancellationToken,
}

/// Everything that the tabs of one token share.
pub(crate) struct Feed {
    /// Cancelled when the token ends or the server closes.
    pub ended: CancellationToken,
    /// The kind and the name of the token's holder. Its feeds share `sockets` and `actions`.
    user: String,
    pub sockets: Arc<Semaphore>,
    pub actions: Arc<Semaphore>,
    daemon: Daemon,
    state: watch::Sender<State>,
    answers: Answers,
    screens: Mutex<Vec<Built>>,
    tasks: TaskTracker,
}

#[derive(Clone, Default)]
pub(crate) struct State {
    mirror: Option<Arc<Mirror>>,
    lost: Option<Lost>,
    /// The reason why the caller is denied access.
    denied: Option<String>,
    /// The managers' time minus this machine's.
    clock_offset_ms: i64,
    /// Counts the changes of this state and of the answers.
    generation: u64,
}

/// Since when and why the rows do not arrive.
#[derive(Clone, Serialize)]
struct Lost {
    since: u64,
    reason: String,
}

struct Built {
    url: String,
    generation: u64,
    at: Instant,
    screen: Arc<Value>,
}

impl State {
    fn now(&self) -> TimestampMs {
        TimestampMs(wall_ms().saturating_add_signed(self.clock_offset_ms))
    }
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

impl Feeds {
    pub fn new(tasks: TaskTracker, closing: CancellationToken) -> Self {
        Self { by_token: Mutex::default(), tasks, closing }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Option<String>, Arc<Feed>>> {
        self.by_token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the context of a token whose calls `daemon` makes. Starts a feed only if the token is valid.
    pub async fn context(self: &Arc<Self>, daemon: Daemon, token: Option<String>) -> Result<Context, Status> {
        let known = self.lock().get(&token).cloned();
        // A feed that has lost its stream would not notice that the token has ended.
        if let Some(feed) = known.filter(|feed| feed.state.borrow().lost.is_none()) {
            return Ok(Context { daemon, feed });
        }
        let mut user = String::new();
        if token.is_some() {
            let asked = daemon.control().get_caller(pb::Empty {});
            let caller = timeout(DAEMON_TIMEOUT, asked).await.map_err(|_| too_slow())??.into_inner();
            user = format!("{} {}", caller.kind, caller.name);
        }
        self.open(daemon, token, user)
    }

    /// Finds or starts the feed of a valid token. Users can sign in again and again, so their feeds share the limits.
    fn open(self: &Arc<Self>, daemon: Daemon, token: Option<String>, user: String) -> Result<Context, Status> {
        let mut feeds = self.lock();
        if let Some(feed) = feeds.get(&token) {
            return Ok(Context { daemon, feed: feed.clone() });
        }
        let (sockets, actions) = match feeds.values().find(|feed| feed.user == user) {
            Some(other) => (other.sockets.clone(), other.actions.clone()),
            None => (Arc::new(Semaphore::new(SOCKETS_PER_USER_MAX)), Arc::new(Semaphore::new(ACTIONS_PER_USER_MAX))),
        };
        if feeds.values().filter(|feed| feed.user == user).count() >= FEEDS_PER_USER_MAX {
            let Some(unused) = feeds.values().find(|feed| feed.user == user && !feed.is_used()).cloned() else {
                return Err(Status::resource_exhausted(format!(
                    "you already use {FEEDS_PER_USER_MAX} sessions; close the tabs of one"
                )));
            };
            feeds.retain(|_, feed| !Arc::ptr_eq(feed, &unused));
            unused.ended.cancel();
        }
        if feeds.len() >= FEEDS_MAX {
            return Err(Status::resource_exhausted(format!("this manager already serves {FEEDS_MAX} sessions")));
        }
        let feed = Arc::new(Feed {
            ended: self.closing.child_token(),
            user,
            sockets,
            actions,
            daemon: daemon.clone(),
            state: watch::Sender::new(State::default()),
            answers: Answers::default(),
            screens: Mutex::default(),
            tasks: self.tasks.clone(),
        });
        self.tasks.spawn(self.clone().keep(token.is_some(), feed.clone()));
        feeds.insert(token, feed.clone());
        Ok(Context { daemon, feed })
    }

    /// Runs a feed until its token ends, nobody uses it, or the server closes.
    async fn keep(self: Arc<Self>, is_session: bool, feed: Arc<Feed>) {
        let unused = async {
            sleep(FEED_LINGER).await;
            while feed.is_used() {
                sleep(FEED_LINGER).await;
            }
        };
        tokio::select! {
            () = feed.follow(is_session) => {}
            () = unused => {}
            () = feed.ended.cancelled() => {}
        }
        // The token may have a newer feed by now.
        self.lock().retain(|_, other| !Arc::ptr_eq(other, &feed));
        feed.ended.cancel();
    }
}

impl Feed {
    /// The table and the task that keeps the feed have one reference each.
    fn is_used(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 2
    }

    pub fn changes(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Makes the pages repeat the call with this name, or all calls whose answers an action can change.
    pub fn expire(&self, name: Option<&str>) {
        self.answers.expire(name);
        self.change(&mut |_| {});
    }

    /// Returns the `Screen` of `types/frame.ts` for a URL, and starts the calls that its page needs.
    pub fn screen(self: &Arc<Self>, url: &str) -> Arc<Value> {
        let state = self.state.borrow().clone();
        let screens = || self.screens.lock().unwrap_or_else(PoisonError::into_inner);
        screens().retain(|built| built.generation >= state.generation && built.at.elapsed() < VIEW_AGE_MAX);
        if let Some(built) = screens().iter().find(|built| built.url == url) {
            return built.screen.clone();
        }
        let at = Instant::now();
        let mut screen = json!({ "url": url, "frame": null, "view": null, "blank": null, "lost": state.lost });
        if let Some(mirror) = &state.mirror {
            let scene = Scene::new(mirror, &self.answers, url, state.now());
            screen["frame"] = json!(pages::frame::view(&scene));
            match pages::view(&scene) {
                Ok(view) => screen["view"] = view,
                Err(blank) => screen["blank"] = json!(blank),
            }
            for wanted in scene.into_wanted() {
                self.start(wanted, state.now());
            }
        } else if let Some(why) = &state.denied {
            screen["blank"] = json!(Blank::denied("You cannot see this cluster", why));
        }
        let screen = Arc::new(screen);
        screens().push(Built { url: url.to_owned(), generation: state.generation, at, screen: screen.clone() });
        screen
    }

    fn start(self: &Arc<Self>, wanted: Wanted, now: TimestampMs) {
        let Some(ticket) = self.answers.start(&wanted, now) else { return };
        let call = timeout(CALL_TIMEOUT, (wanted.run)(self.daemon.clone()));
        let feed = self.clone();
        self.tasks.spawn(async move {
            let Some(result) = feed.ended.run_until_cancelled(call).await else { return };
            let now = feed.state.borrow().now();
            feed.answers.finish(ticket, result.unwrap_or_else(|_| Err(too_slow())), now);
            feed.change(&mut |_| {});
        });
    }

    fn change(&self, change: &mut dyn FnMut(&mut State)) {
        self.state.send_modify(|state| {
            change(state);
            state.generation += 1;
        });
    }

    /// Keeps the mirror current. Returns when the token of a session has ended.
    async fn follow(&self, is_session: bool) {
        loop {
            let mut has_rows = false;
            let status = match self.watch(&mut has_rows).await {
                Ok(()) => Status::unavailable("the manager closed the connection"),
                Err(status) => status,
            };
            if is_session && status.code() == Code::Unauthenticated {
                return;
            }
            let reason = explain(&status);
            let is_denied = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied);
            if is_denied {
                self.answers.clear();
            }
            self.change(&mut |state| {
                let since = state.lost.as_ref().map_or_else(|| state.now().0, |lost| lost.since);
                state.lost = Some(Lost { since, reason: reason.clone() });
                if is_denied {
                    (state.mirror, state.denied) = (None, Some(reason.clone()));
                }
            });
            // A stream also ends when the rights only change. A refused call, however, goes into the audit log.
            sleep(if is_denied && !has_rows { CALL_RETRY } else { RECONNECT_PAUSE }).await;
        }
    }

    /// Reads one stream to its end. `has_rows` says whether anything has arrived.
    async fn watch(&self, has_rows: &mut bool) -> Result<(), Status> {
        let first = async {
            let mut stream = self.daemon.control().watch_cluster(pb::Empty {}).await?.into_inner();
            Ok::<_, Status>((stream.message().await?, stream))
        };
        let (mut next, mut stream) = timeout(DAEMON_TIMEOUT, first).await.map_err(|_| too_slow())??;
        let (mut mirror, mut rested_at) = (Mirror::default(), Instant::now());
        while let Some(rows) = next {
            let (clock_offset_ms, has_more) = (rows.wall.wrapping_sub(wall_ms()).cast_signed(), rows.has_more);
            mirror.apply(rows).map_err(status::from_wire)?;
            if has_more {
                next = timeout(DAEMON_TIMEOUT, stream.message()).await.map_err(|_| too_slow())??;
                continue;
            }
            // Indexing and copying take long in a large cluster, so they wait for the messages of a period of rest.
            if Instant::now() < rested_at
                && let Ok(message) = timeout_at(rested_at, stream.message()).await
            {
                next = message?;
                continue;
            }
            let began = Instant::now();
            mirror.finish();
            let had_other_rights = self.state.borrow().mirror.as_ref().is_some_and(|old| old.rights != mirror.rights);
            if had_other_rights {
                self.answers.clear();
            } else if !*has_rows {
                self.answers.expire(None);
            }
            *has_rows = true;
            self.change(&mut |state| {
                let mirror = Some(Arc::new(mirror.clone()));
                *state = State { mirror, lost: None, denied: None, clock_offset_ms, generation: state.generation };
            });
            rested_at = Instant::now() + began.elapsed() * MIRROR_REST_FACTOR;
            next = stream.message().await?;
        }
        Ok(())
    }
}

pub(crate) fn too_slow() -> Status {
    Status::deadline_exceeded("the daemon did not answer in time")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_sessions_of_one_user_share_the_limits() {
        let folder = tempfile::tempdir().unwrap();
        let daemon = Daemon::new(rswarm_client::socket_channel(&folder.path().join("none.sock")));
        let feeds = Arc::new(Feeds::new(TaskTracker::new(), CancellationToken::new()));
        let open = |token: usize, user: &str| feeds.open(daemon.clone(), Some(token.to_string()), user.to_owned());
        let mut own: Vec<Context> = (0..FEEDS_PER_USER_MAX).map(|token| open(token, "user ops").unwrap()).collect();
        assert_eq!(open(100, "user ops").err().map(|status| status.code()), Some(Code::ResourceExhausted));

        let other = open(200, "user dev").unwrap();
        let _tab = own[0].feed.sockets.clone().try_acquire_owned().unwrap();
        let free = [&own[1], &other].map(|context| context.feed.sockets.available_permits());
        assert_eq!(free, [SOCKETS_PER_USER_MAX - 1, SOCKETS_PER_USER_MAX]);

        let ended = own.pop().unwrap().feed.ended.clone();
        assert!(open(100, "user ops").is_ok() && ended.is_cancelled());
    }
}
