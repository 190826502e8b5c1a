//! Tests operations in running and stopped containers: additional processes, standard streams, files and ports.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use crate::support::{Lab, PATIENCE};
use rswarm_runtime::volume::{VolumeStore, VolumeWish, anonymous_name};
use rswarm_runtime::{
    AttachOrder, ContainerState, EnterOrder, Entered, ExecError, ExecOrder, Inward, NetNs, Outcome, Outward,
    WindowSize, WriteOrder,
};
use rswarm_types::host_access::ProcessorChange;
use rswarm_types::spec::{Mount, MountKind, Resources, ServiceSpec};
use rswarm_types::units::Bytes;
use tokio::time::timeout;

fn both() -> [Lab; 2] {
    [Lab::embedded(), Lab::runc()]
}

fn words(argv: &[&str]) -> Vec<String> {
    argv.iter().map(|word| (*word).to_owned()).collect()
}

fn shell(line: &str) -> ExecOrder {
    ExecOrder { argv: words(&["sh", "-c", line]), ..ExecOrder::default() }
}

async fn enter(lab: &Lab, id: &str, order: &EnterOrder) -> Entered {
    lab.runtime().enter(id, order).await.unwrap_or_else(|e| panic!("{id}: {e}"))
}

async fn next(entered: &mut Entered) -> Outward {
    timeout(PATIENCE, entered.outward.next()).await.expect("something is said").unwrap().expect("it goes on")
}

/// Reads output until it contains a text.
async fn until(entered: &mut Entered, text: &str) -> String {
    let mut said = String::new();
    while !said.contains(text) {
        match next(entered).await {
            Outward::Output(bytes) => said.push_str(&String::from_utf8_lossy(&bytes)),
            Outward::Started { .. } => {}
            other => panic!("{other:?} after {said:?}, before {text:?}"),
        }
    }
    said
}

/// Reads everything until the end, and returns stdout, stderr and the exit code.
async fn rest(entered: &mut Entered) -> (String, String, i32) {
    let (mut output, mut errors) = (Vec::new(), Vec::new());
    loop {
        match next(entered).await {
            Outward::Started { .. } => {}
            Outward::Output(bytes) => output.extend(bytes),
            Outward::Errors(bytes) => errors.extend(bytes),
            Outward::Ended(code) => {
                let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
                return (text(output), text(errors), code);
            }
        }
    }
}

async fn sleepers(lab: &Lab, id: &str) -> String {
    let look = words(&["sh", "-c", "cat /proc/[0-9]*/comm 2>/dev/null | grep -c sleep"]);
    let seen = lab.runtime().exec(id, look, Vec::new(), None, PATIENCE).await.unwrap();
    String::from_utf8(seen.output).unwrap().trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_gets_all_input_and_delivers_all_output() {
    for lab in both() {
        lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
        let order = ExecOrder { has_input: true, ..shell("cat; echo bad >&2; exit 7") };
        let mut entered = enter(&lab, "t", &EnterOrder::Run(order)).await;
        let text = "line\n".repeat(100_000);
        let (mut inward, sent) = (entered.inward, text.clone());
        let sending = async move {
            inward.send(&Inward::Input(sent.into_bytes())).await.unwrap();
            inward.send(&Inward::InputEnd).await.unwrap();
            inward
        };
        let sending = tokio::task::spawn(sending);
        let mut output = String::new();
        let code = loop {
            match timeout(PATIENCE, entered.outward.next()).await.unwrap().unwrap().unwrap() {
                Outward::Output(bytes) => output.push_str(std::str::from_utf8(&bytes).unwrap()),
                Outward::Errors(bytes) => assert_eq!(bytes, b"bad\n"),
                Outward::Ended(code) => break code,
                Outward::Started { tty } => assert!(!tty),
            }
        };
        assert_eq!((output.len(), code), (text.len(), 7));
        drop(sending.await.unwrap());
        let order = ExecOrder {
            env: words(&["A=1", "PATH=/bin"]),
            user: Some("web".to_owned()),
            dir: Some("/data".to_owned()),
            ..shell("pwd; id -u; echo $A-$HOSTNAME-$PATH; kill -9 $$")
        };
        let said = rest(&mut enter(&lab, "t", &EnterOrder::Run(order)).await).await;
        assert_eq!(said, ("/data\n33\n1-box-/bin\n".to_owned(), String::new(), 137));
        // The command line may have any length that Linux allows.
        let long = |count, length| {
            let arguments = std::iter::repeat_n("x".repeat(length), count);
            ExecOrder {
                argv: words(&["sh", "-c", "echo $#"]).into_iter().chain(arguments).collect(),
                ..ExecOrder::default()
            }
        };
        let said = rest(&mut enter(&lab, "t", &EnterOrder::Run(long(101, 10_000))).await).await;
        assert_eq!(said, ("100\n".to_owned(), String::new(), 0));
        // Errors name the wrong value and use Docker's exit codes.
        let in_folder = |dir: &str| ExecOrder { dir: Some(dir.to_owned()), ..shell("true") };
        let program = |name: &str| ExecOrder { argv: words(&[name]), ..ExecOrder::default() };
        for (order, named, code) in [
            (program("nope"), "\"nope\"", 127),
            (program("/etc/passwd"), "/etc/passwd", 126),
            (long(1, 131_072), "argument list too long: argument 4 has 131072 bytes", 126),
            (in_folder("/no/folder"), "\"/no/folder\": no such file or directory", 127),
            (in_folder("/etc/passwd"), "\"/etc/passwd\": not a directory", 126),
            (ExecOrder { user: Some("nobody-here".to_owned()), ..shell("true") }, "nobody-here", 0),
        ] {
            let error = enter(&lab, "t", &EnterOrder::Run(order)).await.outward.next().await.unwrap_err();
            let found = match &error {
                ExecError::CommandNotFound(_) => 127,
                ExecError::CommandNotExecutable(_) => 126,
                _ => 0,
            };
            assert!(found == code && error.to_string().contains(named), "{named}: {error:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_follows_the_window_size_and_its_process_ends_with_the_client() {
    for lab in both() {
        lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
        let terminal = Some(WindowSize { rows: 30, columns: 100 });
        let line = "busybox stty size; trap 'busybox stty size' WINCH; while :; do sleep 0.1; done";
        let order = ExecOrder { terminal, has_input: true, user: Some("web".to_owned()), ..shell(line) };
        let mut entered = enter(&lab, "t", &EnterOrder::Run(order)).await;
        assert_eq!(next(&mut entered).await, Outward::Started { tty: true });
        until(&mut entered, "30 100").await;
        // The shell starts to handle window changes slightly later.
        let resized = async {
            for rows in 41.. {
                entered.inward.send(&Inward::Window(WindowSize { rows, columns: 120 })).await.unwrap();
                if timeout(Duration::from_millis(500), until(&mut entered, " 120")).await.is_ok() {
                    return;
                }
            }
        };
        timeout(PATIENCE, resized).await.unwrap();
        drop(entered);
        let is_shell =
            |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sh\n");
        lab.until("the shell is gone", async || !lab.runtime().processes("t").unwrap().iter().any(is_shell)).await;

        let line = "read x; echo got $x; exit 3";
        let order = ExecOrder { terminal, has_input: true, ..shell(line) };
        let mut entered = enter(&lab, "t", &EnterOrder::Run(order)).await;
        entered.inward.send(&Inward::Input(b"this\r".to_vec())).await.unwrap();
        let (said, _, code) = rest(&mut entered).await;
        assert!(said.ends_with("got this\r\n") && code == 3, "{said:?} {code}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exec_survives_a_detach_and_ends_when_its_client_is_lost() {
    for lab in both() {
        lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
        let detached = ExecOrder { is_detached: true, ..shell("exec sleep 601") };
        let mut entered = enter(&lab, "t", &EnterOrder::Run(detached)).await;
        assert_eq!(next(&mut entered).await, Outward::Started { tty: false });
        drop(entered);
        let mut left = enter(&lab, "t", &EnterOrder::Run(shell("sleep 602"))).await;
        next(&mut left).await;
        left.inward.send(&Inward::Leave).await.unwrap();
        drop(left);
        let mut lost = enter(&lab, "t", &EnterOrder::Run(shell("exec sleep 603"))).await;
        next(&mut lost).await;
        lab.until("all run", async || sleepers(&lab, "t").await == "4").await;
        drop(lost);
        lab.until("the lost one is gone", async || sleepers(&lab, "t").await == "3").await;
        lab.runtime().kill("t").unwrap();
        lab.ended("t").await;
        lab.runtime().delete("t", true).await.unwrap();
        assert_eq!(lab.leftovers(), [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_privileged_exec_affects_only_its_own_process() {
    let lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    let line = "mount -t tmpfs x /tmp 2>/dev/null && echo mounted; grep -E 'CapEff|Seccomp:' /proc/self/status";
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    let own = own.lines().find(|line| line.starts_with("CapEff")).unwrap();
    for (is_privileged, expected) in [
        (false, "CapEff:\t00000000800425fb\nSeccomp:\t2\n".to_owned()),
        (true, format!("mounted\n{own}\nSeccomp:\t2\n")),
    ] {
        let order = ExecOrder { is_privileged, ..shell(line) };
        assert_eq!(rest(&mut enter(&lab, "t", &EnterOrder::Run(order)).await).await.0, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attached_client_gets_all_output_and_stdin_outlives_the_daemon() {
    for mut lab in both() {
        let open = |lab: &Lab, tty: bool, line: &str| {
            let mut service: ServiceSpec = lab.service(&["sh", "-c", line]);
            (service.task.container.open_stdin, service.task.container.tty) = (true, tty);
            service
        };
        let attach = |closes_input| EnterOrder::Attach(AttachOrder { has_input: true, closes_input, window: None });
        // The container exits before a client attaches.
        lab.runtime().await_reader("quick");
        let plan = lab.plan_of("quick", &open(&lab, false, "printf prompt; exit 4"), NetNs::None);
        lab.runtime().start(plan).await.unwrap();
        let said = rest(&mut enter(&lab, "quick", &attach(true)).await).await;
        assert_eq!(said, ("prompt".to_owned(), String::new(), 4));
        assert_eq!(lab.output("quick").await.0, ["prompt"]);

        for (id, tty) in [("pipe", false), ("tty", true)] {
            let service = open(&lab, tty, "while read x; do printf \"<$x>\"; done; exit 5");
            lab.runtime().start(lab.plan_of(id, &service, NetNs::None)).await.unwrap();
            let mut first = enter(&lab, id, &attach(false)).await;
            assert_eq!(next(&mut first).await, Outward::Started { tty });
            first.inward.send(&Inward::Input(b"one\n".to_vec())).await.unwrap();
            until(&mut first, "<one>").await;
            drop(first);
            lab.reopen().await;
            let mut second = enter(&lab, id, &attach(true)).await;
            next(&mut second).await;
            second.inward.send(&Inward::Input(b"two\n".to_vec())).await.unwrap();
            until(&mut second, "<two>").await;
            // Signal the end of the input. On a terminal, this is a key.
            let end = if tty { Inward::Input(vec![4]) } else { Inward::InputEnd };
            second.inward.send(&end).await.unwrap();
            assert_eq!(rest(&mut second).await.2, 5, "{id}");
            let Outcome::Exited(exit) = lab.ended(id).await else { panic!("{id} was lost") };
            assert_eq!(exit.code, 5);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn detaching_from_a_busy_container_blocks_no_other_client() {
    let lab = Lab::embedded();
    lab.runtime().start(lab.plan("t", &["yes", "talk"])).await.unwrap();
    for _ in 0..20 {
        let order = AttachOrder { has_input: false, closes_input: false, window: None };
        let mut entered = enter(&lab, "t", &EnterOrder::Attach(order)).await;
        until(&mut entered, "talk").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_copied_to_and_from_running_and_stopped_containers() {
    for lab in [Lab::embedded(), Lab::before_5_12().await] {
        files_go_in_and_out(lab).await;
    }
}

async fn files_go_in_and_out(lab: Lab) {
    let mut service = lab.service(&["sh", "-c", "echo mine > /v/note; exec sleep 600"]);
    let mount = Mount { kind: MountKind::Volume, target: "/v".to_owned(), ..Mount::default() };
    service.task.container.mounts = vec![mount];
    VolumeStore::open(lab.dir.path().join("volumes"))
        .unwrap()
        .create(&anonymous_name("t", "/v"), &VolumeWish::default())
        .unwrap();
    lab.runtime().start(lab.plan_of("t", &service, NetNs::None)).await.unwrap();
    lab.until("it wrote", async || {
        let read = lab.runtime().exec("t", words(&["cat", "/v/note"]), Vec::new(), None, PATIENCE).await.unwrap();
        read.output == b"mine\n"
    })
    .await;
    for is_running in [true, false] {
        if !is_running {
            lab.runtime().kill("t").unwrap();
            lab.ended("t").await;
        }
        let read = |path: &str| EnterOrder::ReadFiles { path: path.to_owned(), follows: false };
        let mut entered = enter(&lab, "t", &read("/v/note")).await;
        let mut archive = Vec::new();
        while let Outward::Output(bytes) = next(&mut entered).await {
            archive.extend(bytes);
        }
        for path in ["/v/copy", "/data/copy"] {
            let order = EnterOrder::WriteFiles(WriteOrder { path: path.to_owned(), ..WriteOrder::default() });
            let mut entered = enter(&lab, "t", &order).await;
            entered.inward.send(&Inward::Input(archive.clone())).await.unwrap();
            // The process may already have ended at the archive's end marker.
            let _ = entered.inward.send(&Inward::InputEnd).await;
            assert_eq!(next(&mut entered).await, Outward::Ended(0));
            assert!(rest(&mut enter(&lab, "t", &read(path)).await).await.0.contains("mine\n"), "{path}");
        }
        let error = enter(&lab, "t", &read("/nope")).await.outward.next().await.unwrap_err();
        assert_eq!(error.to_string(), "no such file or directory: /nope");
        // An archive is rejected if the caller disconnects before its end.
        let order = EnterOrder::WriteFiles(WriteOrder { path: "/data/half".to_owned(), ..WriteOrder::default() });
        let mut entered = enter(&lab, "t", &order).await;
        entered.inward.send(&Inward::Input(archive[..600].to_vec())).await.unwrap();
        drop(entered.inward);
        assert!(!matches!(entered.outward.next().await, Ok(Some(_))));
    }
    lab.runtime().delete("t", true).await.unwrap();
    assert_eq!(lab.leftovers(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_is_reached_from_inside() {
    let lab = Lab::embedded();
    let line = "while :; do busybox nc -l -p 7000 -e cat; done";
    lab.runtime().start(lab.plan("t", &["sh", "-c", line])).await.unwrap();
    let order = EnterOrder::Connect { port: 7_000 };
    let mut entered = loop {
        let mut entered = enter(&lab, "t", &order).await;
        // The server starts to listen slightly after the container's start.
        if let Ok(Some(Outward::Started { .. })) = entered.outward.next().await {
            break entered;
        }
    };
    entered.inward.send(&Inward::Input(b"echo".to_vec())).await.unwrap();
    until(&mut entered, "echo").await;
    entered.inward.send(&Inward::InputEnd).await.unwrap();
    assert_eq!(rest(&mut entered).await, (String::new(), String::new(), 0));
    let error = enter(&lab, "t", &EnterOrder::Connect { port: 1 }).await.outward.next().await.unwrap_err();
    assert!(error.to_string().contains("port 1 of the container: Connection refused"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_can_be_paused_resumed_and_given_new_limits() {
    let lab = Lab::embedded();
    let runtime = lab.runtime();
    runtime.start(lab.plan("t", &["sleep", "600"])).await.unwrap();
    assert_eq!(runtime.processes("t").unwrap().len(), 1);
    runtime.pause("t", true).await.unwrap();
    assert!(runtime.is_paused("t") && runtime.pause("t", true).await.is_err());
    let error = runtime.enter("t", &EnterOrder::Run(shell("true"))).await.err().unwrap();
    assert!(error.to_string().contains("is paused"), "{error}");
    runtime.pause("t", false).await.unwrap();
    assert!(!runtime.is_paused("t"));
    let limits = |memory| Resources { limit_memory: Bytes(memory), limit_pids: 50, ..Resources::default() };
    for memory in [64 << 20, 128 << 20, 32 << 20, 0] {
        runtime.limit("t", &limits(memory), &ProcessorChange::default()).unwrap();
        assert_eq!(runtime.usage("t").unwrap().memory_limit_bytes, memory);
    }
    assert_eq!(runtime.usage("t").unwrap().processes, 1);
    runtime.pause("t", true).await.unwrap();
    runtime.kill("t").unwrap();
    assert!(matches!(lab.ended("t").await, Outcome::Exited(exit) if exit.code == 137));
    assert!(!matches!(lab.state("t"), Some(ContainerState::Running { .. })) && runtime.usage("t").is_none());
}
