//! A client for ACME authorities (RFC 8555), with renewal information (RFC 9773).
//!
//! Each call depends only on its arguments, so that any leader can continue an order from its URL.

pub(crate) mod connection;
mod jws;

use std::sync::Arc;
use std::time::Duration;

use reqwest::StatusCode;
use rswarm_types::TimestampMs;
use rswarm_types::edge::certificate::Method;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::certificates::{Access, Authority, Offer, Progress, Trouble, TroubleKind};
use crate::{dns, pki};
use connection::{Answer, Connection, fetch};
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
}

struct Known {
    /// URL of the directory, and the root certificates.
    settings: (String, String),
    since: Instant,
    connection: Arc<Connection>,
}

impl Acme {
    async fn connection(&self, access: &Access) -> Result<Arc<Connection>, Trouble> {
        let settings = (access.account.directory.clone(), access.settings.roots.clone());
        let is_fresh = |known: &&Known| known.settings == settings && known.since.elapsed() < DIRECTORY_LIFE;
        if let Some(known) = self.known.lock().await.as_ref().filter(is_fresh) {
            return Ok(Arc::clone(&known.connection));
        }
        let connection = Arc::new(Connection::open(&settings.0, &settings.1).await?);
        *self.known.lock().await = Some(Known { settings, since: Instant::now(), connection: Arc::clone(&connection) });
        Ok(connection)
    }

    async fn post(&self, access: &Access, url: &str, payload: Option<&Value>) -> Result<Answer, Trouble> {
        let signer = Signer::new(&access.account.key)?;
        self.connection(access).await?.post(&signer, &access.account.url, url, payload).await
    }

    /// Reads an order or its authorization. `None` = the authority no longer shows it to this account.
    async fn read(&self, access: &Access, url: &str) -> Result<Option<Value>, Trouble> {
        let answer = self.post(access, url, None).await?;
        let is_gone = matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::GONE);
        if is_gone || answer.problem() == "unauthorized" {
            return Ok(None);
        }
        answer.checked()?.json().map(Some)
    }

    /// Returns the progress of an order that is pending or invalid, which its only authorization determines.
    async fn authorization(&self, access: &Access, order: &Value) -> Result<Progress, Trouble> {
        let url = order["authorizations"][0].as_str();
        let authorization = if let Some(url) = url { self.read(access, url).await? } else { None }.unwrap_or_default();
        let challenges = authorization["challenges"].as_array().map(Vec::as_slice).unwrap_or_default();
        if order["status"] != "pending" || !matches!(text(&authorization["status"]), "pending" | "processing" | "valid")
        {
            let own = || order["error"]["detail"].as_str().unwrap_or("the order has expired").to_owned();
            return Ok(Progress::Invalid(challenges.iter().find_map(failure).unwrap_or_else(own)));
        }
        if authorization["status"] != "pending" || challenges.iter().any(|challenge| challenge["status"] != "pending") {
            return Ok(Progress::Busy);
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
            })
        };
        Ok(Progress::Unproven(challenges.iter().filter_map(offer).collect()))
    }
}

#[async_trait::async_trait]
impl Authority for Acme {
    async fn register(&self, access: &Access) -> Result<String, Trouble> {
        let (connection, signer) = (self.connection(access).await?, Signer::new(&access.account.key)?);
        let email = Some(&access.settings.email).filter(|email| !email.is_empty());
        let contact: Vec<String> = email.iter().map(|email| format!("mailto:{email}")).collect();
        if !access.account.url.is_empty() {
            self.post(access, &access.account.url, Some(&json!({"contact": contact}))).await?.checked()?;
            return Ok(access.account.url.clone());
        }
        let url = connection.url("newAccount")?;
        let mut request = json!({"termsOfServiceAgreed": true, "contact": contact});
        if !access.eab.0.is_empty() {
            request["externalAccountBinding"] = signer.bind(&binding(&access.eab.0)?, url);
        }
        let account = connection.post(&signer, "", url, Some(&request)).await?.checked()?.location()?;
        let terms = text(&connection.directory["meta"]["termsOfService"]);
        tracing::info!(account, terms, "ACME account registered; this accepts the authority's terms");
        Ok(account)
    }

    async fn find_order(&self, access: &Access, name: &str) -> Result<Option<String>, Trouble> {
        // Let's Encrypt has no such list. It answers a repeated request with the unfinished order instead.
        let account = self.read(access, &access.account.url).await?.unwrap_or_default();
        let Some(list) = account["orders"].as_str() else { return Ok(None) };
        let list = self.post(access, list, None).await?.json().unwrap_or_default();
        for url in list["orders"].as_array().into_iter().flatten().rev().take(ORDERS_SEARCHED).map(text) {
            let order = self.read(access, url).await?.unwrap_or_default();
            let is_ours = order["identifiers"].as_array().is_some_and(|all| all.len() == 1 && all[0]["value"] == name);
            if is_ours && matches!(text(&order["status"]), "pending" | "ready") {
                return Ok(Some(url.into()));
            }
        }
        Ok(None)
    }

    async fn open_order(&self, access: &Access, name: &str, replaces: &str) -> Result<String, Trouble> {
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
            if !answer.status.is_client_error() || answer.status == StatusCode::TOO_MANY_REQUESTS {
                return answer.checked()?.location();
            }
        }
        self.post(access, url, Some(&request)).await?.checked()?.location()
    }

    async fn progress(&self, access: &Access, url: &str) -> Result<Progress, Trouble> {
        let Some(order) = self.read(access, url).await? else {
            return Ok(Progress::Invalid("the authority no longer knows the order".into()));
        };
        match text(&order["status"]) {
            "ready" => Ok(Progress::Ready(text(&order["finalize"]).into())),
            "processing" => Ok(Progress::Busy),
            "valid" => {
                let answer = self.post(access, text(&order["certificate"]), None).await?.checked()?;
                Ok(Progress::Valid(pki::read_chain(&answer.body)))
            }
            _ => self.authorization(access, &order).await,
        }
    }

    async fn validate(&self, access: &Access, challenge: &str) -> Result<(), Trouble> {
        let answer = self.post(access, challenge, Some(&json!({}))).await?;
        // The previous leader may have asked a moment earlier. The next look at the order shows that.
        let is_repeated = answer.problem() == "malformed";
        answer.checked().map(drop).map_err(|trouble| if is_repeated { passing(trouble) } else { trouble })
    }

    async fn finalize(&self, access: &Access, url: &str, request: &[u8]) -> Result<(), Trouble> {
        let answer = self.post(access, url, Some(&json!({"csr": jws::encode(request)}))).await?;
        let is_repeated = answer.problem() == "orderNotReady";
        answer.checked().map(drop).map_err(|trouble| if is_repeated { passing(trouble) } else { trouble })
    }

    async fn renewal_window(&self, access: &Access, id: &str) -> Result<Option<(TimestampMs, TimestampMs)>, Trouble> {
        let connection = self.connection(access).await?;
        let Ok(base) = connection.url("renewalInfo") else { return Ok(None) };
        let url = format!("{}/{id}", base.trim_end_matches('/'));
        let advice = fetch(connection.http.get(url)).await?.checked()?.json()?;
        let time = |key: &str| {
            let at: jiff::Timestamp = text(&advice["suggestedWindow"][key]).parse().ok()?;
            u64::try_from(at.as_millisecond()).ok().map(TimestampMs)
        };
        Ok(time("start").zip(time("end")))
    }

    async fn set_record(&self, access: &Access, name: &str, answer: &str, is_set: bool) -> Result<Duration, Trouble> {
        let provider = dns::Provider::parse(&access.dns.0)?;
        let record = format!("_acme-challenge.{}", name.trim_start_matches("*."));
        provider.set(&record, &hashed(answer), is_set, &access.settings.roots).await?;
        Ok(provider.wait)
    }
}

/// Explains why a challenge has failed, if it has.
fn failure(challenge: &Value) -> Option<String> {
    let (method, detail) = (text(&challenge["type"]), challenge["error"]["detail"].as_str()?);
    let advice = match (method, text(&challenge["error"]["type"]).rsplit(':').next()) {
        (_, Some("caa")) => "a CAA record of the name does not allow this authority",
        ("dns-01", _) => "the authority did not find the TXT record",
        (_, Some("dns")) => "the name has no usable DNS record",
        ("http-01", Some("connection")) => "the authority cannot reach port 80",
        (_, Some("connection")) => "the authority cannot reach port 443",
        _ => "the name does not lead to this cluster",
    };
    Some(format!("{advice} ({method}: {detail})"))
}

fn passing(trouble: Trouble) -> Trouble {
    Trouble { kind: TroubleKind::Passing, ..trouble }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests;
