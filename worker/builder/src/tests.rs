//! Tests of whole builds without a worker. A `RUN` step stops where it asks for its network: it holds all its locks by
//! then, and the test decides when it fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use rswarm_api::pb;
use rswarm_api::pb::build_context::{Folder, Source};
use rswarm_api::pb::build_input::Input;
use rswarm_api::pb::build_output::Output;
use rswarm_api::pb::channel_message::{Entries, FilePart, FileParts, Message};
use rswarm_image::{ImageStore, RegistryPolicy};
use rswarm_runtime::{Backend, Defaults, Runtime, RuntimeConfig};
use rswarm_types::NodeId;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::failure::Failure;
use crate::limits::RUNS_AT_ONCE;
use crate::this_node::ThisNode;
use crate::{Builder, BuilderConfig, CACHE_AGE_DEFAULT};

const DEADLINE: Duration = Duration::from_secs(60);
const NO_NETWORK: &str = "the test has no network";
const RUN: &str = "RUN [\"/a\"]";
const COPY: &str = "COPY . /";

/// Files by name, each with its content and the time of its last change.
type Files = BTreeMap<&'static str, (&'static str, i64)>;

struct Node {
    builder: Builder,
    stop: CancellationToken,
    folder: tempfile::TempDir,
}

/// A running build, as its client sees it.
struct Started {
    input: mpsc::UnboundedSender<pb::BuildInput>,
    output: BoxStream<'static, pb::BuildOutput>,
    /// One item for each step that asks for a network. Dropping the item lets the step fail.
    steps: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("the build makes progress")
}

impl Node {
    fn new() -> Self {
        let (folder, stop) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let path = |name: &str| folder.path().join(name);
        let runtime = Runtime::open(RuntimeConfig {
            containers_dir: path("containers"),
            run_dir: path("shim"),
            cgroup_parent: "/rswarm-builder-tests".into(),
            backend: Backend::Embedded,
            defaults: Defaults::default(),
            log_driver: Default::default(),
            user_map: None,
            exe: std::env::current_exe().unwrap(),
        });
        let builder = Builder::open(BuilderConfig {
            data_dir: path("data"),
            run_dir: path("run"),
            runtime: runtime.unwrap(),
            images: ImageStore::open(&path("images"), RegistryPolicy::default()).unwrap(),
            daemon: rswarm_client::Daemon::new(rswarm_client::socket_channel(&path("none.sock"))),
            cache_bytes_max: None,
            cache_age_max: CACHE_AGE_DEFAULT,
            tasks: TaskTracker::new(),
            stop: stop.clone(),
        });
        Self { builder: builder.unwrap(), stop, folder }
    }

    fn build(&self, instruction: &str) -> Started {
        let ((asks, steps), (input, inputs)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let open_network = move |_, _| {
            let (step, released) = oneshot::channel();
            asks.send(step).unwrap();
            released.map(|_| Err(Failure::new(NO_NETWORK))).boxed()
        };
        let here = ThisNode {
            id: NodeId(0),
            cluster_images: Arc::new(|| None),
            open_network: Arc::new(open_network),
            note_kill: Arc::new(|_| ()),
        };
        let folder = Folder { name: "context".into(), key: "laptop".into() };
        let request = pb::BuildRequest {
            context: Some(pb::BuildContext { source: Some(Source::Folder(folder)) }),
            dockerfile: Some(format!("FROM scratch\n{instruction}\n").into()),
            dockerignore: Some(Default::default()),
            keeps_image: true,
            ..Default::default()
        };
        let output = self.builder.start(here, request, UnboundedReceiverStream::new(inputs).boxed(), true);
        Started { input, output, steps }
    }
}

impl Started {
    /// Skips messages until `pick` accepts one.
    async fn until<T>(&mut self, pick: impl Fn(&Output) -> Option<T>) -> T {
        loop {
            let output = in_time(self.output.next()).await.and_then(|message| message.output).unwrap();
            if let Some(found) = pick(&output) {
                return found;
            }
            assert!(!matches!(output, Output::Result(_) | Output::Failure(_)), "the build has ended: {output:?}");
        }
    }

    /// Waits until a step has its locks.
    async fn runs(&mut self) -> oneshot::Sender<()> {
        in_time(self.steps.recv()).await.expect("a step runs")
    }

    /// Waits until the build says what it waits for, and checks that its step does not run.
    async fn waits_for(&mut self, what: &str) {
        let expected = format!("waiting for {what}\n");
        self.until(|output| matches!(output, Output::Log(log) if log.data == expected.as_bytes()).then_some(())).await;
        assert!(self.steps.is_empty());
    }

    async fn failure(&mut self) -> String {
        self.until(|output| if let Output::Failure(failure) = output { Some(failure.message.clone()) } else { None })
            .await
    }

    fn answer(&self, id: u32, message: Message) {
        let input = Input::Channel(pb::ChannelMessage { id, message: Some(message) });
        self.input.send(pb::BuildInput { input: Some(input) }).unwrap();
    }

    /// Lists the files of the context. Returns the channel, and the positions of the files that the node asks for.
    async fn list(&mut self, files: &Files) -> (u32, Vec<u32>) {
        let id = self.until(|output| if let Output::Open(open) = output { Some(open.id) } else { None }).await;
        let entry = |(name, (content, changed_ns)): (&&'static str, &(&str, i64))| pb::ContextEntry {
            path: (*name).into(),
            mode: 0o100_644,
            size: content.len() as u64,
            changed_ns: *changed_ns,
            ..Default::default()
        };
        self.answer(id, Message::Entries(Entries { entries: files.iter().map(entry).collect(), is_last: true }));
        let wanted = self.until(|output| match output {
            Output::Channel(pb::ChannelMessage { message: Some(Message::Wanted(wanted)), .. }) => {
                Some(wanted.entries.clone())
            }
            Output::Channel(pb::ChannelMessage { message: Some(Message::End(_)), .. }) => Some(Vec::new()),
            _ => None,
        });
        (id, wanted.await)
    }

    fn send(&self, id: u32, entry: u32, data: &'static str, is_last: bool) {
        self.answer(id, Message::File(FileParts { parts: vec![FilePart { entry, data: data.into(), is_last }] }));
    }

    /// Serves the whole context. Returns the files that were transferred, and the id of the image.
    async fn complete(mut self, files: &Files) -> (Vec<&'static str>, String) {
        let (id, wanted) = self.list(files).await;
        let mut sent = Vec::new();
        for position in wanted {
            let (name, (content, _)) = files.iter().nth(position as usize).unwrap();
            self.send(id, position, content, true);
            sent.push(*name);
        }
        (
            sent,
            self.until(|output| if let Output::Result(result) = output { Some(result.id.clone()) } else { None }).await,
        )
    }
}

#[tokio::test]
async fn builds_leave_no_layer_that_was_pruned_while_they_ran() {
    fn has_file(path: &std::path::Path) -> bool {
        path.ends_with("copied")
            || std::fs::read_dir(path).is_ok_and(|all| all.flatten().any(|entry| has_file(&entry.path())))
    }
    let node = Node::new();
    let is_left_by_prune = || {
        node.builder.prune(&pb::PruneBuildCacheRequest::default()).unwrap();
        has_file(&node.folder.path().join("images/layers"))
    };
    let mut build = node.build(&format!("{COPY}\n{RUN}"));
    let (id, _) = build.list(&Files::from([("copied", ("text", 1))])).await;
    build.send(id, 0, "text", true);
    let step = build.runs().await;
    assert!(is_left_by_prune());
    drop(step);
    assert_eq!(build.failure().await, NO_NETWORK);
    assert!(!is_left_by_prune());
}

#[tokio::test]
async fn builds_take_turns_at_the_same_step_and_run_different_steps_together() {
    let node = Node::new();
    let mut first = node.build(RUN);
    let step = first.runs().await;
    let mut second = node.build(RUN);
    second.waits_for("another build that runs the same step").await;
    node.build("RUN [\"/other\"]").runs().await;
    // Nobody reads the messages of the first build, as with a suspended client.
    drop(step);
    second.runs().await;
    assert_eq!(first.failure().await, NO_NETWORK);
}

#[tokio::test]
async fn builds_release_their_locks_when_the_client_leaves_or_the_daemon_stops() {
    let node = Node::new();
    let mut build = node.build(RUN);
    let mut step = build.runs().await;
    for closes_input in [true, false] {
        let mut next = node.build(RUN);
        next.waits_for("another build that runs the same step").await;
        let mut last = std::mem::replace(&mut build, next);
        match closes_input {
            true => last.input = mpsc::unbounded_channel().0,
            false => last.output = futures::stream::empty().boxed(),
        }
        in_time(step.closed()).await;
        step = build.runs().await;
    }
    node.stop.cancel();
    assert!(build.failure().await.contains("the daemon stops"));
    in_time(step.closed()).await;
}

#[tokio::test]
async fn builds_wait_for_a_locked_cache_but_not_for_a_shared_or_private_one() {
    let node = Node::new();
    for sharing in ["locked", "shared", "private"] {
        let run = |program| format!("RUN --mount=type=cache,target=/{sharing},sharing={sharing} [\"/{program}\"]");
        let mut first = node.build(&run("a"));
        let _step = first.runs().await;
        let mut second = node.build(&run("b"));
        if sharing == "locked" {
            second.waits_for("another step that uses the cache /locked").await;
            drop(first);
        }
        second.runs().await;
    }
}

#[tokio::test]
async fn builds_wait_for_a_free_slot_of_the_node() {
    let (node, mut running) = (Node::new(), Vec::new());
    for number in 0..RUNS_AT_ONCE {
        let mut build = node.build(&format!("RUN [\"/{number}\"]"));
        running.push((build.runs().await, build));
    }
    let mut last = node.build(RUN);
    last.waits_for(&format!("one of the {RUNS_AT_ONCE} steps that run on this node")).await;
    running.pop();
    last.runs().await;
}

#[tokio::test]
async fn builds_transfer_only_changed_files_and_forget_removed_ones() {
    let node = Node::new();
    let mut files = Files::from([("a", ("one", 1)), ("b", ("two", 1))]);
    let (sent, first) = node.build(COPY).complete(&files).await;
    assert_eq!(sent, ["a", "b"]);
    assert_eq!(node.build(COPY).complete(&files).await, (vec![], first.clone()));
    files.extend([("b", ("TWO", 2)), ("c", ("three", 1))]);
    let (sent, second) = node.build(COPY).complete(&files).await;
    assert!(sent == ["b", "c"] && second != first, "{sent:?}");
    files.remove("c");
    files.insert("b", ("two", 3));
    assert_eq!(node.build(COPY).complete(&files).await, (vec!["b"], first));
}

#[tokio::test]
async fn builds_never_use_a_file_whose_transfer_was_interrupted() {
    let node = Node::new();
    let files = Files::from([("a", ("one", 1)), ("b", ("two", 1))]);
    let mut broken = node.build(COPY);
    let (id, _) = broken.list(&files).await;
    broken.send(id, 0, "one", true);
    // The size is right, and only the end is missing.
    broken.send(id, 1, "TWO", false);
    broken.answer(id, Message::Error("b has changed".into()));
    assert_eq!(broken.failure().await, "b has changed");
    assert_eq!(node.build(COPY).complete(&files).await.0, ["b"]);
}
