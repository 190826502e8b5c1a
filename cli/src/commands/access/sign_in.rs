//! The commands `sign-in` and `sign-out`.

use std::io::IsTerminal as _;

use rswarm_api::pb;
use rswarm_api::pb::sign_in_request::{Password, Proof};
use rswarm_types::access::TOKEN_PREFIX;
use tonic::Code;

use super::{caller, new_token};
use crate::args::Addressee;
use crate::args::ui::{SignIn, SignOut};
use crate::browser::Browser;
use crate::client::Client;
use crate::config::{self, Config, Session, StoredContext};
use crate::errors::{Error, Result};
use crate::host::{DEFAULT_CONTEXT, Host, Proofs};
use crate::https::Site;
use crate::human::now;
use crate::output::{line, note};
use crate::render::access::expiry;
use crate::{secret, token};

/// Returns the site that the argument names, or else that of the current context. `None`: the context has none.
fn named_site(to: &Addressee, url: Option<&str>) -> Result<Option<Site>> {
    let host = match url {
        None => to.host()?,
        Some(url) if url.starts_with("https://") => Host::parse(url, &to.proofs())?,
        Some(url) if !url.contains("://") => Host::parse(&format!("https://{url}"), &to.proofs())?,
        Some(_) => return Err(Error::Usage("invalid URL: passwords and tokens need https://".into())),
    };
    Ok(if let Host::Domain(site) = host { Some(site) } else { None })
}

fn no_url(command: &str) -> Error {
    Error::Usage(format!("the dashboard's address is missing: rswarm {command} https://DOMAIN"))
}

pub async fn sign_in(to: &Addressee, args: SignIn) -> Result<()> {
    if args.password_stdin && args.user.is_none() {
        return Err(Error::Usage("--password-stdin needs --user".into()));
    }
    let mut site = named_site(to, args.url.as_deref())?.ok_or_else(|| no_url("sign-in"))?;
    let path = config::path()?;
    let stored = Config::load(&path)?.sessions.remove(&site.to_string()).and_then(|session| session.ca);
    // Later commands may run in another folder.
    let ca = args.tlscacert.or(site.ca.take()).or(stored).map(std::path::absolute).transpose();
    site.ca = ca.map_err(|error| Error::Usage(format!("invalid --tlscacert: {error}")))?;
    let client = Client::connect_with(&Host::Domain(site.clone()), None).await?;
    // A wrong address must fail before the user types a secret.
    client.read(pb::Empty {}, async |mut c, r| c.get_sign_in_options(r).await).await?;
    let (token, caller) = match args.user {
        Some(user) => with_password(&client, user, args.password_stdin).await?,
        None => {
            let token = pasted_token(&site, !args.no_open)?;
            let caller = caller(&Client::connect_with(client.host(), Some(token.clone())).await?).await?;
            (token, caller)
        }
    };
    // Another command may have changed the file while this one waited.
    let mut config = Config::load(&path)?;
    let context = remember(&mut config, &site, token);
    config.save(&path)?;
    let (roles, end) = (caller.grants.join(", "), expiry(caller.expires_at, now()));
    line(&format!("Signed in to {site} as {} ({roles}). The session ends {end}.", caller.name))?;
    if token::given().is_some() {
        note(&format!("warning: {0} is set and overrides this session: unset {0}\n", token::VARIABLE));
    }
    if !to.host().is_ok_and(|host| host.to_string() == site.to_string()) {
        note(&match context {
            Some(name) => format!("To send commands there, run: rswarm context use {name}\n"),
            None => format!("To send commands there, add: --host {site}\n"),
        });
    }
    Ok(())
}

async fn with_password(client: &Client, user: String, is_piped: bool) -> Result<(String, pb::CallerView)> {
    let password = if is_piped { secret::read_all()? } else { secret::ask("Password: ", "use --password-stdin")? };
    let (token, hash) = new_token()?;
    let request = pb::SignInRequest { hash, proof: Some(Proof::Password(Password { user, password })) };
    Ok((token, client.change(request, async |mut c, r| c.sign_in(r).await).await?))
}

fn pasted_token(site: &Site, opens_browser: bool) -> Result<String> {
    let page = format!("{site}/auth/cli");
    note(&format!("Sign in at this address, and copy the token that it shows:\n\n    {page}\n\n"));
    let text = if std::io::stdin().is_terminal() {
        if let Some(Err(error)) = Browser::find().filter(|_| opens_browser).map(|browser| browser.open(page.as_ref())) {
            note(&format!("warning: cannot open a browser: {error}\n"));
        }
        secret::ask("Paste the token: ", "pass the token on standard input")?
    } else {
        secret::read_line()?
    };
    match text.trim() {
        token if token.starts_with(TOKEN_PREFIX) => Ok(token.to_owned()),
        _ => Err(Error::Usage(format!("this is not a token; tokens start with {TOKEN_PREFIX}"))),
    }
}

/// Stores a session. Returns the name of a context for its site, and creates one unless the domain's name is taken.
fn remember(config: &mut Config, site: &Site, token: String) -> Option<String> {
    let url = site.to_string();
    config.sessions.insert(url.clone(), Session { token, ca: site.ca.clone() });
    let leads_there = |context: &StoredContext| {
        Host::parse(&context.host, &Proofs::default()).is_ok_and(|host| host.to_string() == url)
    };
    if let Some((name, context)) = config.contexts.iter_mut().find(|(_, context)| leads_there(context)) {
        context.proofs.ca = site.ca.clone().or(context.proofs.ca.take());
        return Some(name.clone());
    }
    if site.name() == DEFAULT_CONTEXT || config.contexts.contains_key(site.name()) {
        return None;
    }
    let proofs = Proofs { ca: site.ca.clone(), ..Proofs::default() };
    config.contexts.insert(site.name().to_owned(), StoredContext { host: url, proofs, description: String::new() });
    Some(site.name().to_owned())
}

pub async fn sign_out(to: &Addressee, args: &SignOut) -> Result<()> {
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    let only = config.sessions.keys().next().filter(|_| config.sessions.len() == 1).cloned();
    let mut site = match named_site(to, args.url.as_deref())? {
        Some(site) => site,
        None if config.sessions.is_empty() => return line("Not signed in"),
        None => named_site(to, only.as_deref())?.ok_or_else(|| no_url("sign-out"))?,
    };
    let Some(Session { token, ca }) = config.sessions.remove(&site.to_string()) else {
        return line(&format!("Not signed in to {site}"));
    };
    // The token must leave this machine even if the cluster does not answer.
    config.save(&path)?;
    site.ca = site.ca.take().or(ca);
    match end_session(&site, token).await {
        Ok(()) => line(&format!("Signed out of {site}")),
        Err(error) => {
            note("warning: the token is removed from this machine, but may stay valid until it expires\n");
            Err(error)
        }
    }
}

async fn end_session(site: &Site, token: String) -> Result<()> {
    let client = Client::connect_with(&Host::Domain(site.clone()), Some(token)).await?;
    match client.daemon().change(pb::Empty {}, |mut c, r| async move { c.sign_out(r).await }).await {
        Err(status) if status.code() != Code::Unauthenticated => Err(client.explain(status)),
        // A session that has already ended is no error.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::parse;

    fn site(url: &str) -> Result<Site> {
        named_site(&parse(["rswarm", "whoami"].map(Into::into)).unwrap().to, Some(url)).map(Option::unwrap)
    }

    #[test]
    fn only_https_addresses_get_a_password() {
        for url in ["ui.test", "https://UI.test/", "ui.test:443"] {
            assert_eq!(site(url).unwrap().to_string(), "https://ui.test");
        }
        for url in ["http://ui.test", "tcp://ui.test", "/run/a.sock", "https://ui.test/a", "https://a:hunter2@ui.test"]
        {
            let error = site(url).unwrap_err();
            assert!(error.code() == 2 && !error.to_string().contains("hunter2"), "{url}: {error}");
        }
    }

    #[test]
    fn a_sign_in_adds_one_context_and_never_redirects_or_selects_one() {
        let mut config = Config::default();
        let mut signed_in = |url: &str, token: &str| remember(&mut config, &site(url).unwrap(), token.into());
        assert_eq!(signed_in("ui.test", "old").as_deref(), Some("ui.test"));
        assert_eq!(signed_in("ui.test", "new").as_deref(), Some("ui.test"));
        assert_eq!(signed_in("ui.test:8443", "other"), None);
        assert_eq!((config.contexts.len(), config.contexts["ui.test"].host.as_str()), (1, "https://ui.test"));
        assert_eq!((config.sessions["https://ui.test"].token.as_str(), config.current_context.as_str()), ("new", ""));
    }
}
