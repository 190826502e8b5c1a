//! The paths below `/auth/` of the dashboard's domain: signs browsers in and out, and keeps their tokens in a cookie.
//!
//! The manager checks every proof. This server only makes the token, and ties a provider's answer to the browser that
//! asked for it.

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, COOKIE, LOCATION, ORIGIN, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use rswarm_api::pb;
use rswarm_api::pb::sign_in_request::{self, Proof};
use rswarm_client::{Behalf, Daemon};
use rswarm_types::access::ui::callback_url;
use rswarm_types::edge::rule::url_host;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// A cookie's name, and its life in seconds. Because of the prefix, neighbouring subdomains cannot set these cookies.
type Cookie = (&'static str, u32);

const SESSION: Cookie = ("__Host-rswarm", 12 * 3_600);
/// The secrets of a sign-in, while the user is at the provider.
const FLOW: Cookie = ("__Host-rswarm-flow", 1_800);
/// The reason why that sign-in has failed. In a URL, anybody could put words on the page.
const FAILURE: Cookie = ("__Host-rswarm-failure", 60);
/// Maximum size of a text in a cookie, in bytes. Browsers drop cookies of more than 4 KiB.
const TEXT_BYTES_MAX: usize = 2_000;
/// Maximum time for one request. The manager may need four answers from the provider.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Secrets that tie the provider's answer to one browser, and the page to which the browser then returns.
#[derive(Debug, PartialEq, Eq)]
struct Flow {
    state: String,
    verifier: String,
    nonce: String,
    next: String,
}

/// Returns the token of the browser's session.
pub fn token(headers: &HeaderMap) -> Option<String> {
    cookie(headers, SESSION).map(str::to_owned)
}

/// Answers a request for a path below `/auth/`.
pub async fn answer(daemon: &Daemon, domain: &str, request: Request<Bytes>, client: Option<IpAddr>) -> Response<Bytes> {
    let stranger = daemon.on_behalf(Behalf { token: None, address: client, client: "dashboard" });
    let routed = tokio::time::timeout(TIMEOUT, route(&stranger, domain, &request)).await;
    let routed = routed.unwrap_or_else(|_| Err(Status::unavailable("the manager did not answer in time")));
    let mut response = routed.unwrap_or_else(|status| refusal(&status));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn route(stranger: &Daemon, domain: &str, request: &Request<Bytes>) -> Result<Response<Bytes>, Status> {
    let headers = request.headers();
    let is_own = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes() == format!("https://{domain}").as_bytes());
    if request.method() != Method::GET && !is_own {
        return Err(Status::permission_denied("the request comes from another site"));
    }
    let user = token(headers).map(|token| stranger.on_behalf(Behalf { token: Some(token), ..Behalf::default() }));
    match (request.method().as_str(), request.uri().path()) {
        ("GET", "/auth/cli") => Ok(response("text/html; charset=utf-8", command_line_page())),
        ("GET", "/auth/options") => options(stranger, headers).await,
        ("POST", "/auth/password") => {
            let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
            let (Some(user), Some(password)) = (body["user"].as_str(), body["password"].as_str()) else {
                return Err(Status::invalid_argument("the request needs a user and a password"));
            };
            let proof = Proof::Password(sign_in_request::Password { user: user.into(), password: password.into() });
            let (token, _) = sign_in(stranger, proof).await?;
            Ok(with_cookie(json_response(&json!({})), SESSION, &token))
        }
        ("GET", "/auth/oidc") => {
            let flow = Flow::new(&parameter(request, "next"))?;
            Ok(match provider_url(stranger, &flow).await {
                Ok(url) => with_cookie(redirect(&url), FLOW, &flow.text()),
                Err(status) => failure(&flow.next, status.message()),
            })
        }
        ("GET", "/auth/callback") => Ok(callback(stranger, request).await),
        ("POST", "/auth/token") => {
            let user = user.ok_or_else(|| Status::unauthenticated("the session has ended; sign in again"))?;
            let (token, caller) = sign_in(&user, Proof::Copy(sign_in_request::Copy {})).await?;
            Ok(json_response(&json!({ "token": token, "user": caller.name, "expires_at": caller.expires_at })))
        }
        ("POST", "/auth/sign-out") => {
            if let Some(user) = user
                && let Err(status) = user.change(pb::Empty {}, |mut c, r| async move { c.sign_out(r).await }).await
                && status.code() != Code::Unauthenticated
            {
                return Err(status);
            }
            Ok(with_cookie(json_response(&json!({})), SESSION, ""))
        }
        _ => Err(Status::not_found("page not found")),
    }
}

/// Returns the dashboard's document with only the script that signs in and shows a token.
fn command_line_page() -> String {
    include_str!("../web/index.html").replace("/web/app.js", "/web/pages/sign-in.js")
}

async fn read_options(daemon: &Daemon) -> Result<pb::SignInOptions, Status> {
    daemon.read(pb::Empty {}, |mut c, r| async move { c.get_sign_in_options(r).await }).await
}

async fn options(stranger: &Daemon, headers: &HeaderMap) -> Result<Response<Bytes>, Status> {
    let options = read_options(stranger).await?;
    let shown = json!({
        "has_passwords": options.has_passwords,
        "has_session": token(headers).is_some(),
        "provider": url_host(&options.oidc_issuer),
        "problem": cookie(headers, FAILURE).and_then(decode).unwrap_or(options.oidc_error),
    });
    Ok(with_cookie(json_response(&shown), FAILURE, ""))
}

/// Makes a token, and asks the manager to accept it.
async fn sign_in(daemon: &Daemon, proof: Proof) -> Result<(String, pb::CallerView), Status> {
    let token = rswarm_client::token::generate().map_err(no_random_bits)?;
    let request = pb::SignInRequest { hash: rswarm_client::token::hash(&token).to_vec().into(), proof: Some(proof) };
    let caller = daemon.change(request, |mut c, r| async move { c.sign_in(r).await }).await?;
    Ok((token, caller))
}

async fn provider_url(stranger: &Daemon, flow: &Flow) -> Result<String, Status> {
    let options = read_options(stranger).await?;
    match (options.oidc_endpoint.is_empty(), options.oidc_error.is_empty()) {
        (false, _) => Ok(flow.url(&options)),
        (true, false) => Err(Status::unavailable(options.oidc_error)),
        (true, true) => Err(Status::failed_precondition("the cluster has no OIDC provider")),
    }
}

async fn callback(stranger: &Daemon, request: &Request<Bytes>) -> Response<Bytes> {
    let flow = cookie(request.headers(), FLOW).and_then(Flow::read);
    // Without this check, another site could sign the browser in to an account of its choice.
    let Some(Flow { verifier, nonce, next, .. }) = flow.filter(|flow| flow.state == parameter(request, "state")) else {
        return failure("/", "this sign-in has expired, or began in another browser; try again");
    };
    let code = parameter(request, "code");
    let response = if code.is_empty() {
        let (error, description) = (parameter(request, "error"), parameter(request, "error_description"));
        failure(&next, format!("the provider refuses the sign-in: {error} {description}").trim_end())
    } else {
        match sign_in(stranger, Proof::Oidc(sign_in_request::Oidc { code, verifier, nonce })).await {
            Ok((token, _)) => with_cookie(redirect(&next), SESSION, &token),
            Err(status) => failure(&next, status.message()),
        }
    };
    with_cookie(response, FLOW, "")
}

impl Flow {
    fn new(next: &str) -> Result<Self, Status> {
        let random = || {
            let mut bytes = [0; 32];
            getrandom::fill(&mut bytes).map_err(no_random_bits)?;
            Ok::<_, Status>(URL_SAFE_NO_PAD.encode(bytes))
        };
        Ok(Self { state: random()?, verifier: random()?, nonce: random()?, next: own_page(next).into() })
    }

    fn text(&self) -> String {
        format!("{}.{}.{}.{}", self.state, self.verifier, self.nonce, URL_SAFE_NO_PAD.encode(&self.next))
    }

    fn read(text: &str) -> Option<Self> {
        let mut parts = text.split('.').map(str::to_owned);
        let (state, verifier, nonce) = (parts.next()?, parts.next()?, parts.next()?);
        Some(Self { state, verifier, nonce, next: own_page(&decode(&parts.next()?)?).into() })
    }

    /// Returns the request for an authorization code with PKCE (RFC 7636).
    fn url(&self, options: &pb::SignInOptions) -> String {
        let more =
            options.oidc_scopes.iter().map(String::as_str).filter(|scope| !matches!(*scope, "openid" | "profile"));
        let scope = ["openid", "profile"].into_iter().chain(more).collect::<Vec<_>>().join(" ");
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &options.oidc_client_id)
            .append_pair("redirect_uri", &callback_url(&options.domain))
            .append_pair("scope", &scope)
            .append_pair("state", &self.state)
            .append_pair("nonce", &self.nonce)
            .append_pair("code_challenge", &URL_SAFE_NO_PAD.encode(rswarm_client::token::hash(&self.verifier)))
            .append_pair("code_challenge_method", "S256")
            .finish();
        let endpoint = &options.oidc_endpoint;
        format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' })
    }
}

/// Returns the path if it is a page of this site, and otherwise the overview. Browsers read `//` and `/\` as the start
/// of another host.
fn own_page(path: &str) -> &str {
    let is_plain = path.len() <= TEXT_BYTES_MAX && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && path.starts_with('/') && !path.starts_with("//") { path } else { "/" }
}

fn parameter(request: &Request<Bytes>, name: &str) -> String {
    let mut pairs = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned()).unwrap_or_default()
}

fn cookie(headers: &HeaderMap, (name, _): Cookie) -> Option<&str> {
    // Neighbouring subdomains may add cookies with any bytes.
    let pairs = headers.get_all(COOKIE).into_iter().flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair.trim_ascii()).ok()?.split_once('='));
    pairs.find(|(key, value)| *key == name && !value.is_empty()).map(|(_, value)| value)
}

/// Sets a cookie. An empty value removes it. With `SameSite=Strict`, it would be missing after the provider's redirect.
fn with_cookie(mut response: Response<Bytes>, (name, life_s): Cookie, value: &str) -> Response<Bytes> {
    let life_s = if value.is_empty() { 0 } else { life_s };
    let header = format!("{name}={value}; Max-Age={life_s}; Path=/; Secure; HttpOnly; SameSite=Lax");
    if let Ok(header) = HeaderValue::try_from(header) {
        response.headers_mut().append(SET_COOKIE, header);
    }
    response
}

fn decode(text: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&URL_SAFE_NO_PAD.decode(text).ok()?).into_owned())
}

/// Sends the browser back to the form, which shows the reason.
fn failure(next: &str, reason: &str) -> Response<Bytes> {
    with_cookie(
        redirect(next),
        FAILURE,
        &URL_SAFE_NO_PAD.encode(&reason.as_bytes()[..reason.len().min(TEXT_BYTES_MAX)]),
    )
}

fn redirect(to: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(LOCATION, HeaderValue::try_from(to).unwrap_or(HeaderValue::from_static("/")));
    response
}

fn response(media_type: &'static str, body: String) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

fn json_response(value: &Value) -> Response<Bytes> {
    response("application/json", value.to_string())
}

fn refusal(status: &Status) -> Response<Bytes> {
    let mut response = response("text/plain; charset=utf-8", status.message().to_owned());
    *response.status_mut() = match status.code() {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    response
}

fn no_random_bits(error: getrandom::Error) -> Status {
    Status::internal(format!("no random bits: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a request that must be answered without the daemon.
    async fn ask(request: http::request::Builder) -> Response<Bytes> {
        let nobody =
            rswarm_client::channel(|| async { Err::<tokio::io::Empty, _>(std::io::Error::other("no daemon")) });
        answer(&Daemon::new(nobody), "ui.test", request.body(Bytes::new()).unwrap(), None).await
    }

    #[tokio::test]
    async fn only_the_domains_own_pages_may_sign_in_and_out() {
        for path in ["/auth/password", "/auth/token", "/auth/sign-out"] {
            assert_eq!(ask(Request::post(path)).await.status(), 403);
            for origin in ["null", "http://ui.test", "https://shop.ui.test", "https://ui.test:8443"] {
                assert_eq!(ask(Request::post(path).header(ORIGIN, origin)).await.status(), 403, "{origin}");
            }
        }
        let out = ask(Request::post("/auth/sign-out").header(ORIGIN, "https://ui.test")).await;
        assert_eq!(out.headers()[SET_COOKIE], "__Host-rswarm=; Max-Age=0; Path=/; Secure; HttpOnly; SameSite=Lax");
    }

    #[tokio::test]
    async fn a_callback_needs_the_state_of_this_browser() {
        let flow = Flow::new("/services?q=a").unwrap();
        let own = format!("{}={}", FLOW.0, flow.text());
        for (cookie, query, next, reason) in [
            ("", "code=a&state=".to_owned(), "/", "has expired"),
            (own.as_str(), "code=a&state=other".to_owned(), "/", "has expired"),
            (own.as_str(), format!("error=access_denied&state={}", flow.state), "/services?q=a", "access_denied"),
        ] {
            let response = ask(Request::get(format!("/auth/callback?{query}")).header(COOKIE, cookie)).await;
            assert_eq!(response.headers()[LOCATION], next);
            let set = HeaderMap::from_iter([(COOKIE, response.headers()[SET_COOKIE].clone())]);
            assert!(super::cookie(&set, FAILURE).and_then(decode).unwrap().contains(reason), "{query}");
        }
    }

    #[test]
    fn a_sign_in_never_returns_to_another_site() {
        for next in ["", "https://a.test", "//a.test", "/\\a.test", "/\t/a.test", &"/a".repeat(TEXT_BYTES_MAX)] {
            assert_eq!(Flow::new(next).unwrap().next, "/", "{next}");
        }
        let flow = Flow::new("/auth/cli").unwrap();
        assert_eq!(Flow::read(&flow.text()), Some(flow));
    }

    #[test]
    fn the_provider_gets_the_challenge_and_not_the_verifier() {
        // The example of RFC 7636, appendix B.
        let flow = Flow { verifier: "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk".into(), ..Flow::new("/").unwrap() };
        let url = flow.url(&pb::SignInOptions {
            oidc_endpoint: "https://id.test/auth?tenant=a".into(),
            oidc_scopes: vec!["groups".into(), "openid".into()],
            ..Default::default()
        });
        assert!(url.starts_with("https://id.test/auth?tenant=a&response_type=code&"), "{url}");
        assert!(url.contains("&scope=openid+profile+groups&") && !url.contains(&flow.verifier), "{url}");
        assert!(url.contains("&code_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM&"), "{url}");
    }

    #[test]
    fn the_session_is_found_among_the_cookies_of_neighbours() {
        let token_in = |text: &[u8]| token(&HeaderMap::from_iter([(COOKIE, HeaderValue::from_bytes(text).unwrap())]));
        assert_eq!(token_in(b"a=\xff; __Host-rswarm-flow=b; __Host-rswarm=c").as_deref(), Some("c"));
        assert_eq!(token_in(b"\xc2\xa0__Host-rswarm=a; x__Host-rswarm=b; __Host-rswarm="), None);
    }

    #[test]
    fn the_page_for_the_command_line_loads_only_the_sign_in() {
        let page = command_line_page();
        assert!(page.contains("src=\"/web/pages/sign-in.js\"") && !page.contains("app.js"), "{page}");
    }
}
