//! Runs the keeper and the real client against an authority that behaves like Boulder.

use std::sync::Arc;
use std::time::Duration;

use rswarm_types::edge::certificate::{Backoff, ManagedCertificate, Method};
use rswarm_types::edge::settings::AcmeSpec;
use serde_json::json;
use tokio::time::timeout;

use super::boulder::{Boulder, answer, http_date, problem};
use super::world::World;
use super::*;
use crate::acme::Acme;
use crate::acme::answer::Answer;
use crate::certificates::plan::HOUR;
use crate::status::Status;

struct Scene {
    world: Arc<World>,
    boulder: Arc<Boulder>,
}

fn play(domains: &str, run: impl AsyncFnOnce(&Scene)) {
    simulate(1, domains, async |world| run(&Scene { world: Arc::clone(world), boulder: Boulder::new(world) }).await);
}

impl Scene {
    /// Runs a new leader for some time.
    async fn lead(&self, time: Duration) {
        let acme = Acme::with_http(Arc::clone(&self.boulder) as _);
        timeout(time, keep(&self.world.leader(), &acme)).await.expect_err("the keeper never ends");
    }

    fn fault(&self, path: &'static str, answer: Answer) {
        self.boulder.lock().faults.push_back((path, Some(answer)));
    }

    fn settings(&self, change: impl FnOnce(&mut AcmeSpec)) {
        self.world.change(|fixture| fixture.settings(|edge| change(&mut edge.acme)));
    }

    fn add(&self, name: &str) {
        self.world.change(|fixture| fixture.service(&name.replace('.', "-"), &[&format!("rswarm.domain={name}")]));
    }

    fn status(&self, name: &str) -> Status {
        let (state, edge) = self.world.leader().view();
        status::certificates(&state, &edge, self.world.now()).into_iter().find(|(n, _)| *n == name).unwrap().1
    }

    #[track_caller]
    fn assert_served(&self, name: &str) {
        let status = self.status(name);
        assert_eq!((status.condition, status.detail.as_str()), (Condition::Serving, ""), "{name}");
    }

    #[track_caller]
    fn assert_failed(&self, name: &str, reason: &str) {
        let status = self.status(name);
        assert!(status.condition == Condition::Failed && status.detail.contains(reason), "{name}: {status:?}");
    }

    /// Returns the seconds between the requests whose path contains a text.
    fn gaps(&self, part: &str) -> Vec<u64> {
        self.boulder.times(part).windows(2).map(|pair| pair[1].since(pair[0]).as_secs()).collect()
    }

    fn put(&self, record: ManagedCertificate) {
        self.world.change(|fixture| fixture.must(Body::Edge(EdgeChange::SetCertificate(Box::new(record)))));
    }

    fn record(&self, name: &str) -> ManagedCertificate {
        self.world.lock().fixture.state.certificate(name).unwrap().as_ref().clone()
    }
}

fn limited(status: u16, retry_after: &str) -> Answer {
    problem(status, "rateLimited", "too many", &[("retry-after", retry_after)])
}

#[test]
fn each_step_is_sent_once_and_a_busy_order_is_read_when_the_authority_says() {
    for (name, method, records) in [("a.org", "http-01", 0), ("*.a.org", "dns-01", 1)] {
        play(name, async |scene| {
            scene.lead(MINUTE * 2).await;
            scene.assert_served(name);
            assert_eq!(scene.boulder.challenges(), [method]);
            let counts = ["newOrder", "finalize", "present", "cleanup"].map(|path| scene.boulder.times(path).len());
            assert_eq!(counts, [1, 1, records, records]);
        });
    }
    play("a.org", async |scene| {
        scene.fault("order", answer(200, &[("retry-after", "40")], json!({"status": "processing"})));
        scene.lead(MINUTE * 2).await;
        assert_eq!(scene.gaps("order/")[0], 40);
    });
}

#[test]
fn lost_answers_cause_no_failure_and_no_second_order_or_record() {
    play("*.a.org", async |scene| {
        scene
            .boulder
            .lock()
            .faults
            .extend(["newAccount", "newOrder", "challenge", "finalize"].map(|path| (path, None)));
        scene.lead(MINUTE * 2).await;
        scene.assert_served("*.a.org");
        assert_eq!(scene.boulder.times("present").len(), 1);
        let inner = scene.boulder.lock();
        assert_eq!((inner.accounts.len(), inner.orders.len(), inner.faults.len()), (1, 1, 0));
    });
}

#[test]
fn retry_after_is_honoured_in_both_forms_and_is_no_failure_of_the_challenge() {
    for status in [429, 503] {
        for seconds in [1, 30, 120, 7_200] {
            for value in [seconds.to_string(), http_date(START.after(Duration::from_secs(seconds + 1)))] {
                play("a.org", async |scene| {
                    scene.fault("newOrder", limited(status, &value));
                    scene.lead(Duration::from_secs(seconds + 30)).await;
                    scene.assert_served("a.org");
                    assert!((seconds..seconds + 3).contains(&scene.gaps("newOrder")[0]), "{status} {value}");
                    assert_eq!(scene.boulder.challenges(), ["http-01"]);
                });
            }
        }
    }
}

#[test]
fn a_limit_delays_one_name_and_an_overloaded_authority_delays_all() {
    for status in [429, 503] {
        play("a.org", async |scene| {
            scene.fault("newOrder", limited(status, "3600"));
            let add = async {
                sleep(MINUTE).await;
                scene.add("b.org");
            };
            tokio::join!(scene.lead(MINUTE * 3), add);
            scene.assert_failed("a.org", "too many");
            if status == 503 {
                scene.assert_failed("b.org", "too many");
                assert_eq!(scene.boulder.times("newOrder").len(), 1);
            } else {
                scene.assert_served("b.org");
            }
            scene.lead(HOUR).await;
            ["a.org", "b.org"].iter().for_each(|name| scene.assert_served(name));
        });
    }
}

#[test]
fn a_retry_by_the_user_ends_the_authoritys_delay() {
    play("a.org", async |scene| {
        scene.fault("newOrder", limited(503, "3600"));
        let retry = async {
            sleep(MINUTE).await;
            scene.put(ManagedCertificate { backoff: Some(Backoff::default()), ..scene.record("a.org") });
        };
        tokio::join!(scene.lead(MINUTE * 2), retry);
        scene.assert_served("a.org");
    });
}

#[test]
fn a_long_outage_delays_a_name_by_an_hour_at_most() {
    play("a.org", async |scene| {
        (0..1_000).for_each(|_| scene.fault("directory", answer(502, &[], "<html>")));
        scene.lead(DAY).await;
        scene.assert_failed("a.org", "502 Bad Gateway");
        scene.boulder.lock().faults.clear();
        scene.lead(HOUR + MINUTE).await;
        scene.assert_served("a.org");
        assert_eq!(scene.boulder.challenges(), ["http-01"]);
    });
}

#[test]
fn a_delay_ends_when_its_cause_or_its_authority_changes() {
    play("a.org", async |scene| {
        scene.fault("newOrder", limited(429, "86400"));
        scene.lead(MINUTE).await;
        scene.settings(|acme| acme.email = "me@a.org".into());
        scene.lead(MINUTE).await;
        scene.assert_failed("a.org", "too many");
    });
    let changes: [fn(&mut AcmeSpec); 2] =
        [|acme| acme.directory = "https://other.test/directory".into(), |acme| acme.challenge = None];
    for change in changes {
        play("a.org", async |scene| {
            scene.boulder.lock().blocked = vec!["tls-alpn-01"];
            scene.settings(|acme| acme.challenge = Some(Method::TlsAlpn01));
            scene.lead(HOUR * 3).await;
            scene.assert_failed("a.org", "cannot reach port 443");
            scene.boulder.lock().blocked.clear();
            scene.settings(change);
            scene.lead(MINUTE).await;
            scene.assert_served("a.org");
        });
    }
}

#[test]
fn a_dead_account_is_replaced_once_for_all_names() {
    for is_forgotten in [false, true] {
        play("a.org,b.org,c.org", async |scene| {
            // The orders are open when the account dies.
            scene.lead(Duration::from_secs(3)).await;
            assert_eq!(scene.boulder.lock().orders.len(), 3);
            let old = scene.boulder.lock().accounts[0].0.clone();
            match is_forgotten {
                true => scene.boulder.lock().accounts.clear(),
                false => scene.boulder.lock().accounts[0].1 = true,
            }
            scene.lead(MINUTE / 2).await;
            ["a.org", "b.org", "c.org"].iter().for_each(|name| scene.assert_served(name));
            let same: Vec<bool> = scene.boulder.lock().accounts.iter().map(|(key, _)| *key == old).collect();
            assert_eq!(same, if is_forgotten { vec![true] } else { vec![true, false] });
        });
    }
}

#[test]
fn a_refusal_for_another_reason_keeps_the_accounts_key() {
    for path in ["newAccount", "newOrder", "finalize"] {
        play("a.org", async |scene| {
            scene.fault(path, problem(403, "unauthorized", "not for you", &[]));
            scene.lead(MINUTE / 2).await;
            scene.assert_failed("a.org", "not for you");
            let key = || scene.world.lock().fixture.state.edge_keys().unwrap().accounts[0].key.clone();
            let before = key();
            scene.lead(MINUTE * 2).await;
            scene.assert_served("a.org");
            assert!(key() == before && scene.boulder.lock().accounts.len() == 1);
        });
    }
}

#[test]
fn the_error_of_a_challenge_is_shown_whatever_its_status() {
    for status in [None, Some("pending"), Some("invalid"), Some("processing")] {
        play("a.org", async |scene| {
            scene.boulder.lock().blocked = vec!["http-01"];
            scene.boulder.lock().failed_status = status;
            scene.lead(MINUTE / 2).await;
            scene.assert_failed("a.org", "cannot reach port 80 (http-01: connection refused)");
            // An authority that checks again by itself still finds the answer.
            let has_answer = scene.record("a.org").order.is_some_and(|order| order.proof.is_some());
            assert_eq!(has_answer, status == Some("processing"));
            if matches!(status, None | Some("pending")) {
                scene.lead(MINUTE * 2).await;
                scene.assert_served("a.org");
                assert_eq!(scene.boulder.challenges(), ["http-01", "tls-alpn-01"]);
            }
        });
    }
}

#[test]
fn every_part_of_an_error_is_shown() {
    let link = format!("https://ca.test/unpause?jwt={}", "x".repeat(700));
    let kind = "urn:ietf:params:acme:error:rejectedIdentifier";
    let failed_order = json!({"status": "invalid", "error": {"detail": "the signer is down"}});
    for (path, fault, shown) in [
        ("newOrder", problem(429, "rateLimited", &format!("paused; visit {link}"), &[]), link.as_str()),
        ("newOrder", answer(400, &[], json!({"type": kind})), "rejectedIdentifier"),
        ("newOrder", answer(400, &[], json!({"detail": "a", "subproblems": [{"detail": "policy"}]})), "a; policy"),
        ("newOrder", answer(403, &[], json!({"detail": "agree", "instance": link})), link.as_str()),
        ("newOrder", answer(403, &[], "blocked by the proxy"), "403 Forbidden: blocked by the proxy"),
        ("order", answer(200, &[], failed_order), "the signer is down"),
        ("authz", answer(200, &[], json!({"status": "revoked"})), "the authorization for the name is revoked"),
    ] {
        play("a.org", async |scene| {
            scene.fault(path, fault);
            scene.lead(MINUTE / 2).await;
            scene.assert_failed("a.org", shown);
        });
    }
}

#[test]
fn a_refusing_dns_hook_is_shown_and_the_next_challenge_gets_its_turn() {
    play("a.org", async |scene| {
        scene.boulder.lock().blocked = vec!["http-01", "tls-alpn-01"];
        scene.fault("present", answer(403, &[], "unknown zone"));
        scene.lead(HOUR).await;
        scene.assert_failed("a.org", "the DNS hook answers 403 Forbidden: unknown zone");
        scene.boulder.lock().blocked.clear();
        scene.lead(HOUR).await;
        scene.assert_served("a.org");
        assert_eq!(scene.boulder.challenges(), ["http-01", "tls-alpn-01", "http-01"]);
    });
}

#[test]
fn leaders_together_keep_within_300_orders_in_three_hours() {
    let names = ["a.org", "b.org", "c.org", "d.org", "e.org"];
    play(&names.join(","), async |scene| {
        let (order_times, directory) = (vec![START; 297], "https://ca.test/directory".into());
        scene.boulder.lock().order_times.clone_from(&order_times);
        scene.put(ManagedCertificate { name: "removed.org".into(), directory, order_times, ..Default::default() });
        for _ in 0..2 {
            scene.lead(HOUR).await;
            assert_eq!(scene.boulder.lock().orders.len(), 3);
        }
        scene.assert_failed("e.org", "300 certificates within three hours");
        assert_eq!(scene.status("e.org").next_attempt, Some(START.after(HOUR * 3)));
        scene.lead(HOUR + MINUTE).await;
        names.iter().for_each(|name| scene.assert_served(name));
    });
}

#[test]
fn renewal_information_is_read_again_when_the_authority_says() {
    play("a.org", async |scene| {
        let window = json!({"suggestedWindow": {"start": "2027-03-15T00:00:00Z", "end": "2027-03-16T00:00:00Z"}});
        for retry_after in ["90", "1", "999999999999999999999999"] {
            scene.fault("renewalInfo", answer(200, &[("retry-after", retry_after)], &window));
        }
        for status in [500, 500, 404, 200] {
            scene.fault("renewalInfo", answer(status, &[], "{}"));
        }
        scene.lead(DAY + HOUR * 19).await;
        assert_eq!(scene.gaps("renewalInfo"), [90, 60, 86_400, 60, 120, 21_600, 21_600, 21_600]);
        scene.assert_served("a.org");
    });
}
