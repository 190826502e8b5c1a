//! Released versions write these texts. Add rows for new texts, but never change a row.

use super::*;

#[test]
fn released_errors_of_tasks_keep_their_meaning() {
    for (error, failure) in [
        ("container lost: the host restarted", TaskFailure::HostRestarted),
        ("unhealthy container: the health check exited with 1", TaskFailure::Unhealthy),
        ("task: non-zero exit (1)", TaskFailure::Exit),
        ("is held: cannot use /srv/db", TaskFailure::Held),
        ("No such image: web", TaskFailure::Other),
    ] {
        assert_eq!(TaskFailure::of_older(error), failure, "{error}");
    }
    let exited = Some("the health check exited with 1");
    for (error, words) in [
        ("unhealthy container: the health check exited with 1", (exited, None)),
        ("unhealthy container: the health check exited with 1: a: b", (exited, Some("a: b"))),
        ("unhealthy container: wget: refused", (None, Some("wget: refused"))),
    ] {
        assert_eq!(health_words(error), Some(words), "{error}");
    }
    assert_eq!(bare_error("task: non-zero exit (1)"), "non-zero exit (1)");
    assert_eq!(bare_error("No such image: web"), "No such image: web");
}

#[test]
fn released_errors_keep_their_causes() {
    for (error, cause) in [
        ("task: ran out of memory (exit 137)", Cause::OutOfMemory),
        ("No such image: web", Cause::NoImage),
        ("exec: \"-p\": executable file not found in $PATH", Cause::FlagAsProgram),
        ("exec: \"curl\": executable file not found in $PATH", Cause::NoProgram),
        ("stat /app: no such file or directory", Cause::NoFile),
        ("bind source path does not exist: /srv", Cause::NoBindSource),
        ("unhealthy container: the health check exited with 1", Cause::HealthCheck),
        ("unhealthy container: exec: \"curl\": executable file not found in $PATH", Cause::HealthCheckCannotStart),
        ("No space left on device (os error 28)", Cause::DiskFull),
        ("no space left on device (raft/log)", Cause::RaftDiskFull),
        ("cannot use /srv on node n1: the repository does not exist", Cause::NoRepository),
        ("the last changes cannot be read within the maximum pause of 1s", Cause::PauseTooLong),
        ("nginx has port 80, so the edge does not listen on it", Cause::EdgePortTaken),
        ("set up interface vx, whose UDP port no other program may have", Cause::VxlanPortTaken),
        ("Address already in use (os error 98)", Cause::VxlanPortTaken),
        ("another program owns the table", Cause::FirewallTableOwned),
    ] {
        assert!(cause.is_in(error) && !cause.is_in("task: non-zero exit (1)"), "{error}");
    }
}

#[test]
fn released_stop_reasons_keep_their_meaning() {
    for (text, reason) in [
        ("replaced by an update of the service", StopReason::Replaced),
        ("replaced by a rollback of the service", StopReason::Replaced),
        ("its volume db moves to node n3", StopReason::Volume),
        ("its volume db moves to node n3, because node n2 is drained", StopReason::VolumeDrained),
        ("node n2 is drained; its data stays there: db", StopReason::NodeDrained),
        ("node n2 is down", StopReason::NodeUnavailable),
        ("node n2 is down; waiting forever for it, since its data is there", StopReason::WaitsForData),
        ("waits for db (service_healthy)", StopReason::WaitsForServices),
        ("its update waits for db (service_healthy)", StopReason::UpdateWaitsForServices),
        ("the service was scaled down", StopReason::Other),
        ("", StopReason::Other),
    ] {
        assert_eq!(StopReason::of_older(text), reason, "{text}");
    }
}

#[test]
fn released_messages_of_updates_keep_their_meaning() {
    assert_eq!(UpdateResult::of_older("update rolled back with deploy 2 of its stack: x"), UpdateResult::RolledBack);
    let refused = "update paused x; it cannot be rolled back: y";
    assert_eq!(UpdateResult::of_older(refused), UpdateResult::Other);
    assert_eq!(before_rollback_refusal(refused), Some("update paused x"));
    assert_eq!(before_rollback_refusal("update completed"), None);
    let paused = "update paused due to failure or early termination of task 0000000000000000000000001";
    assert!(paused.ends_with(&due_to_task(TaskId(1))) && blames(paused, TaskId(1)) && !blames(paused, TaskId(2)));
}

#[test]
fn released_explanations_keep_their_meaning() {
    for (text, summary) in [
        ("failed on n2 5s ago: a: b", Summary::Failed { event: "failed on n2 5s ago", error: "a: b" }),
        ("was rejected by n2 5s ago: a", Summary::Failed { event: "was rejected by n2 5s ago", error: "a" }),
        ("was moved from n2 to n3 5s ago: node n2 is drained", Summary::Moved),
        ("waits for a node: none of 4 can run it", Summary::Waits),
        ("is unavailable: node n2 is down", Summary::Other),
    ] {
        assert_eq!(Summary::of(text), summary, "{text}");
    }
}

#[test]
fn released_texts_about_nodes_and_services_keep_their_meaning() {
    assert_eq!(MADE_ANEW, "the cluster was made anew without this manager");
    let users = payload_users("secret \"key\" is in use by the following services: web, db, and 2 more");
    assert_eq!(users, Some(("secret \"key\" is in use", vec!["web", "db"])));
    let db = Dependency { service: "db".into(), condition: Default::default() };
    assert!(lists_unmet("waits for queue (service_healthy), db (service_started)", &db));
    assert!(!lists_unmet("waits for my_db (service_started), db (service_healthy)", &db));
    assert_eq!(fast_path_summary(2, "6 nodes"), "2 of 6 nodes");
    assert_eq!(["2 of 6 nodes, 1 of 15 pairs", "0 of 6 nodes", ""].map(has_fast_path), [true, false, false]);
}
