//! A client for ACME authorities (RFC 8555), with renewal information (RFC 9773).
//!
//! Each call depends only on its arguments, so that any leader can continue an order from its URL.

pub(crate) mod answer;
pub(crate) mod connection;
mod jws;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::Method;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::certificates::{Access, AcmeError, Authority, ErrorKind, Offer, Progress, RetryAfter, Window};
use crate::{dns, pki};
use answer::{Answer, describe, problem_type};
use connection::{Connection, Http};
use jws::Signer;
pub(crate) use jws::{binding, hashed};

/// Time after which the directory is read again.
const DIRECTORY_LIFE: Duration = Duration::from_secs(3_600);
/// Maximum number of listed orders to look at for an unfinished one.
const ORDERS_SEARCHED: usize = 50;

/// The authority that the cluster's settings name.
#[derive(Default)]
pub struct Acme {
    known: Mutex<Option<Known>>,
    /// Replacements for the host's HTTP client and resolvers.
    http: Option<Arc<dyn Http>>,
    resolvers: Option<Vec<SocketAddr>>,
}

struct Known {
    /// URL of the directory, and the root certificates.
    settings: (String, String),
    since: Instant,
    connection: Arc<Connection>,
}

impl Acme {
    /// Returns a client that sends all its requests to `http`, and asks no resolver.
    #[cfg(test)]
    pub(crate) fn with_http(http: Arc<dyn Http>) -> Self {
        Self { known: Mutex::default(), http: Some(http), resolvers: Some(Vec::new()) }
    }

    fn http(&self, roots: &str) -> Result<Arc<dyn Http>, String> {
        match &self.http {
            Some(http) => Ok(Arc::clone(http)),
            None => Ok(Arc::new(connection::client(roots)?)),
        }
    }

    async fn connection(&self, access: &Access) -> Result<Arc<Connection>, AcmeError> {
        let settings = (access.account.directory.clone(), access.settings.roots.clone());
        let is_fresh = |known: &&Known| known.settings == settings && known.since.elapsed() < DIRECTORY_LIFE;
        if let Some(known) = self.known.lock().await.as_ref().filter(is_fresh) {
            return Ok(Arc::clone(&known.connection));
        }
        let connection = Arc::new(Connection::open(self.http(&settings.1)?, &settings.0).await?);
        *self.known.lock().await = Some(Known { settings, since: Instant::now(), connection: Arc::clone(&connection) });
        Ok(connection)
    }

    /// Sends a request as the account. The answer may be an error document, unless the account is dead.
    async fn post(&self, access: &Access, url: &str, payload: Option<&Value>) -> Result<Answer, AcmeError> {
        let (connection, signer) = (self.connection(access).await?, Signer::new(&access.account.key)?);
        let account = &access.account.url;
        let answer = connection.post(&signer, account, url, payload).await?;
        // The same error has many other causes, and only a dead account cannot even read itself.
        if answer.problem() == "unauthorized" {
            check_account(&connection.post(&signer, account, account, None).await?)?;
        }
        Ok(answer)
    }

    /// Reads an order or a part of it. `None` = the authority no longer shows it to this account.
    async fn read(&self, access: &Access, url: &str) -> Result<Option<(Value, RetryAfter)>, AcmeError> {
        let answer = self.post(access, url, None).await?;
        let problem = answer.problem();
        let is_gone = matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::GONE) || problem == "unauthorized";
        if is_gone && problem != "accountDoesNotExist" {
            return Ok(None);
        }
        let answer = answer.checked()?;
        Ok(Some((answer.json()?, answer.retry_after())))
    }

    /// Returns the progress of an order that is pending or invalid, which its only authorization determines.
    async fn authorization(&self, access: &Access, order: &Value) -> Result<(Progress, RetryAfter), AcmeError> {
        let url = order["authorizations"][0].as_str();
        let found = if let Some(url) = url { self.read(access, url).await? } else { None };
        let (authorization, retry_after) = found.unwrap_or_default();
        let challenges = authorization["challenges"].as_array().map(Vec::as_slice).unwrap_or_default();
        let has = |status: &str| challenges.iter().any(|challenge| challenge["status"] == status);
        let status = text(&authorization["status"]);
        let is_open = matches!(status, "pending" | "processing");
        // step-ca leaves the authorization pending when its challenge is invalid.
        if order["status"] != "pending" || status != "valid" && (!is_open || has("invalid")) {
            // Errors in the challenges of a valid authorization are outdated.
            let failed = challenges.iter().filter(|_| status != "valid").filter_map(|c| Some((c, failure(c)?)));
            let of_challenge = failed.max_by_key(|(challenge, _)| challenge["status"] == "invalid").map(|(_, why)| why);
            let of_order = || describe(&order["error"]).map(|why| format!("the authority answers: {why}"));
            let reason = of_challenge.or_else(of_order).unwrap_or_else(|| match status {
                "deactivated" | "expired" | "revoked" => format!("the authorization for the name is {status}"),
                "invalid" => "the authority rejects the challenge without a reason".into(),
                _ => "the order has expired, or has failed without a reason".into(),
            });
            return Ok((Progress::Invalid(reason), None));
        }
        if !is_open || has("valid") {
            return Ok((Progress::Busy, retry_after));
        }
        let thumbprint = Signer::new(&access.account.key)?.thumbprint();
        let offer = |challenge: &Value| {
            let method = Method::ALL.into_iter().find(|method| challenge["type"] == method.to_string())?;
            let is_plain = |token: &&str| {
                token.len() <= 512 && token.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
            };
            let (url, token) = (challenge["url"].as_str()?, challenge["token"].as_str().filter(is_plain)?);
            Some(Offer {
                method,
                url: url.into(),
                token: token.into(),
                key_authorization: format!("{token}.{thumbprint}"),
                is_processing: challenge["status"] == "processing",
                error: failure(challenge),
            })
        };
        Ok((Progress::Unproven(challenges.iter().filter_map(offer).collect()), retry_after))
    }

    /// Creates the account for a key or finds it. Returns its URL, and whether it is new.
    async fn new_account(&self, access: &Access, contact: &[String]) -> Result<(String, bool), AcmeError> {
        let (connection, signer) = (self.connection(access).await?, Signer::new(&access.account.key)?);
        let url = connection.url("newAccount")?;
        let mut request = json!({"termsOfServiceAgreed": true, "contact": contact});
        if !access.eab.0.is_empty() {
            request["externalAccountBinding"] = signer.bind(&binding(&access.eab.0)?, url);
        }
        let answer = connection.post(&signer, "", url, Some(&request)).await?;
        // A wrong external account causes the same error as the key of a dead account.
        if answer.problem() == "unauthorized" {
            let existing = connection.post(&signer, "", url, Some(&json!({"onlyReturnExisting": true}))).await?;
            if existing.problem() != "accountDoesNotExist" {
                check_account(&existing)?;
            }
        }
        // No name can go on without an account.
        let answer = answer.checked().map_err(|error| AcmeError { is_for_all: true, ..error })?;
        check_account(&answer)?;
        let (account, terms) = (answer.location()?, text(&connection.directory["meta"]["termsOfService"]));
        tracing::info!(account, terms, "ACME account registered; this accepts the authority's terms");
        Ok((account, answer.status == StatusCode::CREATED))
    }
}

#[async_trait::async_trait]
impl Authority for Acme {
    async fn register(&self, access: &Access) -> Result<String, AcmeError> {
        let email = Some(&access.settings.email).filter(|email| !email.is_empty());
        let contact: Vec<String> = email.iter().map(|email| format!("mailto:{email}")).collect();
        let mut access = access.clone();
        if access.account.url.is_empty() {
            let (url, is_new) = self.new_account(&access, &contact).await?;
            // The authority ignores the address if it knows the key (RFC 8555, section 7.3.1).
            if is_new || contact.is_empty() {
                return Ok(url);
            }
            access.account.url = url;
        }
        self.post(&access, &access.account.url, Some(&json!({"contact": contact}))).await?.checked()?;
        Ok(access.account.url)
    }

    async fn find_order(&self, access: &Access, name: &str) -> Result<Option<String>, AcmeError> {
        // The list is optional in practice, and some authorities name it but refuse to show it.
        let read = async |url: &str| match self.read(access, url).await {
            Err(error) if error.kind == ErrorKind::Refused => Ok(Value::Null),
            result => result.map(|found| found.unwrap_or_default().0),
        };
        // Let's Encrypt has no such list. It answers a repeated request with the unfinished order instead.
        let account = read(&access.account.url).await?;
        let Some(list) = account["orders"].as_str().filter(|url| !url.is_empty()) else { return Ok(None) };
        let list = match self.post(access, list, None).await? {
            answer if answer.retry_after().is_some() => answer.checked()?,
            answer => answer,
        };
        let list = list.json().unwrap_or_default();
        for url in list["orders"].as_array().into_iter().flatten().rev().take(ORDERS_SEARCHED).map(text) {
            let order = read(url).await?;
            let is_ours = order["identifiers"].as_array().is_some_and(|all| all.len() == 1 && all[0]["value"] == name);
            if is_ours && matches!(text(&order["status"]), "pending" | "ready") {
                return Ok(Some(url.into()));
            }
        }
        Ok(None)
    }

    async fn open_order(&self, access: &Access, name: &str, replaces: &str) -> Result<String, AcmeError> {
        let connection = self.connection(access).await?;
        let (url, profile) = (connection.url("newOrder")?, &access.settings.profile);
        let mut request = json!({"identifiers": [{"type": "dns", "value": name}]});
        if !profile.is_empty() {
            if connection.directory["meta"]["profiles"].get(profile).is_none() {
                return Err(
                    format!("the authority does not offer the profile \"{profile}\"; check --acme-profile").into()
                );
            }
            request["profile"] = json!(profile);
        }
        if !replaces.is_empty() && connection.url("renewalInfo").is_ok() {
            let mut renewal = request.clone();
            renewal["replaces"] = json!(replaces);
            let answer = self.post(access, url, Some(&renewal)).await?;
            // The authority refuses this if a failed order has named the certificate before, or if it forgot it.
            if !answer.status.is_client_error() || answer.error().kind != ErrorKind::Refused {
                return answer.checked()?.location();
            }
        }
        self.post(access, url, Some(&request)).await?.checked()?.location()
    }

    async fn progress(&self, access: &Access, url: &str) -> Result<(Progress, RetryAfter), AcmeError> {
        let Some((order, retry_after)) = self.read(access, url).await? else { return Ok((Progress::Gone, None)) };
        match text(&order["status"]) {
            "ready" => Ok((Progress::Ready(text(&order["finalize"]).into()), None)),
            "processing" => Ok((Progress::Busy, retry_after)),
            "valid" => {
                let answer = self.post(access, text(&order["certificate"]), None).await?.checked()?;
                Ok((Progress::Valid(pki::read_chain(&answer.body)), None))
            }
            _ => self.authorization(access, &order).await.map(|(progress, own)| (progress, own.max(retry_after))),
        }
    }

    async fn validate(&self, access: &Access, challenge: &str) -> Result<RetryAfter, AcmeError> {
        let answer = self.post(access, challenge, Some(&json!({}))).await?;
        // An earlier request has arrived, although its answer or its leader was lost.
        let is_repeated = match answer.problem().as_str() {
            "malformed" => self.read(access, challenge).await?.is_none_or(|(now, _)| now["status"] != "pending"),
            _ => answer.status == StatusCode::CONFLICT,
        };
        if answer.status.is_success() || is_repeated {
            return Ok(answer.retry_after());
        }
        let error = answer.error();
        Err(if error.kind == ErrorKind::Refused {
            AcmeError { kind: ErrorKind::ChallengeFailed, ..error }
        } else {
            error
        })
    }

    async fn finalize(&self, access: &Access, url: &str, request: &[u8]) -> Result<RetryAfter, AcmeError> {
        let answer = self.post(access, url, Some(&json!({"csr": jws::encode(request)}))).await?;
        // The previous leader may have asked a moment earlier. The next look at the order shows that.
        if answer.problem() == "orderNotReady" {
            return Err(AcmeError { kind: ErrorKind::Transient, ..answer.error() });
        }
        Ok(answer.checked()?.retry_after())
    }

    async fn renewal_window(&self, access: &Access, id: &str) -> Result<(Option<Window>, RetryAfter), AcmeError> {
        let connection = self.connection(access).await?;
        let Ok(base) = connection.url("renewalInfo") else { return Ok((None, None)) };
        let url = format!("{}/{id}", base.trim_end_matches('/'));
        let answer = connection.http.send(reqwest::Method::GET, &url, None).await?.checked()?;
        let advice = answer.json()?;
        let time = |key: &str| {
            let at: jiff::Timestamp = text(&advice["suggestedWindow"][key]).parse().ok()?;
            Some(TimestampMs(u64::try_from(at.as_millisecond()).unwrap_or(0)))
        };
        let window = time("start").zip(time("end")).filter(|(start, end)| start < end);
        let window = window.ok_or_else(|| "the authority's renewal information has no valid window".to_owned())?;
        if let Some(explanation) = advice["explanationURL"].as_str() {
            tracing::info!(certificate = id, explanation, "the authority explains its renewal advice");
        }
        Ok((Some(window), answer.retry_after()))
    }

    async fn set_record(&self, access: &Access, name: &str, answer: &str, is_set: bool) -> Result<Duration, AcmeError> {
        let (provider, http) = (dns::Provider::parse(&access.dns.0)?, self.http(&access.settings.roots)?);
        let resolvers = if let Some(resolvers) = &self.resolvers { resolvers } else { &dns::host_resolvers().await };
        let record = format!("_acme-challenge.{}", name.trim_start_matches("*."));
        provider.set(&record, &hashed(answer), is_set, http.as_ref(), resolvers).await?;
        Ok(provider.wait)
    }
}

/// Checks the answer to a request for the account itself. Fails if the account is dead, or if the authority cannot
/// tell now.
fn check_account(answer: &Answer) -> Result<(), AcmeError> {
    if answer.status.is_success() {
        let account = answer.json().unwrap_or_default();
        return match text(&account["status"]) {
            status @ ("deactivated" | "revoked") => {
                Err(AcmeError::new(ErrorKind::AccountClosed, format!("the ACME account is {status}")))
            }
            _ => Ok(()),
        };
    }
    match answer.error() {
        error if answer.problem() == "unauthorized" => Err(AcmeError { kind: ErrorKind::AccountClosed, ..error }),
        error if error.kind == ErrorKind::Refused => Ok(()),
        error => Err(error),
    }
}

/// Explains why a challenge has failed, if it has.
fn failure(challenge: &Value) -> Option<String> {
    let (method, detail) = (text(&challenge["type"]), describe(&challenge["error"])?);
    let advice = match (method, problem_type(&challenge["error"])) {
        (_, "caa") => "a CAA record of the name does not allow this authority",
        (_, "serverInternal" | "rateLimited") => "the authority could not check the name",
        ("dns-01", _) => "the authority did not find the TXT record",
        (_, "dns") => "the name has no usable DNS record",
        ("http-01", "connection") => "the authority cannot reach port 80",
        (_, "connection") => "the authority cannot reach port 443",
        _ => "the name does not lead to this cluster",
    };
    Some(format!("{advice} ({method}: {detail})"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests;
