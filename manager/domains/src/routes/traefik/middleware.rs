//! Converts the options of one of Traefik's middlewares.

use std::time::Duration;

use rswarm_types::edge::rule::{check_header, check_url, parse_clients, pattern};
use rswarm_types::edge::table::{AuthOptions, BasicAuth, Compression, ForwardAuth, Middleware, Rewrite};
use rswarm_types::parse::{parse_go_bool, parse_go_duration};
use rswarm_types::service::Service;

use super::options::Options;
use crate::routes::{Context, own};

/// Options of `headers` whose value becomes that of a response header.
const TEXT_HEADERS: [(&str, &str); 6] = [
    ("contentsecuritypolicy", "Content-Security-Policy"),
    ("contentsecuritypolicyreportonly", "Content-Security-Policy-Report-Only"),
    ("custombrowserxssvalue", "X-XSS-Protection"),
    ("customframeoptionsvalue", "X-Frame-Options"),
    ("permissionspolicy", "Permissions-Policy"),
    ("referrerpolicy", "Referrer-Policy"),
];
/// Options of `headers` that switch a response header on.
const FLAG_HEADERS: [(&str, &str, &str); 3] = [
    ("browserxssfilter", "X-XSS-Protection", "1; mode=block"),
    ("contenttypenosniff", "X-Content-Type-Options", "nosniff"),
    ("framedeny", "X-Frame-Options", "DENY"),
];

/// Returns the steps of a middleware that the labels of `owner` define.
pub fn convert(
    context: &Context<'_>,
    owner: &Service,
    mut all: Options<'_>,
    notes: &mut Vec<String>,
) -> Result<Vec<Middleware>, String> {
    let kind = all.first_word();
    let mut options = all.below(&kind);
    all.finish()?;
    let steps = match kind.as_str() {
        "redirectscheme" => vec![redirect(&mut options)?],
        "basicauth" => vec![Middleware::BasicAuth(BasicAuth {
            users: own::users(options.list("users").into_iter())?,
            realm: check_header("realm", options.text("realm").unwrap_or_default())?.1,
            removes_header: options.flag("removeheader")?.unwrap_or_default(),
            user_header: header_names(&mut options, "headerfield")?.pop().unwrap_or_default(),
        })],
        "forwardauth" => vec![forward_auth(context, owner, &mut options)?],
        "redirectregex" => vec![Middleware::RedirectUrl {
            rewrite: rewrite(&mut options)?,
            is_permanent: options.flag("permanent")?.unwrap_or_default(),
        }],
        "replacepathregex" => vec![Middleware::ReplacePath(rewrite(&mut options)?)],
        "replacepath" => {
            let whole = |path: String| Rewrite { pattern: "^.*$".into(), replacement: path.replace('$', "$$") };
            paths(&mut options, "path")?.into_iter().map(whole).map(Middleware::ReplacePath).collect()
        }
        "compress" => compress(&mut options, notes)?,
        "buffering" => buffering(&mut options, notes)?,
        "headers" => headers(&mut options, notes)?,
        "stripprefix" => {
            // The rest of the path always starts with a slash.
            options.flag("forceslash")?;
            vec![Middleware::StripPrefix(paths(&mut options, "prefixes")?)]
        }
        "addprefix" => paths(&mut options, "prefix")?.into_iter().map(Middleware::AddPrefix).collect(),
        "ipwhitelist" | "ipallowlist" => {
            let networks = options.list("sourcerange").into_iter().map(parse_clients);
            vec![Middleware::AllowClients(networks.collect::<Result<_, _>>()?)]
        }
        "ratelimit" => vec![Middleware::RateLimit {
            average: options.number("average")?.unwrap_or(0),
            period: options.text("period").map_or(Ok(Duration::from_secs(1)), period)?,
            burst: options.number("burst")?.unwrap_or(1),
        }],
        "retry" => {
            notes.push(format!("the middleware {kind} is ignored"));
            return Ok(Vec::new());
        }
        _ => return Err(format!("{kind} is not supported")),
    };
    options.finish().map(|()| steps)
}

fn forward_auth(context: &Context<'_>, owner: &Service, options: &mut Options<'_>) -> Result<Middleware, String> {
    let address = check_url(options.text("address").unwrap_or_default())?;
    // The edge sets the forwarded headers itself, never changes `Location`, and holds no response in memory.
    options.flag("trustforwardheader")?;
    options.flag("preservelocationheader")?;
    options.number::<i64>("maxresponsebodysize")?;
    if options.flag("forwardbody")? == Some(true) {
        return Err("not supported: forwardauth.forwardbody".into());
    }
    options.number::<i64>("maxbodysize")?;
    let auth = ForwardAuth {
        address: address.into(),
        service: context.service_of_url(address, Some(owner))?,
        request_headers: header_names(options, "authrequestheaders")?,
        response_headers: header_names(options, "authresponseheaders")?,
    };
    let more = AuthOptions {
        headers_pattern: options.text("authresponseheadersregex").unwrap_or_default().into(),
        cookies: options.list("addauthcookiestoresponse").into_iter().map(String::from).collect(),
        keeps_method: options.flag("preserverequestmethod")?.unwrap_or_default(),
    };
    if more == AuthOptions::default() {
        return Ok(Middleware::ForwardAuth(auth));
    }
    pattern(&more.headers_pattern).map(|_| Middleware::ExtendedForwardAuth(auth, more))
}

fn rewrite(options: &mut Options<'_>) -> Result<Rewrite, String> {
    let (Some(regex), Some(replacement)) = (options.text("regex"), options.text("replacement")) else {
        return Err("regex and replacement are required".into());
    };
    pattern(regex).map(|_| Rewrite { pattern: regex.into(), replacement: replacement.into() })
}

/// Options that the edge does not understand only turn compression off, because a route works without it.
fn compress(options: &mut Options<'_>, notes: &mut Vec<String>) -> Result<Vec<Middleware>, String> {
    let mut options = std::mem::take(options);
    let is_on = options.text("").and_then(parse_go_bool).unwrap_or(true);
    let mut types = |key| options.list(key).iter().map(|kind| kind.to_ascii_lowercase()).collect();
    let (included, excluded) = (types("includedcontenttypes"), types("excludedcontenttypes"));
    let min_bytes = options.number("minresponsebodybytes")?.unwrap_or(Compression::default().min_bytes);
    let encodings = options.list("encodings");
    let has_gzip = encodings.is_empty() || encodings.contains(&"gzip");
    if let Err(why) = options.finish().and(if has_gzip { Ok(()) } else { Err("the edge only has gzip".into()) }) {
        notes.push(format!("the middleware compress is ignored: {why}"));
        return Ok(Vec::new());
    }
    Ok(is_on.then_some(Middleware::Compress(Compression { min_bytes, included, excluded })).into_iter().collect())
}

fn buffering(options: &mut Options<'_>, notes: &mut Vec<String>) -> Result<Vec<Middleware>, String> {
    let unused = ["memrequestbodybytes", "memresponsebodybytes", "retryexpression"].map(|key| options.text(key));
    if unused.iter().any(Option::is_some) {
        notes.push("buffering only limits the size of requests: the edge streams all bodies".into());
    }
    if options.number::<u64>("maxresponsebodybytes")?.is_some_and(|bytes| bytes > 0) {
        return Err("not supported: buffering.maxresponsebodybytes".into());
    }
    Ok(options
        .number("maxrequestbodybytes")?
        .filter(|bytes| *bytes > 0)
        .map(Middleware::LimitBody)
        .into_iter()
        .collect())
}

fn redirect(options: &mut Options<'_>) -> Result<Middleware, String> {
    if options.text("scheme") != Some("https") || options.text("port").is_some_and(|port| port != "443") {
        return Err("redirectscheme supports only https on port 443".into());
    }
    Ok(Middleware::RedirectToHttps { is_permanent: options.flag("permanent")?.unwrap_or_default() })
}

fn headers(options: &mut Options<'_>, notes: &mut Vec<String>) -> Result<Vec<Middleware>, String> {
    let mut custom = |key: &str| -> Result<Vec<_>, String> {
        options.below(key).into_pairs().map(|(name, value)| check_header(&name, value)).collect()
    };
    let (request, mut response) = (custom("customrequestheaders")?, custom("customresponseheaders")?);
    for (key, name, value) in FLAG_HEADERS {
        response.extend(options.flag(key)?.filter(|is_on| *is_on).map(|_| (name.into(), value.into())));
    }
    for (key, name) in TEXT_HEADERS {
        if let Some(value) = options.text(key) {
            response.retain(|(other, _)| other != name);
            response.push(check_header(name, value)?);
        }
    }
    let mut word = |key: &str, word: &'static str| options.flag(key).map(|on| if on == Some(true) { word } else { "" });
    let words = [word("stsincludesubdomains", "; includeSubDomains")?, word("stspreload", "; preload")?].concat();
    if let Some(seconds @ 1..) = options.number::<u64>("stsseconds")? {
        response.push(("Strict-Transport-Security".into(), format!("max-age={seconds}{words}")));
    }
    if options.flag("forcestsheader")? == Some(true) {
        notes.push("forceSTSHeader is ignored: browsers accept the header only over HTTPS".into());
    }
    // With these values, the options only name what the edge does anyway.
    for (key, usual) in [("hostsproxyheaders", "X-Forwarded-Host"), ("sslproxyheaders.x-forwarded-proto", "https")] {
        if let Some(other) = options.text(key).filter(|value| !value.eq_ignore_ascii_case(usual)) {
            return Err(format!("headers.{key} is \"{other}\"; must be {usual}"));
        }
    }
    let redirects = options.flag("sslredirect")? == Some(true);
    let redirect = redirects.then_some(Middleware::RedirectToHttps { is_permanent: true });
    Ok(redirect.into_iter().chain([Middleware::Headers { request, response }]).collect())
}

fn header_names(options: &mut Options<'_>, key: &str) -> Result<Vec<String>, String> {
    options.list(key).into_iter().map(|name| Ok(check_header(name, "")?.0)).collect()
}

fn paths(options: &mut Options<'_>, key: &str) -> Result<Vec<String>, String> {
    let paths = options.list(key);
    let is_path = |path: &&str| path.starts_with('/') && path.chars().all(|c| c.is_ascii_graphic());
    if paths.is_empty() || !paths.iter().all(is_path) {
        return Err(format!("{key} must contain paths that start with /"));
    }
    Ok(paths.into_iter().map(String::from).collect())
}

/// Parses a duration. As in Traefik, a plain number means seconds.
fn period(text: &str) -> Result<Duration, String> {
    let read = text.parse().map(Duration::from_secs).ok().or_else(|| parse_go_duration(text).ok());
    read.filter(|period| !period.is_zero()).ok_or_else(|| format!("period is \"{text}\"; use a duration such as 1m"))
}
