//! The actions `access.VERB`, for users, tokens, roles and allowances. No dialog and no command contains a password.

use rswarm_api::pb;
use rswarm_api::pb::change_access_request::{self as request, Change};
use rswarm_client::{human, shell, token};
use rswarm_types::access::allowance::Allowed;
use rswarm_types::access::{AccessRole, Grant};
use tonic::Status;

use super::{Dialog, Done, Run, unknown};
use crate::mirror::Mirror;
use crate::pages::access::{KINDS, stacks};
use crate::view::{count, href_with, text};
use crate::{Context, calls};

const DAY_MS: u64 = 24 * 3_600_000;
/// The values of `--expires` that the dialog offers, with their labels and days; 0 = never.
const LIFETIMES: [(&str, &str, u64); 4] =
    [("7d", "7 days", 7), ("90d", "90 days", 90), ("365d", "1 year", 365), ("never", "never", 0)];
/// Characters of an allowance in the label of a checkbox.
const LABEL_LENGTH: usize = 60;
const OWN_ACCESS: &str = "You are signed in with this. Root on a manager can always restore your access.";

/// A request, and the result to show if it succeeds.
type Planned = Result<(Change, Done), Status>;

pub async fn plan(context: &Context, verb: &str, dialog: &mut Dialog) -> Result<Run, Status> {
    let (mirror, daemon) = (context.mirror()?, context.daemon.clone());
    if verb == "change-password" {
        let request = Form { mirror: &mirror, list: &pb::AccessList::default(), dialog }.change_password()?;
        return Ok(Box::pin(async move {
            daemon.change(request, |mut c, r| c.change_password(r)).await?;
            Ok(Done::new("Changed your password".to_owned()))
        }));
    }
    if !mirror.rights.is_admin() {
        return Err(Status::permission_denied("only admins manage users, tokens, roles and allowances"));
    }
    let list = (calls::ACCESS.run)(daemon.clone(), ()).await?;
    let (mut change, mut done) = Form { mirror: &mirror, list: &list, dialog }.describe(verb)?;
    let known = dialog.warnings.clone();
    Ok(Box::pin(async move {
        if let Change::CreateToken(new) = &mut change {
            let secret = token::generate().map_err(|error| Status::internal(format!("no random bits: {error}")))?;
            new.hash = token::hash(&secret).to_vec().into();
            done.secret = Some(secret);
        }
        let request = pb::ChangeAccessRequest { change: Some(change) };
        let mut warnings = daemon.change(request, |mut c, r| c.change_access(r)).await?.warnings;
        warnings.retain(|warning| !known.contains(warning));
        Ok(done.with_warnings(warnings))
    }))
}

struct Form<'a> {
    mirror: &'a Mirror,
    list: &'a pb::AccessList,
    dialog: &'a mut Dialog,
}

impl Form<'_> {
    fn describe(mut self, verb: &str) -> Planned {
        let object = self.dialog.object.clone();
        match verb {
            "create-user" => self.create_user(),
            "set-password" => self.set_password(object),
            "remove-user" => self.remove_user(object),
            "create-token" => self.create_token(),
            "remove-token" => self.remove_token(&object),
            "grant" => self.grant(&object),
            "revoke" => self.revoke(&object),
            "allow" => self.allow(&object),
            "disallow" => self.disallow(object),
            _ => Err(unknown(verb)),
        }
    }

    fn create_user(&mut self) -> Planned {
        self.dialog.ask("New user", "Create");
        self.dialog.summary = text("The user signs in with a password. The cluster keeps only its hash.");
        let (name, password) = (self.dialog.text("name", "Name", ""), self.password());
        let grants = self.grants()?;
        self.dialog.command = format!("rswarm user create{} {}", role_flags(&grants), word_or(&name, "NAME"));
        if self.mirror.cluster.ui.domain.is_empty() {
            let note = "Users can sign in once the dashboard has a domain: rswarm swarm update --ui-domain NAME";
            self.dialog.notes.push(note.into());
        }
        self.need(!name.is_empty(), "Enter a name.")?;
        let password = password.map_err(|hint| self.dialog.needs(hint))?;
        self.need(!grants.is_empty(), "Choose a stack.")?;
        let done = Done::new(format!("Created the user {name}"));
        Ok((Change::CreateUser(request::CreateUser { name, password, grants }), done))
    }

    fn set_password(&mut self, name: String) -> Planned {
        self.dialog.ask(format!("Set the password of {name}?"), "Set password");
        self.dialog.summary = text("This ends the user's sessions.");
        self.dialog.command = shell::command(&["user", "passwd", &name]);
        if self.is_caller("user", &name) {
            self.dialog.warnings.push("This is your own user, so you must sign in again.".into());
        }
        let password = self.password().map_err(|hint| self.dialog.needs(hint))?;
        let done = Done::new(format!("Set the password of {name}"));
        Ok((Change::SetPassword(request::SetPassword { name, password }), done))
    }

    fn change_password(&mut self) -> Result<pb::ChangePasswordRequest, Status> {
        self.dialog.ask("Change your password?", "Change password");
        self.dialog.summary = text("This ends your sessions, so you must sign in again.");
        self.dialog.command = shell::command(&["user", "passwd"]);
        let (current, password) = (self.dialog.password("current", "Current password"), self.password());
        self.need(!current.is_empty(), "Enter your current password.")?;
        Ok(pb::ChangePasswordRequest { current, password: password.map_err(|hint| self.dialog.needs(hint))? })
    }

    fn remove_user(&mut self, name: String) -> Planned {
        self.dialog.ask(format!("Remove the user {name}?"), "Remove");
        self.dialog.summary =
            text("This ends the user's sessions and terminals. Tokens that the user has created stay.");
        (self.dialog.command, self.dialog.is_dangerous) = (shell::command(&["user", "rm", &name]), true);
        if self.is_caller("user", &name) {
            self.dialog.warnings.push(OWN_ACCESS.into());
        }
        let done = Done::new(format!("Removed the user {name}"));
        Ok((Change::RemoveUser(name), done))
    }

    /// The request has no hash yet, because a preview must not make a token.
    fn create_token(&mut self) -> Planned {
        self.dialog.ask("New token", "Create");
        self.dialog.summary = text("You see the token once. The cluster keeps only its hash.");
        let name = self.dialog.text("name", "Name", "");
        let grants = self.grants()?;
        let expires =
            self.dialog.choice("expires", "Expires in", &LIFETIMES.map(|(value, label, _)| (value, label)), "90d")?;
        let (_, _, days) =
            LIFETIMES.into_iter().find(|(value, ..)| *value == expires).ok_or_else(|| unknown(&expires))?;
        self.dialog.command =
            format!("rswarm token create{} --expires {expires} {}", role_flags(&grants), word_or(&name, "NAME"));
        self.need(!name.is_empty(), "Enter a name.")?;
        self.need(!grants.is_empty(), "Choose a stack.")?;
        let done = Done::new(format!("Created the token {name}"));
        let new = request::CreateToken { name, grants, lifetime_ms: days * DAY_MS, ..Default::default() };
        Ok((Change::CreateToken(new), done))
    }

    /// `object` is the name of a token, or the id of a session.
    fn remove_token(&mut self, object: &str) -> Planned {
        let is_named = |it: &&pb::TokenView| if it.is_session { it.id == object } else { it.name == object };
        let token = self.list.tokens.iter().find(is_named).ok_or_else(|| missing("token or session", object))?;
        let (name, dialog) = (&token.name, &mut *self.dialog);
        let done = if token.is_session {
            dialog.ask(format!("End this session of {name}?"), "End session");
            dialog.summary = text("Its terminals and log streams end. The user can sign in again.");
            format!("Ended a session of {name}")
        } else {
            dialog.ask(format!("Remove the token {name}?"), "Remove");
            dialog.summary = text("It stops working at once, and its terminals and log streams end.");
            format!("Removed the token {name}")
        };
        (dialog.command, dialog.is_dangerous) = (shell::command(&["token", "rm", object]), true);
        dialog.basis.clone_from(&token.id);
        if token.id == self.mirror.caller.token {
            dialog.warnings.push(OWN_ACCESS.into());
        }
        Ok((Change::RemoveToken(token.id.clone()), Done::new(done)))
    }

    /// `object` is `KIND:NAME`, or empty if the dialog asks for both.
    fn grant(&mut self, object: &str) -> Planned {
        let (kind, name) = match object.split_once(':') {
            Some((kind, name)) => {
                self.dialog.ask(format!("Grant a role to {name}"), "Grant");
                (kind.to_owned(), name.to_owned())
            }
            None => {
                self.dialog.ask("Grant a role", "Grant");
                let kinds = [("user", "user"), ("token", "token"), ("group", "OIDC group"), ("oidc", "OIDC user")];
                let default = if self.mirror.cluster.ui.oidc_issuer.is_empty() { "user" } else { "group" };
                let kind = self.dialog.choice("kind", "To", &kinds, default)?;
                let name = self.dialog.text("name", if kind == "oidc" { "Claim \"sub\"" } else { "Name" }, "");
                (kind, name)
            }
        };
        self.dialog.summary = text("The role applies at once, in addition to the present ones.");
        let add = self.grants()?;
        self.dialog.command = role_command("grant", &kind, &name, &add);
        self.need(!name.is_empty(), "Enter a name.")?;
        if matches!(kind.as_str(), "user" | "token") {
            self.grants_of(&kind, &name)?;
        }
        self.need(!add.is_empty(), "Choose a stack.")?;
        let done = Done::new(format!("Granted {} to {name}", add.join(", ")));
        Ok((Change::Grants(request::Grants { kind, name, add, remove: Vec::new() }), done))
    }

    fn revoke(&mut self, object: &str) -> Planned {
        let (kind, name) = object.split_once(':').unwrap_or_default();
        self.dialog.ask(format!("Revoke roles of {name}?"), "Revoke");
        self.dialog.summary = text("This applies at once, and ends open terminals and log streams.");
        self.dialog.is_dangerous = true;
        let held = self.grants_of(kind, name)?;
        let options: Vec<(&str, &str)> = held.iter().map(|grant| (grant.as_str(), grant.as_str())).collect();
        let only: Vec<&str> = held.iter().map(String::as_str).filter(|_| held.len() == 1).collect();
        let remove = self.dialog.choices("roles", "Roles", &options, &only)?;
        self.dialog.command = role_command("revoke", kind, name, &remove);
        self.need(!remove.is_empty(), "Choose a role.")?;
        if remove.len() == held.len() {
            self.dialog.notes.push(format!("Afterwards, {name} has no role."));
        }
        if self.is_caller(kind, name) {
            self.dialog.warnings.push(OWN_ACCESS.into());
        }
        let done = Done::new(format!("Revoked {} of {name}", remove.join(", ")));
        Ok((Change::Grants(request::Grants { kind: kind.into(), name: name.into(), add: Vec::new(), remove }), done))
    }

    fn allow(&mut self, object: &str) -> Planned {
        self.dialog.ask("Let a stack's deployers use more", "Allow");
        let stack = self.dialog.text("stack", "Stack", object);
        let options = KINDS.map(|(kind, title, _)| (kind, if kind == "managers" { "Managers" } else { title }));
        let kind = self.dialog.choice("kind", "Kind", &options, "domain")?;
        let value = if kind == "managers" { String::new() } else { self.dialog.text("value", "Value", "") };
        self.dialog.command = format!("rswarm stack allow {} {}", allow_flag(&kind, &value), word_or(&stack, "STACK"));
        self.need(!stack.is_empty(), "Enter a stack.")?;
        check_stack(&stack)?;
        let allowed = match Allowed::parse(&kind, &value) {
            Err(why) if value.is_empty() => {
                let form = why.split_once("allowed: ").or(why.split_once("must be ")).map_or("", |(_, form)| form);
                return Err(self.dialog.needs(&format!("Enter a value: {form}")));
            }
            parsed => parsed.map_err(Status::invalid_argument)?,
        };
        self.dialog.warnings.extend(allowed.warning());
        self.dialog.is_dangerous = !self.dialog.warnings.is_empty();
        let done =
            Done::new(format!("Allowed {allowed} for {stack}")).then_open(href_with("access", &[("stack", &stack)]));
        let add = vec![pb::Allowed { kind, value: allowed.value() }];
        Ok((Change::Allow(request::Allow { stack, add, remove: Vec::new() }), done))
    }

    fn disallow(&mut self, stack: String) -> Planned {
        self.dialog.ask(format!("Remove allowances of {stack}?"), "Remove");
        self.dialog.summary =
            text("Services keep running. If one uses a removed allowance, only admins can change the stack.");
        self.dialog.is_dangerous = true;
        let held: Vec<&pb::Allowed> =
            self.list.allowances.iter().filter(|view| view.stack == stack).flat_map(|view| &view.allowed).collect();
        let flags: Vec<String> = held.iter().map(|it| allow_flag(&it.kind, &it.value)).collect();
        let labels: Vec<String> = flags.iter().map(|flag| human::ellipsis(flag, LABEL_LENGTH)).collect();
        let options: Vec<(&str, &str)> = flags.iter().zip(&labels).map(|(a, b)| (a.as_str(), b.as_str())).collect();
        let chosen = self.dialog.choices("allowances", "Allowances", &options, &[])?;
        self.need(!chosen.is_empty(), "Choose an allowance.")?;
        self.dialog.command = format!("rswarm stack allow --rm {} {}", chosen.join(" "), shell::word(&stack));
        let remove: Vec<pb::Allowed> =
            held.into_iter().zip(&flags).filter(|(_, flag)| chosen.contains(flag)).map(|(it, _)| it.clone()).collect();
        let done = Done::new(format!("Removed {} of {stack}", count(remove.len() as u64, "allowance")));
        Ok((Change::Allow(request::Allow { stack, add: Vec::new(), remove }), done))
    }

    /// Adds the fields for a role. The result is empty until a stack is chosen: no choice must not mean the cluster.
    fn grants(&mut self) -> Result<Vec<String>, Status> {
        let dialog = &mut *self.dialog;
        let roles = ["viewer", "deployer", "admin"].map(|role| (role, role));
        let role =
            dialog.choice("role", "Role", &roles, "viewer")?.parse::<Grant>().map_err(Status::invalid_argument)?.role;
        let (texts, words) = match role {
            AccessRole::Viewer => {
                (&mut dialog.notes, "A viewer sees services, tasks, charts and logs, but no values of variables.")
            }
            AccessRole::Deployer => (
                &mut dialog.notes,
                "A deployer can change the stack's services and open terminals, and can therefore read its secrets.",
            ),
            AccessRole::Admin => {
                (&mut dialog.warnings, "An admin can do everything, and is therefore root on every node.")
            }
        };
        texts.push(words.into());
        let scopes = [("stacks", "chosen stacks"), ("cluster", "the whole cluster")];
        if role == AccessRole::Admin || dialog.choice("scope", "For", &scopes, "stacks")? == "cluster" {
            return Ok(vec![role.to_string()]);
        }
        let known = stacks(self.mirror, self.list);
        let options: Vec<(&str, &str)> = known.iter().map(|stack| (stack.as_str(), stack.as_str())).collect();
        let mut chosen =
            if known.is_empty() { Vec::new() } else { dialog.choices("stacks", "Stacks", &options, &[])? };
        chosen.extend(Some(dialog.text("new_stack", "New stack", "")).filter(|stack| !stack.is_empty()));
        Ok(chosen.into_iter().map(|stack| format!("{role}:{stack}")).collect())
    }

    /// Adds the fields for a new password. The error is a hint for the user.
    fn password(&mut self) -> Result<String, &'static str> {
        let password = self.dialog.password("password", "Password");
        match self.dialog.password("repeated", "Repeat it") {
            _ if password.is_empty() => Err("Enter a password."),
            repeated if repeated != password => Err("Enter the same password twice."),
            _ => Ok(password),
        }
    }

    fn grants_of(&self, kind: &str, name: &str) -> Result<Vec<String>, Status> {
        let grants = match kind {
            "token" => self.list.tokens.iter().find(|it| !it.is_session && it.name == name).map(|it| &it.grants),
            _ => self.list.subjects.iter().find(|it| it.kind == kind && it.name == name).map(|it| &it.grants),
        };
        grants.cloned().ok_or_else(|| missing(kind, name))
    }

    fn is_caller(&self, kind: &str, name: &str) -> bool {
        self.mirror.caller.kind == kind && self.mirror.caller.name == name
    }

    fn need(&mut self, is_given: bool, hint: &str) -> Result<(), Status> {
        if is_given { Ok(()) } else { Err(self.dialog.needs(hint)) }
    }
}

fn check_stack(name: &str) -> Result<(), Status> {
    rswarm_types::access::scope::violation(name)
        .map_or(Ok(()), |violation| Err(Status::invalid_argument(violation.to_string())))
}

fn missing(kind: &str, name: &str) -> Status {
    Status::not_found(format!("there is no {kind} {name:?}"))
}

/// Returns a word for the shell, or a placeholder until the user has entered it.
fn word_or(value: &str, placeholder: &str) -> String {
    shell::word(if value.is_empty() { placeholder } else { value })
}

fn role_flags(grants: &[String]) -> String {
    grants.iter().fold(String::new(), |flags, grant| format!("{flags} {}", shell::flag("role", grant)))
}

fn role_command(verb: &str, kind: &str, name: &str, grants: &[String]) -> String {
    let holder =
        shell::flag(if kind == "oidc" { "oidc-user" } else { kind }, if name.is_empty() { "NAME" } else { name });
    let roles: Vec<String> = grants.iter().map(|grant| shell::word(grant)).collect();
    format!("rswarm role {verb} {holder} {}", if roles.is_empty() { "ROLE".into() } else { roles.join(" ") })
}

fn allow_flag(kind: &str, value: &str) -> String {
    match (kind, value) {
        ("managers", _) => "--managers".into(),
        (_, "") => shell::flag(kind, "VALUE"),
        _ => shell::flag(kind, value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::example;
    use crate::pages::access::tests::list;

    fn planned(verb: &str, object: &str, values: Value) -> (Dialog, Result<Change, String>) {
        let mut dialog = Dialog::new(object.into(), values.as_object().unwrap().clone());
        let result = Form { mirror: &example::cluster(), list: &list(), dialog: &mut dialog }.describe(verb);
        (dialog, result.map(|(change, _)| change).map_err(|status| status.message().to_owned()))
    }

    #[test]
    fn each_action_shows_its_command() {
        let token = json!({ "name": "ci2", "role": "deployer", "stacks": ["shop"], "new_stack": "docs" });
        for (verb, object, values, expected) in [
            ("create-token", "", token, "token create --role deployer:shop --role deployer:docs --expires 90d ci2"),
            ("remove-token", "id2", json!({}), "token rm id2"),
            ("remove-user", "new", json!({}), "user rm new"),
            (
                "grant",
                "",
                json!({ "kind": "oidc", "name": "-a:b", "scope": "cluster" }),
                "role grant --oidc-user=-a:b viewer",
            ),
            ("revoke", "group:shop team", json!({ "roles": ["viewer"] }), "role revoke --group 'shop team' viewer"),
            ("allow", "shop", json!({ "value": "*.example.org" }), "stack allow --domain '*.example.org' shop"),
            ("disallow", "shop", json!({ "allowances": ["--managers"] }), "stack allow --rm --managers shop"),
        ] {
            let (dialog, result) = planned(verb, object, values);
            assert_eq!((dialog.command, result.err()), (format!("rswarm {expected}"), None));
        }
    }

    #[test]
    fn a_role_without_a_stack_is_not_one_for_the_cluster() {
        assert_eq!(planned("create-token", "", json!({ "name": "ci2" })).1.unwrap_err(), "Choose a stack.");
        assert_eq!(planned("grant", "user:new", json!({})).1.unwrap_err(), "Choose a stack.");
    }

    #[test]
    fn a_password_is_entered_twice_and_only_reaches_the_request() {
        let values =
            |repeated: &str| json!({ "name": "ana", "role": "admin", "password": "blue horse", "repeated": repeated });
        assert_eq!(planned("create-user", "", values("blue")).1.unwrap_err(), "Enter the same password twice.");
        let (dialog, result) = planned("create-user", "", values("blue horse"));
        assert!(matches!(result, Ok(Change::CreateUser(user)) if user.password == "blue horse"));
        assert_eq!(dialog.command, "rswarm user create --role admin ana");
        assert!(!json!(dialog).to_string().contains("horse"));
    }

    #[test]
    fn risky_changes_warn_first() {
        let (dialog, _) = planned("allow", "shop", json!({ "kind": "bind", "value": "/etc" }));
        assert_eq!(dialog.warnings, ["--bind /etc can give the stack's deployers root on the nodes"]);
        assert_eq!(planned("revoke", "user:ops", json!({})).0.warnings, [OWN_ACCESS]);
        assert!(planned("remove-user", "new", json!({})).0.warnings.is_empty());
    }

    #[test]
    fn invalid_values_are_refused_with_the_allowed_ones() {
        for value in ["", "0"] {
            let why = planned("allow", "shop", json!({ "kind": "port", "value": value })).1.unwrap_err();
            assert!(why.ends_with("PORT or FIRST-LAST, with ports 1-65535"), "{why}");
        }
        assert_eq!(planned("grant", "token:ops", json!({})).1.unwrap_err(), "there is no token \"ops\"");
    }
}
