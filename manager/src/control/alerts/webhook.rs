//! Sends a message to the webhook. Its URL is a secret, so no error contains it, nor the text of an answer, which may
//! repeat it.

use std::net::IpAddr;
use std::time::Duration;

use reqwest::header::RETRY_AFTER;
use reqwest::redirect::Policy;
use reqwest::{StatusCode, Url};
use rswarm_domains::{cause, client_builder};
use rswarm_store::State;
use rswarm_store::rules::stack_of_payload;
use rswarm_types::access::audit::printable;
use rswarm_types::alert::{NotifyFormat, NotifySpec};
use rswarm_types::payload::PayloadKind;

use super::Message;

/// Maximum time for one request.
const TIMEOUT: Duration = Duration::from_secs(10);
const URL_BYTES_MAX: usize = 4_096;

/// The receiver of alerts. It has no `Debug`, so that no log can print it.
#[derive(Clone, PartialEq, Eq)]
pub struct Webhook {
    url: Url,
    /// Never `Auto`.
    pub format: NotifyFormat,
}

/// Why a message was not delivered.
#[derive(Debug)]
pub struct Failure {
    pub reason: String,
    /// The pause that the webhook has asked for.
    pub retry_after: Duration,
}

impl Webhook {
    /// Returns the webhook of these settings, or why they cannot be used.
    pub fn of(state: &State, spec: &NotifySpec) -> Result<Self, String> {
        let name = &spec.secret;
        let content = rswarm_domains::secret(state, name)?;
        let secret = state.find_payload(PayloadKind::Secret, name).ok();
        if let Some(stack) = secret.and_then(|secret| stack_of_payload(secret)) {
            return Err(format!(
                "secret \"{name}\" belongs to stack \"{stack}\", whose deployers could redirect the alerts of all \
                 stacks; use a secret outside of stacks"
            ));
        }
        Self::parse(content, spec.format).ok_or_else(|| {
            format!(
                "secret \"{name}\" must contain only a URL with https:// or http://, of at most {URL_BYTES_MAX} bytes"
            )
        })
    }

    fn parse(content: &[u8], format: NotifyFormat) -> Option<Self> {
        let text = str::from_utf8(content).ok()?.trim();
        // The parser would drop line breaks, and so join two URLs into one.
        if text.len() > URL_BYTES_MAX || text.contains(char::is_whitespace) {
            return None;
        }
        let mut url = Url::parse(text).ok().filter(|url| ["https", "http"].contains(&url.scheme()))?;
        let host = url.host_str()?;
        let is_in = |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
        let format =
            match format {
                NotifyFormat::Auto if is_in("slack.com") => NotifyFormat::Slack,
                NotifyFormat::Auto if is_in("discord.com") || is_in("discordapp.com") => {
                    if url.path().ends_with("/slack") { NotifyFormat::Slack } else { NotifyFormat::Discord }
                }
                NotifyFormat::Auto if host.starts_with("ntfy.") => NotifyFormat::Ntfy,
                NotifyFormat::Auto => NotifyFormat::Json,
                given => given,
            };
        // Without `wait`, Discord also reports success for a message that it could not save.
        if format == NotifyFormat::Discord && !url.query_pairs().any(|(key, _)| key == "wait") {
            url.query_pairs_mut().append_pair("wait", "true");
        }
        Some(Self { url, format })
    }

    /// Makes one attempt to deliver a message.
    pub async fn send(&self, message: &Message<'_>) -> Result<(), Failure> {
        let host = self.url.host_str().unwrap_or_default();
        let unreachable = |why: String| Failure {
            // Some services have the secret in the name of the host, and errors of TLS contain that name.
            reason: printable(&format!("cannot reach the webhook: {}", why.replace(host, "HOST"))),
            retry_after: Duration::ZERO,
        };
        let failed = |error: reqwest::Error| match error.is_timeout() {
            true => unreachable(format!("no answer within {TIMEOUT:?}")),
            false => unreachable(cause(&error.without_url())),
        };
        // A redirect would turn the request into a GET without the message, and tell the URL to another server.
        let mut builder = client_builder("").map_err(unreachable)?.redirect(Policy::none()).timeout(TIMEOUT);
        if host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
            builder = builder.no_proxy();
        }
        let (headers, body) = message.request(self.format);
        let mut request = builder.build().map_err(failed)?.post(self.url.clone()).body(body);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let response = request.send().await.map_err(failed)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let advice = match status {
            StatusCode::BAD_REQUEST => "; check --notify-format",
            _ if status.is_redirection() => "; put the final URL into the secret",
            _ => "",
        };
        let wait =
            |name: &str| Duration::try_from_secs_f64(response.headers().get(name)?.to_str().ok()?.parse().ok()?).ok();
        // Discord's default API has milliseconds in `Retry-After`. Its own header always has seconds.
        let retry_after = wait("x-ratelimit-reset-after").or_else(|| wait(RETRY_AFTER.as_str())).unwrap_or_default();
        Err(Failure { reason: format!("the webhook answers {status}{advice}"), retry_after })
    }
}

#[cfg(test)]
mod tests {
    use rswarm_types::PayloadId;
    use rswarm_types::command::{Body, NewPayload};
    use rswarm_types::payload::{Content, PayloadSpec};
    use rswarm_types::spec::STACK_LABEL;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::harness::Lab;

    /// Sends a test message to a receiver on the loopback interface. Returns the result and the request.
    async fn exchange(answer: &str) -> (Result<(), Failure>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://:tk@{}/hunter2", listener.local_addr().unwrap());
        let webhook = Webhook::parse(url.as_bytes(), NotifyFormat::Ntfy).unwrap();
        let receive = async move {
            let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
            while !request.ends_with(b"arrive here.") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        };
        let message = Message::of(&[]);
        tokio::join!(webhook.send(&message), receive)
    }

    #[tokio::test]
    async fn a_password_in_the_url_becomes_a_header() {
        let (result, request) = exchange("HTTP/1.1 204 No Content\r\n\r\n").await;
        result.unwrap();
        for part in ["POST /hunter2 ", "authorization: Basic OnRr\r\n", "x-title: rswarm ui.test: test\r\n"] {
            assert!(request.contains(part), "{request}");
        }
    }

    #[tokio::test]
    async fn failures_say_why_without_the_url() {
        for (answer, reason, seconds) in [
            ("HTTP/1.1 404 No /hunter2\r\ncontent-length: 8\r\n\r\n/hunter2", "answers 404 Not Found", 0),
            ("HTTP/1.1 429 Slow\r\nretry-after: 7\r\ncontent-length: 0\r\n\r\n", "answers 429", 7),
            ("HTTP/1.1 429 Slow\r\nretry-after: 2500\r\nx-ratelimit-reset-after: 2.5\r\n\r\n", "answers 429", 2),
            ("HTTP/1.1 302 Found\r\nlocation: /hunter2/\r\ncontent-length: 0\r\n\r\n", "the final URL", 0),
            ("", "cannot reach the webhook", 0),
        ] {
            let failure = exchange(answer).await.0.unwrap_err();
            let is_safe = !failure.reason.contains("hunter2") && !failure.reason.contains("127.0.0.1");
            assert!(is_safe && failure.reason.contains(reason), "{failure:?}");
            assert_eq!(failure.retry_after.as_secs(), seconds);
        }
    }

    #[test]
    fn the_host_decides_the_format_and_only_one_url_is_accepted() {
        let parse = |text: &str| Webhook::parse(text.as_bytes(), NotifyFormat::Auto);
        for (text, format) in [
            ("https://hooks.slack.com/services/a\n", Some(NotifyFormat::Slack)),
            ("https://discord.com/api/webhooks/1/a", Some(NotifyFormat::Discord)),
            ("https://discord.com/api/webhooks/1/a/slack", Some(NotifyFormat::Slack)),
            ("https://ntfy.example.org/a", Some(NotifyFormat::Ntfy)),
            ("https://notslack.com/a", Some(NotifyFormat::Json)),
            ("https://a.test/\nhttps://b.test/", None),
            ("file:///a", None),
            ("a.test/a", None),
        ] {
            assert_eq!(parse(text).map(|webhook| webhook.format), format, "{text}");
        }
        let discord = parse("https://discord.com/a?thread_id=1").unwrap();
        assert_eq!(discord.url.query(), Some("thread_id=1&wait=true"));
    }

    #[test]
    fn the_secret_must_exist_contain_a_url_and_belong_to_no_stack() {
        let mut lab = Lab::new(0);
        for (id, name, text) in
            [(1, "hook", "https://a.test/"), (2, "bad", "hunter2"), (3, "shop_hook", "https://a.test/")]
        {
            let labels = name.split_once('_').map(|(stack, _)| (STACK_LABEL.to_owned(), stack.to_owned()));
            let spec =
                PayloadSpec { name: name.into(), labels: labels.into_iter().collect(), ..PayloadSpec::default() };
            let content = Content { bytes: text.as_bytes().into(), is_template: false };
            lab.run(Body::CreatePayload(Box::new(NewPayload { id: PayloadId(id), spec, content }))).unwrap();
        }
        let error =
            |name: &str| Webhook::of(&lab.state, &NotifySpec { secret: name.into(), ..NotifySpec::default() }).err();
        assert_eq!(error("hook"), None);
        for (name, part) in [("none", "not found"), ("bad", "only a URL"), ("shop_hook", "stack \"shop\"")] {
            assert!(error(name).is_some_and(|text| text.contains(part) && !text.contains("hunter2")), "{name}");
        }
    }
}
