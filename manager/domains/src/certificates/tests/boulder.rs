//! An authority that behaves like Boulder, the server of Let's Encrypt, in virtual time. It is also the DNS hook.
//!
//! Unlike Pebble, it lists no orders but reuses open ones, shows a challenge as pending while it checks it, refuses a
//! second request for it, signs in the background, and limits new orders.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rcgen::CertificateSigningRequestParams;
use reqwest::{Method, StatusCode, Url};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use rswarm_types::TimestampMs;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::world::World;
use crate::acme::answer::Answer;
use crate::acme::connection::Http;
use crate::acme::hashed;
use crate::certificates::plan::{DAY, HOUR};
use crate::certificates::{AcmeError, Cluster as _, ErrorKind};
use crate::pki;

const CHECK_TIME: Duration = Duration::from_secs(4);
const SIGNING_TIME: Duration = Duration::from_secs(5);

pub struct Boulder {
    world: Arc<World>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub struct Inner {
    /// Time and path of each request.
    pub requests: Vec<(TimestampMs, String)>,
    /// Answers that replace the next ones for a path with this start. `None` = the real answer is lost.
    pub faults: VecDeque<(&'static str, Option<Answer>)>,
    /// The key of each account, and whether it is deactivated.
    pub accounts: Vec<(Value, bool)>,
    pub orders: Vec<Order>,
    /// Times of the orders that count towards the limit.
    pub order_times: Vec<TimestampMs>,
    pub records: BTreeSet<String>,
    /// Challenges that a firewall blocks.
    pub blocked: Vec<&'static str>,
    /// A failed challenge keeps this status and gets an error, as with step-ca and others. `None` = it is invalid.
    pub failed_status: Option<&'static str>,
    nonces: BTreeSet<String>,
}

pub struct Order {
    account: usize,
    name: String,
    /// The challenge, when its check ends, and whether it succeeds.
    check: Option<(String, TimestampMs, bool)>,
    /// The certificate as PEM, and when it is ready.
    certificate: Option<(String, TimestampMs)>,
}

pub fn answer(status: u16, headers: &[(&'static str, &str)], body: impl ToString) -> Answer {
    let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
    Answer { status: StatusCode::from_u16(status).unwrap(), headers, body: body.to_string().into() }
}

pub fn problem(status: u16, kind: &str, detail: &str, headers: &[(&'static str, &str)]) -> Answer {
    answer(status, headers, document(kind, detail))
}

pub fn http_date(at: TimestampMs) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(at.0))
}

fn document(kind: &str, detail: &str) -> Value {
    json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail})
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn decode(value: &Value) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text(value)).unwrap()
}

#[async_trait::async_trait]
impl Http for Boulder {
    async fn send(&self, _: Method, url: &str, body: Option<(&str, String)>) -> Result<Answer, AcmeError> {
        sleep(Duration::from_millis(20)).await;
        let (url, now, mut inner) = (Url::parse(url).unwrap(), self.world.now(), self.lock());
        let path = &url.path()[1..];
        inner.requests.push((now, path.into()));
        let fault = inner.faults.iter().position(|(start, _)| path.starts_with(start));
        let body = body.map(|(_, body)| serde_json::from_str(&body).unwrap()).unwrap_or_default();
        let mut answer = match fault.and_then(|at| inner.faults.remove(at)) {
            Some((_, Some(answer))) => answer,
            Some((_, None)) => {
                self.handle(&mut inner, &url, &body);
                return Err(AcmeError::new(ErrorKind::Transient, "cannot reach ca.test: connection reset"));
            }
            None => self.handle(&mut inner, &url, &body),
        };
        let nonce = inner.requests.len().to_string();
        answer.headers.insert("replay-nonce", nonce.parse().unwrap());
        answer.headers.insert("date", http_date(now).parse().unwrap());
        inner.nonces.insert(nonce);
        Ok(answer)
    }
}

impl Boulder {
    pub fn new(world: &Arc<World>) -> Arc<Self> {
        Arc::new(Self { world: Arc::clone(world), inner: Mutex::default() })
    }

    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    /// Returns the times of the requests whose path contains a text.
    pub fn times(&self, part: &str) -> Vec<TimestampMs> {
        self.lock().requests.iter().filter(|(_, path)| path.contains(part)).map(|(at, _)| *at).collect()
    }

    /// Returns the type of each challenge that the client has sent.
    pub fn challenges(&self) -> Vec<String> {
        let method = |path: &str| Some(path.strip_prefix("challenge/")?.split_once('/')?.1.to_owned());
        self.lock().requests.iter().filter_map(|(_, path)| method(path)).collect()
    }

    fn handle(&self, inner: &mut Inner, url: &Url, body: &Value) -> Answer {
        let (base, now) = (url.origin().ascii_serialization(), self.world.now());
        match url.path_segments().unwrap().next().unwrap() {
            "directory" => {
                let keys = ["newNonce", "newAccount", "newOrder", "renewalInfo"];
                answer(200, &[], keys.iter().map(|key| (*key, format!("{base}/{key}"))).collect::<Value>())
            }
            "newNonce" => answer(200, &[], ""),
            "renewalInfo" => {
                let day = |days: u32| {
                    let at = crate::fixture::START.after(DAY * days).0;
                    jiff::Timestamp::from_millisecond(at.try_into().unwrap()).unwrap().to_string()
                };
                let window = json!({"suggestedWindow": {"start": day(58), "end": day(61)}});
                answer(200, &[("retry-after", "21600")], window)
            }
            "present" => answer(200, &[], inner.records.insert(text(&body["value"]).into())),
            "cleanup" => answer(200, &[], inner.records.remove(text(&body["value"]))),
            _ => self.handle_signed(inner, url, body, now).unwrap_or_else(|refusal| *refusal),
        }
    }

    fn handle_signed(
        &self,
        inner: &mut Inner,
        url: &Url,
        body: &Value,
        now: TimestampMs,
    ) -> Result<Answer, Box<Answer>> {
        let refuse = |status: u16, kind: &str, detail: &str| Box::new(problem(status, kind, detail, &[]));
        let head: Value = serde_json::from_slice(&decode(&body["protected"])).unwrap();
        let payload: Value = serde_json::from_slice(&decode(&body["payload"])).unwrap_or_default();
        assert_eq!(head["url"], url.as_str());
        if !inner.nonces.remove(text(&head["nonce"])) {
            return Err(refuse(400, "badNonce", "the nonce was used"));
        }
        let account = match head["kid"].as_str() {
            Some(kid) => Some(kid.rsplit('/').next().unwrap().parse().unwrap()),
            None => inner.accounts.iter().position(|(key, _)| *key == head["jwk"]),
        };
        let known = account.and_then(|number: usize| inner.accounts.get(number));
        if known.is_none() && (head["kid"].is_string() || payload["onlyReturnExisting"] == true) {
            return Err(refuse(400, "accountDoesNotExist", "no such account"));
        }
        let (key, is_deactivated) = known.cloned().unwrap_or((head["jwk"].clone(), false));
        let point = [vec![4], decode(&key["x"]), decode(&key["y"])].concat();
        let signed = format!("{}.{}", text(&body["protected"]), text(&body["payload"]));
        let verifier = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point);
        verifier.verify(signed.as_bytes(), &decode(&body["signature"])).expect("the account has signed the request");
        if is_deactivated {
            return Err(refuse(403, "unauthorized", "the account is deactivated"));
        }

        let (base, path) = (url.origin().ascii_serialization(), url.path_segments().unwrap().collect::<Vec<_>>());
        let (is_new, account) = (account.is_none(), account.unwrap_or(inner.accounts.len()));
        let number = match path[0] {
            "newAccount" | "account" => {
                inner.accounts.extend(is_new.then_some((key, false)));
                let (status, location) = (if is_new { 201 } else { 200 }, format!("{base}/account/{account}"));
                return Ok(answer(status, &[("location", &location)], json!({"status": "valid"})));
            }
            "newOrder" => inner.open(account, text(&payload["identifiers"][0]["value"]), now),
            _ => path[1].parse().unwrap(),
        };
        let failed_status = inner.failed_status;
        let order = inner.orders.get_mut(number).filter(|order| order.account == account);
        let order = order.ok_or_else(|| refuse(404, "malformed", "the account has no such order"))?;
        match path[0] {
            "authz" => return Ok(answer(200, &[], order.authorization(&base, number, failed_status, now))),
            "certificate" => return Ok(answer(200, &[], &order.certificate.as_ref().unwrap().0)),
            "challenge" if order.check.as_ref().is_some_and(|(_, end, _)| now < *end) => {
                return Err(refuse(409, "conflict", "the authorization is being checked"));
            }
            "challenge" => {
                let jwk = format!(r#"{{"crv":"P-256","kty":"EC","x":{},"y":{}}}"#, key["x"], key["y"]);
                let expected = format!("token{number}.{}", hashed(&jwk));
                let table = Arc::clone(&self.world.leader().view().1.table);
                let is_served = table.challenges.iter().any(|challenge| challenge.key_authorization == expected);
                assert!(if path[2] == "dns-01" { inner.records.contains(&hashed(&expected)) } else { is_served });
                order.check = Some((path[2].into(), now.after(CHECK_TIME), !inner.blocked.contains(&path[2])));
                return Ok(answer(200, &[], json!({"status": "pending"})));
            }
            "finalize" if order.status(failed_status, now) != "ready" => {
                return Err(refuse(403, "orderNotReady", "the order is not ready"));
            }
            "finalize" => {
                let request = CertificateSigningRequestParams::from_der(&decode(&payload["csr"]).into()).unwrap();
                let der = STANDARD.encode(pki::sign(&self.world.root, &order.name, &request.public_key, now).unwrap());
                let pem = format!("-----BEGIN CERTIFICATE-----\n{der}\n-----END CERTIFICATE-----\n");
                order.certificate = Some((pem, now.after(SIGNING_TIME)));
            }
            _ => {}
        }
        let (status, link) = (order.status(failed_status, now), |kind: &str| format!("{base}/{kind}/{number}"));
        let body = json!({
            "status": status, "authorizations": [link("authz")], "finalize": link("finalize"),
            "certificate": link("certificate"),
        });
        Ok(match status {
            "processing" => answer(200, &[("retry-after", "3")], body),
            _ => answer(200, &[("location", &link("order"))], body),
        })
    }
}

impl Inner {
    /// Returns the number of a new order, or of an open one for the same name.
    fn open(&mut self, account: usize, name: &str, now: TimestampMs) -> usize {
        let is_open = |order: &Order| matches!(order.status(self.failed_status, now), "pending" | "ready");
        let is_same = |order: &Order| order.account == account && order.name == name && is_open(order);
        self.orders.iter().position(is_same).unwrap_or_else(|| {
            self.order_times.retain(|at| now.since(*at) < HOUR * 3);
            self.order_times.push(now);
            assert!(self.order_times.len() <= 300, "more than 300 orders within three hours");
            self.orders.push(Order { account, name: name.into(), check: None, certificate: None });
            self.orders.len() - 1
        })
    }
}

impl Order {
    fn status(&self, failed_status: Option<&str>, now: TimestampMs) -> &'static str {
        match (&self.certificate, self.check.as_ref().filter(|(_, end, _)| *end <= now)) {
            (Some((_, ready)), _) if now < *ready => "processing",
            (Some(_), _) => "valid",
            (None, Some((_, _, true))) => "ready",
            (None, Some(_)) if failed_status.is_none() => "invalid",
            (None, _) => "pending",
        }
    }

    fn authorization(&self, base: &str, number: usize, failed_status: Option<&str>, now: TimestampMs) -> Value {
        let challenge = |method: &str| {
            let (url, token) = (format!("{base}/challenge/{number}/{method}"), format!("token{number}"));
            let mut challenge = json!({"type": method, "url": url, "token": token, "status": "pending"});
            match self.check.as_ref().filter(|(checked, end, _)| checked == method && *end <= now) {
                Some((_, _, true)) => challenge["status"] = json!("valid"),
                Some(_) => {
                    challenge["status"] = json!(failed_status.unwrap_or("invalid"));
                    challenge["error"] = document("connection", "connection refused");
                }
                None => {}
            }
            challenge
        };
        let methods = ["dns-01", "dns-persist-01", "tls-alpn-01", "http-01"];
        let offered = if self.name.starts_with('*') { &methods[..2] } else { &methods[..] };
        let status = match self.status(failed_status, now) {
            status @ ("pending" | "invalid") => status,
            _ => "valid",
        };
        json!({"status": status, "challenges": offered.iter().map(|method| challenge(method)).collect::<Value>()})
    }
}
