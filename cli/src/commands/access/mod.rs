//! The commands `user`, `token`, `role`, `stack allow`, `stack key` and `whoami`.

pub(super) mod audit;
pub(super) mod sign_in;

use rswarm_api::pb::change_access_request::{self as request, Change};
use rswarm_api::{Wire as _, pb};
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::{Rights, scope};

use crate::args::access::{Allow, CreateToken, Grants, Holder, Key, Role, Token, User};
use crate::args::ui::Whoami;
use crate::client::Client;
use crate::confirm::is_confirmed;
use crate::errors::{Error, Result};
use crate::human::now;
use crate::listing::ListArgs;
use crate::output::{line, note, out};
use crate::visible::visible;
use crate::{inspect, render, secret, specs, token};

const INSTEAD: &str = "use --password-stdin";
const CHECK_PERIOD: std::time::Duration = std::time::Duration::from_secs(1);

/// Returns the users, groups, tokens and allowances that the caller may see.
///
/// # Errors
/// Returns an error if the managers do not answer or deny access.
pub async fn list(client: &Client) -> Result<pb::AccessList> {
    client.read(pb::Empty {}, async |mut c, r| c.list_access(r).await).await
}

pub(super) async fn caller(client: &Client) -> Result<pb::CallerView> {
    client.read(pb::Empty {}, async |mut c, r| c.get_caller(r).await).await
}

/// Returns what the caller's token allows. Without a token, no role limits the caller, and no manager is asked.
pub(super) async fn rights(client: &Client) -> Result<Rights> {
    match client.daemon().is_limited() {
        true => Ok(rswarm_client::token::rights(&caller(client).await?)),
        false => Ok(Rights::admin()),
    }
}

/// Runs a command that outlives its single calls, until the caller's token ends or gets other roles.
pub(super) async fn while_permitted(client: &Client, command: impl Future<Output = Result<()>>) -> Result<()> {
    let first = rights(client).await?;
    let revoked = async {
        loop {
            tokio::time::sleep(CHECK_PERIOD).await;
            match rights(client).await {
                Ok(now) if now != first => return Error::Denied("your roles have changed".into()),
                Err(error @ Error::Denied(_)) => return error,
                // The cluster checks each call itself, so an outage need not end the command.
                Ok(_) | Err(_) => {}
            }
        }
    };
    tokio::select! {
        result = command => result,
        error = revoked => Err(error),
    }
}

/// Returns an error unless the caller is an admin. Others would get empty lists, or type a password in vain.
async fn need_admin(client: &Client) -> Result<()> {
    match rights(client).await?.is_admin() {
        true => Ok(()),
        false => Err(Error::Denied("only admins manage users, tokens and roles; see yours with: rswarm whoami".into())),
    }
}

async fn whole_list(client: &Client) -> Result<pb::AccessList> {
    need_admin(client).await?;
    list(client).await
}

async fn send(client: &Client, change: Change) -> Result<pb::AccessAnswer> {
    client.change(pb::ChangeAccessRequest { change: Some(change) }, async |mut c, r| c.change_access(r).await).await
}

async fn change(client: &Client, change: Change) -> Result<()> {
    show_answer(client, send(client, change).await?).await
}

/// Prints the warnings of a change. At a terminal, a question takes the place of each one about a locked stack.
async fn show_answer(client: &Client, answer: pb::AccessAnswer) -> Result<()> {
    for warning in &answer.warnings {
        match answer.locks.iter().find(|lock| lock.warning == *warning && crate::confirm::can_ask()) {
            Some(lock) => approve(client, lock).await?,
            None => note(&format!("warning: {warning}\n")),
        }
    }
    Ok(())
}

/// Asks whether a stack's deployers may use what already runs, and allows it.
async fn approve(client: &Client, lock: &pb::StackLock) -> Result<()> {
    let (stack, missing) = (&lock.stack, Vec::<Allowed>::from_pb(lock.missing.clone())?);
    let named: Vec<String> = missing
        .iter()
        .map(|one| format!("the {} {}", one.kind(), one.hidden().value()).trim_end().to_owned())
        .collect();
    note(&format!("{stack} uses {}.\n", visible(&named.join(", "))));
    missing.iter().filter_map(Allowed::warning).for_each(|danger| note(&format!("warning: {}\n", visible(&danger))));
    let later = format!("rswarm stack allow {stack}");
    // The role is granted already, so the end of the input only means no.
    if !is_confirmed("Let its deployers deploy it with these? They cannot build images.", &later).unwrap_or(false) {
        note(&format!("Only admins can change or enter {stack}. To see why: {later}\n"));
        return Ok(());
    }
    let allow = request::Allow { stack: stack.clone(), add: lock.missing.clone(), remove: Vec::new() };
    send(client, Change::Allow(allow)).await.map(drop)
}

async fn remove(client: &Client, names: Vec<String>, removal: fn(String) -> Change) -> Result<()> {
    let mut failed = Vec::new();
    for name in names {
        match change(client, removal(name.clone())).await {
            Ok(()) => line(&name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}

async fn new_password(client: &Client, is_piped: bool) -> Result<String> {
    if is_piped {
        return secret::read_all();
    }
    secret::need_terminal(INSTEAD)?;
    need_admin(client).await?;
    ask_twice()
}

async fn change_own_password(client: &Client, is_piped: bool) -> Result<()> {
    if !client.daemon().is_limited() {
        return Err(Error::Usage("you have not signed in, so name a user: rswarm user passwd USER_NAME".into()));
    }
    let (current, password) = match is_piped {
        false => (secret::ask("Current password: ", INSTEAD)?, ask_twice()?),
        true => match secret::read_all()?.lines().collect::<Vec<_>>()[..] {
            [current, new] => (current.to_owned(), new.to_owned()),
            _ => return Err(Error::Usage("the input needs two lines: the current password and the new one".into())),
        },
    };
    client.change(pb::ChangePasswordRequest { current, password }, async |mut c, r| c.change_password(r).await).await?;
    line("Changed your password and ended your sessions; sign in again.")
}

fn ask_twice() -> Result<String> {
    let password = secret::ask("New password: ", INSTEAD)?;
    if secret::ask("Repeat the password: ", INSTEAD)? != password {
        return Err(Error::Usage("the passwords differ; nothing was changed".into()));
    }
    Ok(password)
}

pub async fn users(client: &Client, command: User) -> Result<()> {
    match command {
        User::Create(args) => {
            specs::check_roles(&args.roles)?;
            let (name, password) = (args.name.clone(), new_password(client, args.password_stdin).await?);
            let has_roles = !args.roles.is_empty();
            change(client, Change::CreateUser(request::CreateUser { name, password, grants: args.roles })).await?;
            if !has_roles {
                note(&format!("note: the user needs a role to sign in: rswarm role grant --user {} ROLE\n", args.name));
            }
            line(&args.name)
        }
        User::Ls(args) => out(&render::access::users(&whole_list(client).await?, now()).show(&args)?),
        User::Passwd(args) => {
            let own = if rights(client).await?.is_admin() { None } else { Some(caller(client).await?.name) };
            let Some(name) = args.name.filter(|name| Some(name) != own.as_ref()) else {
                return change_own_password(client, args.password_stdin).await;
            };
            let password = new_password(client, args.password_stdin).await?;
            change(client, Change::SetPassword(request::SetPassword { name: name.clone(), password })).await?;
            line(&name)
        }
        User::Rm(args) => remove(client, args.names, Change::RemoveUser).await,
    }
}

pub async fn tokens(client: &Client, command: Token) -> Result<()> {
    match command {
        Token::Create(args) => create_token(client, args).await,
        Token::Ls(args) => out(&render::access::tokens(&whole_list(client).await?, now()).show(&args)?),
        Token::Rm(args) => remove(client, args.names, Change::RemoveToken).await,
    }
}

/// Returns a new token with its hash.
pub(super) fn new_token() -> Result<(String, bytes::Bytes)> {
    let token = rswarm_client::token::generate().map_err(|error| Error::Failed(format!("no random bits: {error}")))?;
    let hash = rswarm_client::token::hash(&token).to_vec().into();
    Ok((token, hash))
}

async fn create_token(client: &Client, args: CreateToken) -> Result<()> {
    specs::check_roles(&args.roles)?;
    let (lifetime_ms, (secret, hash)) = (specs::lifetime_ms(&args.expires)?, new_token()?);
    let new = request::CreateToken { name: args.name.clone(), hash, grants: args.roles, lifetime_ms };
    match send(client, Change::CreateToken(new)).await {
        Ok(answer) => {
            let end =
                if lifetime_ms == 0 { "never expires".to_owned() } else { format!("expires in {}", args.expires) };
            let (name, variable) = (&args.name, token::VARIABLE);
            note(&format!(
                "Created token {name}, which {end}. It is shown only once; clients read it from {variable}.\n"
            ));
            line(&secret)?;
            show_answer(client, answer).await
        }
        Err(error @ Error::OutcomeUnknown(_)) => {
            note("Keep this token. It works if `rswarm token ls` shows its name:\n");
            line(&secret).and(Err(error))
        }
        Err(error) => Err(error),
    }
}

pub async fn roles(client: &Client, command: Role) -> Result<()> {
    let (Grants { holder, roles }, is_granted) = match command {
        Role::Ls(args) => return out(&render::access::roles(&whole_list(client).await?).show(&args)?),
        Role::Grant(args) => (args, true),
        Role::Revoke(args) => (args, false),
    };
    specs::check_roles(&roles)?;
    let Holder { group, oidc_user, token, user } = holder;
    let flags = [("group", group), ("oidc", oidc_user), ("token", token), ("user", user)];
    let named = flags.into_iter().find_map(|(kind, name)| Some((kind, name.filter(|name| !name.is_empty())?)));
    let (kind, name) = named.ok_or_else(|| Error::Usage("the name of the user, group or token is empty".into()))?;
    let (add, remove) = if is_granted { (roles, Vec::new()) } else { (Vec::new(), roles) };
    change(client, Change::Grants(request::Grants { kind: kind.into(), name: name.clone(), add, remove })).await?;
    line(&name)
}

pub async fn allow(client: &Client, args: &Allow) -> Result<()> {
    let named = specs::allowances(args)?;
    let usage = |why: &str| Err(Error::Usage(why.into()));
    let stack = match (&args.stack, named.is_empty()) {
        (_, true) if args.rm => return usage("--rm needs the allowances to remove, e.g. --rm --port 8080"),
        (stack, true) => return list_allowances(client, stack.as_deref(), &args.list).await,
        _ if args.list.format.is_some() => return usage("--format is only for the list: leave out the other flags"),
        (None, false) => return usage("no stack is named: rswarm stack allow [OPTIONS] STACK"),
        (Some(stack), false) => stack,
    };
    let (add, remove) = if args.rm { (Vec::new(), named) } else { (named, Vec::new()) };
    change(client, Change::Allow(request::Allow { stack: stack.clone(), add, remove })).await?;
    line(stack)
}

async fn list_allowances(client: &Client, stack: Option<&str>, format: &ListArgs) -> Result<()> {
    let mut stacks = list(client).await?.allowances;
    stacks.retain(|view| stack.is_none_or(|stack| scope::covers(&view.stack, stack)));
    out(&render::access::allowances(&stacks).show(format)?)?;
    for view in stacks.iter().filter(|view| !view.locked.is_empty()) {
        let reasons = view.locked.join("\n").replace('\n', "\n         ");
        note(&format!("warning: only admins can change or enter stack \"{}\":\n         {reasons}\n", view.stack));
    }
    Ok(())
}

pub async fn key(client: &Client, Key { all, rm, rotate, stack }: Key) -> Result<()> {
    let request = pb::StackKeysRequest { stack, lists: all, rotates: rotate, remove: rm.clone() };
    let keys = client.change(request, async |mut c, r| c.change_stack_keys(r).await).await?.keys;
    match keys.first() {
        _ if all => out(&render::access::keys(&keys, now())),
        Some(key) if rm.is_empty() => line(&key.recipient),
        _ => rm.iter().try_for_each(|recipient| line(recipient)),
    }
}

pub async fn whoami(client: &Client, args: &Whoami) -> Result<()> {
    let caller = caller(client).await?;
    match args.format.as_deref() {
        None | Some("") => {
            render::access::caller_lines(&caller, now()).iter().try_for_each(|text| line(&visible(text)))
        }
        format => out(&inspect::text(vec![render::access::caller_json(&caller)], format)?),
    }
}
