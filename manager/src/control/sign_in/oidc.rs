//! Talks to the OpenID Connect provider: finds its endpoints, and exchanges a code for the user's identity.

use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder};
use rswarm_api::pb::sign_in_request::Oidc;
use rswarm_domains::cause;
use rswarm_types::TimestampMs;
use rswarm_types::access::audit::printable;
use rswarm_types::access::ui::{UiSpec, callback_url, is_provider_url};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::id_token::{self, Expected};

/// Maximum time for one request to the provider.
const TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 10;
/// How long the provider's endpoints are kept, and how long a failure. Anybody can make a manager ask for them.
const KEPT: Duration = Duration::from_secs(300);
const FAILURE_KEPT: Duration = Duration::from_secs(5);

/// The last attempt to read the provider's endpoints.
#[derive(Default)]
pub struct Discovery(Mutex<Option<Known>>);

struct Known {
    /// The issuer and the roots.
    settings: (String, String),
    until: Instant,
    provider: Result<Arc<Provider>, String>,
}

pub struct Provider {
    http: Client,
    endpoints: Endpoints,
}

/// The parts of the provider's description that rswarm needs (OpenID Connect Discovery 1.0, section 3).
#[derive(Debug)]
struct Endpoints {
    issuer: String,
    authorization: String,
    token: String,
    keys: String,
    user: Option<String>,
    /// The provider takes the client's secret only in the body of a request.
    wants_secret_in_body: bool,
}

/// A user whom the provider has confirmed.
pub struct Identity {
    pub subject: String,
    pub name: String,
    pub groups: Vec<String>,
    /// The reason why the user has no groups.
    pub remark: Option<String>,
}

impl Discovery {
    /// Returns the provider, or why it cannot be used. `roots` are trusted besides those of the host.
    pub async fn provider(&self, issuer: &str, roots: &str) -> Result<Arc<Provider>, String> {
        // Other callers wait for the same answer.
        let mut known = self.0.lock().await;
        let settings = (issuer.to_owned(), roots.to_owned());
        if let Some(known) = known.as_ref().filter(|known| known.settings == settings && Instant::now() < known.until) {
            return known.provider.clone();
        }
        let provider = discover(issuer, roots).await.map(Arc::new);
        let until = Instant::now() + if provider.is_ok() { KEPT } else { FAILURE_KEPT };
        *known = Some(Known { settings, until, provider: provider.clone() });
        provider
    }
}

/// Returns a client that sends codes and secrets to no other machine without TLS.
fn client(issuer: &str, roots: &str) -> Result<Client, String> {
    let own = issuer.to_owned();
    // A redirect with status 307 or 308 repeats the request's body.
    let policy = Policy::custom(move |attempt| {
        if is_provider_url(attempt.url().as_str(), &own) {
            Policy::limited(REDIRECTS_MAX).redirect(attempt)
        } else {
            attempt.error("it redirects to a URL without https://")
        }
    });
    let builder = rswarm_domains::client_builder(roots)?.redirect(policy);
    let builder = if issuer.starts_with("https://") { builder } else { builder.no_proxy() };
    builder.build().map_err(|error| cause(&error))
}

async fn discover(issuer: &str, roots: &str) -> Result<Provider, String> {
    let http = client(issuer, roots)?;
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let description = send(http.get(url), issuer, "the request for its description").await?;
    Ok(Provider { endpoints: Endpoints::read(&description, issuer)?, http })
}

impl Endpoints {
    fn read(description: &Value, issuer: &str) -> Result<Self, String> {
        if description["issuer"] != issuer {
            let named = printable(&description["issuer"].to_string());
            return Err(format!("the provider calls itself {named}; --oidc-issuer must be exactly the same"));
        }
        let url = |name: &str| {
            let url = description[name].as_str().filter(|url| is_provider_url(url, issuer));
            url.map(str::to_owned).ok_or_else(|| format!("the provider's description has no {name} with https://"))
        };
        let methods = description["token_endpoint_auth_methods_supported"].as_array();
        let has = |method: &str| methods.is_some_and(|all| all.iter().any(|one| *one == method));
        Ok(Self {
            issuer: issuer.to_owned(),
            authorization: url("authorization_endpoint")?,
            token: url("token_endpoint")?,
            keys: url("jwks_uri")?,
            user: url("userinfo_endpoint").ok(),
            wants_secret_in_body: has("client_secret_post") && !has("client_secret_basic"),
        })
    }
}

impl Provider {
    pub fn authorization_endpoint(&self) -> &str {
        &self.endpoints.authorization
    }

    /// Exchanges the code of a sign-in for the user's identity. `secret` is `None` for a public client.
    pub async fn redeem(
        &self,
        ui: &UiSpec,
        secret: Option<&str>,
        proof: &Oidc,
        now: TimestampMs,
    ) -> Result<Identity, String> {
        let Endpoints { issuer, keys, user, .. } = &self.endpoints;
        let tokens = send(self.code_request(ui, secret, proof), issuer, "the code").await?;
        // Sign-ins are rare, so each one reads the keys. A new or withdrawn key then counts at once.
        let keys = send(self.http.get(keys), issuer, "the request for its keys").await?;
        let expected = Expected { issuer, client_id: &ui.oidc_client_id, nonce: &proof.nonce, now };
        let claims = id_token::verify(tokens["id_token"].as_str().unwrap_or_default(), &keys, &expected);
        let claims = claims.map_err(|why| printable(&format!("the provider's ID token {why}")))?;
        // Many providers put only the subject into the ID token.
        let is_complete = id_token::groups(&claims, ui.groups_claim()).is_ok() && id_token::name(&claims).is_some();
        let (mut more, mut failure) = (Value::Null, None);
        if !is_complete && let (Some(url), Some(token)) = (user, tokens["access_token"].as_str()) {
            match send(self.http.get(url).bearer_auth(token), issuer, "the request for the user's groups").await {
                Ok(answer) if answer["sub"] == claims["sub"] => more = answer,
                Ok(_) => return Err("the provider describes another user than its ID token".into()),
                // Without groups, the user has at most fewer rights.
                Err(reason) => {
                    tracing::warn!(reason, "cannot read a user's groups from the OIDC provider");
                    failure = Some(reason);
                }
            }
        }
        let subject = claims["sub"].as_str().unwrap_or_default();
        let [of_token, of_user] = [&claims, &more].map(|claims| id_token::groups(claims, ui.groups_claim()));
        let groups = of_token.or_else(|first| of_user.map_err(|second| first.max(second)));
        Ok(Identity {
            subject: subject.to_owned(),
            name: printable(id_token::name(&claims).or(id_token::name(&more)).unwrap_or(subject)),
            remark: groups.as_ref().err().map(|why| failure.unwrap_or_else(|| why.words(ui.groups_claim()))),
            groups: groups.into_iter().flatten().map(str::to_owned).collect(),
        })
    }

    /// Returns the request of RFC 6749, section 4.1.3.
    fn code_request(&self, ui: &UiSpec, secret: Option<&str>, proof: &Oidc) -> RequestBuilder {
        let mut request = self.http.post(&self.endpoints.token);
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code").append_pair("code", &proof.code);
        form.append_pair("redirect_uri", &callback_url(&ui.domain)).append_pair("code_verifier", &proof.verifier);
        if let Some(secret) = secret.filter(|_| !self.endpoints.wants_secret_in_body) {
            let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            request = request.basic_auth(encoded(&ui.oidc_client_id), Some(encoded(secret)));
        } else {
            form.append_pair("client_id", &ui.oidc_client_id).extend_pairs(secret.map(|text| ("client_secret", text)));
        }
        request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form.finish())
    }
}

/// Returns the JSON of a successful answer. `what` names the request in errors.
async fn send(request: RequestBuilder, issuer: &str, what: &str) -> Result<Value, String> {
    let unreachable = |error: reqwest::Error| format!("cannot reach the provider {issuer}: {}", cause(&error));
    let mut response = request.header(ACCEPT, "application/json").timeout(TIMEOUT).send().await.map_err(unreachable)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
        body.extend_from_slice(&chunk);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(format!("the provider answers {what} with more than {ANSWER_BYTES_MAX} bytes"));
        }
    }
    let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
    if response.status().is_success() {
        return if answer.is_object() { Ok(answer) } else { Err(format!("the provider answers {what} without JSON")) };
    }
    let details = ["error", "error_description"].into_iter().filter_map(|name| answer[name].as_str());
    let reason = details.fold(response.status().to_string(), |text, detail| format!("{text}: {detail}"));
    Err(printable(&format!("the provider refuses {what}: {reason}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const ISSUER: &str = "https://id.test";

    fn description(methods: &[&str]) -> Value {
        json!({
            "issuer": ISSUER,
            "authorization_endpoint": "https://id.test/auth",
            "token_endpoint": "https://id.test/token",
            "jwks_uri": "https://id.test/keys",
            "token_endpoint_auth_methods_supported": methods,
        })
    }

    #[test]
    fn a_description_needs_the_same_issuer_and_endpoints_with_tls() {
        let mut given = description(&[]);
        assert!(Endpoints::read(&given, "https://id.test/").unwrap_err().contains("calls itself \"https://id.test\""));
        given["jwks_uri"] = "http://id.test/keys".into();
        assert!(Endpoints::read(&given, ISSUER).unwrap_err().contains("no jwks_uri with https://"));
    }

    #[tokio::test]
    async fn a_redirect_to_a_url_without_tls_is_not_followed() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/token", listener.local_addr().unwrap());
        // This issuer is not on the loopback interface, so its URLs need TLS.
        let issuer = "http://id.test";
        let serving = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1_024]).await.unwrap() > 0);
            let answer = format!("HTTP/1.1 307 Moved\r\nlocation: {url}\r\nconnection: close\r\n\r\n");
            stream.write_all(answer.as_bytes()).await.unwrap();
            listener.accept().await
        };
        let asking = send(client(issuer, "").unwrap().post(url.as_str()), issuer, "the code");
        tokio::select! {
            answer = asking => assert!(answer.unwrap_err().contains("without https://")),
            _ = serving => panic!("the client follows the redirect"),
        }
    }

    #[test]
    fn the_secret_is_sent_in_the_way_that_the_provider_takes() {
        let ui = UiSpec { domain: "ui.test".into(), oidc_client_id: "c".into(), ..UiSpec::default() };
        let proof = Oidc { code: "a&b".into(), verifier: "v".into(), nonce: String::new() };
        for (methods, secret, header, end) in [
            (&[][..], Some("s:"), Some("Basic YzpzJTNB"), "&code_verifier=v"),
            (&["client_secret_post"][..], Some("s:"), None, "&client_id=c&client_secret=s%3A"),
            (&[][..], None, None, "&client_id=c"),
        ] {
            let endpoints = Endpoints::read(&description(methods), ISSUER).unwrap();
            let provider = Provider { http: rswarm_domains::client("").unwrap(), endpoints };
            let request = provider.code_request(&ui, secret, &proof).build().unwrap();
            assert_eq!(request.headers().get("authorization").map(|value| value.to_str().unwrap()), header);
            let body = str::from_utf8(request.body().unwrap().as_bytes().unwrap()).unwrap();
            assert!(body.contains("&code=a%26b&") && body.ends_with(end), "{body}");
        }
    }
}
