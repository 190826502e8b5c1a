//! Commands for users, tokens, grants and allowances.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::access::allowance::{Allowance, Allowed, StackKey};
use rswarm_types::access::audit::printable;
use rswarm_types::access::{AccessChange, Grant, Holder, Subject, SubjectKind, Token, scope};
use rswarm_types::command::Answer;
use rswarm_types::conflict::NameInUse;
use rswarm_types::level::stored::TEAMS_LEVEL;
use rswarm_types::limits::{
    ALLOWED_MAX, GRANTS_MAX, OIDC_NAME_BYTES_MAX, SIGN_IN_GROUPS_MAX, SIGN_INS_MAX, SIGN_INS_PER_USER_MAX,
    STACK_KEYS_MAX, SUBJECTS_MAX, TOKENS_MAX,
};
use rswarm_types::sort::{CollectExt, SortExt};
use rswarm_types::{Refusal, TimestampMs, TokenId};

use super::Draft;

impl Draft {
    pub(super) fn change_access(&mut self, change: &AccessChange) -> Result<Answer, Refusal> {
        let violations = change.violations();
        if !violations.is_empty() {
            return Err(Refusal::Invalid(violations));
        }
        self.changed.access = true;
        match change {
            AccessChange::CreateUser { name, password_hash, grants } => {
                self.create_user(name, password_hash, grants)?
            }
            AccessChange::SetPassword { name, password_hash } => {
                let user = self.user(name)?;
                self.end_sessions(name);
                self.state.put_subject(Subject { password_hash: password_hash.clone(), ..user });
            }
            AccessChange::RemoveUser { name } if self.state.level() >= TEAMS_LEVEL && self.user(name).is_err() => {
                self.remove_oidc_user(name)?
            }
            AccessChange::RemoveUser { name } => {
                self.user(name)?;
                // A later user with the same name must not inherit the sessions.
                self.end_sessions(name);
                self.disown_follows(name);
                self.state.remove_subject(SubjectKind::User, name);
            }
            AccessChange::CreateToken(token) => self.create_token(token)?,
            AccessChange::SignIn { session, password_hash } => self.sign_in(session, password_hash)?,
            AccessChange::RemoveToken { id } => {
                self.token(*id)?;
                self.state.remove_token(*id);
            }
            AccessChange::GrantSubject { kind, name, add, remove } => self.grant_subject(*kind, name, add, remove)?,
            AccessChange::GrantToken { id, add, remove } => self.grant_token(*id, add, remove)?,
            AccessChange::Allow { stack, add, remove } => self.allow(stack, add, remove)?,
            AccessChange::Keys { stack, add, remove } => self.change_keys(stack, add.as_ref(), remove)?,
        }
        Ok(Answer::Done)
    }

    pub(super) fn remove_expired_tokens(&mut self) {
        while let Some((at, id)) = self.state.indexes.token_expiries.get_min().copied()
            && at <= self.wall
        {
            self.changed.access = true;
            self.state.remove_token(id);
        }
    }

    fn create_user(&mut self, name: &str, password_hash: &str, grants: &[Grant]) -> Result<(), Refusal> {
        if self.state.subject(SubjectKind::User, name).is_some() {
            return Err(Refusal::Conflict(NameInUse { kind: "user", name, user: "another user" }.to_string()));
        }
        let user = self.new_subject(SubjectKind::User, name)?;
        let grants = self.regranted(&[], grants, &[], "the user")?;
        self.state.put_subject(Subject { password_hash: password_hash.into(), grants, ..user });
        Ok(())
    }

    fn grant_subject(&mut self, kind: SubjectKind, name: &str, add: &[Grant], remove: &[Grant]) -> Result<(), Refusal> {
        let issuer = self.state.oidc_issuer();
        let mut subject = match self.state.subject(kind, name) {
            Some(known) if self.state.is_active(known) || add.is_empty() => known.as_ref().clone(),
            None if kind == SubjectKind::User || add.is_empty() => return Err(Refusal::not_found(kind.noun(), name)),
            _ if issuer.is_empty() => {
                return Err(Refusal::Conflict(format!(
                    "{} \"{name}\" cannot get a role, because the cluster has no OIDC provider\n       \
                     set one first: rswarm swarm update --oidc-issuer URL --oidc-client-id ID",
                    kind.noun(),
                )));
            }
            // The grants for a former provider were meant for somebody else.
            Some(former) => Subject { issuer: issuer.into(), grants: Vec::new(), ..former.as_ref().clone() },
            None => Subject { issuer: issuer.into(), ..self.new_subject(kind, name)? },
        };
        subject.grants = self.regranted(&subject.grants, add, remove, &format!("{} \"{name}\"", kind.noun()))?;
        if kind != SubjectKind::User && subject.grants.is_empty() {
            self.state.remove_subject(kind, name);
        } else {
            self.state.put_subject(subject);
        }
        Ok(())
    }

    /// Ends the sessions and the own roles of a provider's user.
    fn remove_oidc_user(&mut self, name: &str) -> Result<(), Refusal> {
        let subject = self.state.find_oidc_user(name)?.to_owned();
        let sessions: Vec<_> = self.state.oidc_sessions(&subject).map(|token| token.id).collect();
        for id in sessions {
            self.state.remove_token(id);
        }
        self.state.remove_subject(SubjectKind::Oidc, &subject);
        Ok(())
    }

    fn new_subject(&self, kind: SubjectKind, name: &str) -> Result<Subject, Refusal> {
        if self.state.subjects.len() >= SUBJECTS_MAX {
            return Err(Refusal::Exhausted(format!(
                "the cluster has {SUBJECTS_MAX} users and groups, which is the limit\n       \
                 remove some, or give roles to the groups of an OIDC provider"
            )));
        }
        let (issuer, password_hash) = (String::new(), String::new());
        Ok(Subject { kind, name: name.into(), issuer, password_hash, grants: Vec::new(), created_at: self.wall })
    }

    fn create_token(&mut self, token: &Token) -> Result<(), Refusal> {
        let named = || self.state.tokens().filter(|other| !other.is_session());
        if let Some(other) = named().find(|other| other.name == token.name) {
            let user = format!("token {}", other.id.short());
            return Err(Refusal::Conflict(NameInUse { kind: "token", name: &token.name, user: &user }.to_string()));
        }
        if named().count() >= TOKENS_MAX {
            return Err(Refusal::Exhausted(format!(
                "the cluster has {TOKENS_MAX} tokens, which is the limit\n       remove some: rswarm token rm"
            )));
        }
        let mut token = token.clone();
        if let Holder::Itself(grants) = &mut token.holder {
            *grants = self.regranted(&[], grants, &[], "the token")?;
        }
        self.add_token(token)
    }

    fn grant_token(&mut self, id: TokenId, add: &[Grant], remove: &[Grant]) -> Result<(), Refusal> {
        let token = self.token(id)?;
        let Holder::Itself(grants) = &token.holder else {
            return Err(Refusal::Conflict(format!(
                "token {} is a session of \"{}\"\n       change the roles of the user or group instead",
                id.short(),
                token.name,
            )));
        };
        let grants = self.regranted(grants, add, remove, &format!("token \"{}\"", token.name))?;
        self.state.put_token(Token { holder: Holder::Itself(grants), ..token });
        Ok(())
    }

    fn sign_in(&mut self, session: &Token, password_hash: &str) -> Result<(), Refusal> {
        let mut session = Token { name: printable(&session.name), ..session.clone() };
        let is_proven = match &mut session.holder {
            // The manager has checked the password against this hash, which may have changed meanwhile.
            Holder::User(name) => {
                self.state.subject(SubjectKind::User, name).is_some_and(|user| user.password_hash == password_hash)
            }
            Holder::Oidc { groups, .. } => {
                groups.retain(|group| group.len() <= OIDC_NAME_BYTES_MAX);
                if groups.len() > SIGN_IN_GROUPS_MAX {
                    groups.retain(|group| self.state.subject(SubjectKind::Group, group).is_some());
                    groups.truncate(SIGN_IN_GROUPS_MAX);
                }
                true
            }
            Holder::Itself(_) => false,
        };
        let (true, Some(rights), Some((kind, _, name))) =
            (is_proven, self.state.rights_of(&session, self.wall), session.holder.user())
        else {
            return Err(Refusal::Denied("the user or the provider has changed during the sign-in; try again".into()));
        };
        if rights.grants.is_empty() {
            return Err(Refusal::Denied(format!(
                "{} \"{name}\" has no role in this cluster\n       ask an admin for one: rswarm role grant",
                kind.noun(),
            )));
        }
        let sessions = self.sessions(session.holder.user());
        for (_, oldest) in &sessions[..sessions.len().saturating_sub(SIGN_INS_PER_USER_MAX - 1)] {
            self.state.remove_token(*oldest);
        }
        if self.state.tokens().filter(|token| token.is_session()).count() >= SIGN_INS_MAX {
            return Err(Refusal::Exhausted(format!(
                "the cluster has {SIGN_INS_MAX} sessions, which is the limit\n       \
                 wait until some expire, or ask an admin to end some: rswarm token rm"
            )));
        }
        self.add_token(session)
    }

    fn add_token(&mut self, token: Token) -> Result<(), Refusal> {
        if self.state.token(token.id).is_some() || self.state.token_by_hash(&token.hash).is_some() {
            return Err(Refusal::Conflict("this token already exists; generate a new one".into()));
        }
        self.state.put_token(token);
        Ok(())
    }

    fn end_sessions(&mut self, name: &str) {
        for (_, id) in self.sessions(Some((SubjectKind::User, "", name))) {
            self.state.remove_token(id);
        }
    }

    /// Returns the sessions of a user, oldest first.
    fn sessions(&self, user: Option<(SubjectKind, &str, &str)>) -> Vec<(TimestampMs, TokenId)> {
        let own = self.state.tokens().filter(|token| token.is_session() && token.holder.user() == user);
        let mut sessions: Vec<_> = own.map(|token| (token.created_at, token.id)).collect();
        sessions.order();
        sessions
    }

    /// Returns the grants after a change, in order and without duplicates. `who` names their holder in messages.
    fn regranted(&self, grants: &[Grant], add: &[Grant], remove: &[Grant], who: &str) -> Result<Vec<Grant>, Refusal> {
        if let Some(missing) = remove.iter().find(|grant| !grants.contains(grant)) {
            return Err(Refusal::Conflict(format!(
                "{who} does not have the role {missing}\n       list the roles: rswarm role ls"
            )));
        }
        let mut stacks = self.state.stack_names();
        let added = || add.iter().filter_map(|grant| grant.stack.as_deref());
        stacks.extend(added());
        for stack in added() {
            if let Some(other) = stacks.iter().copied().find(|other| overlap(stack, other)) {
                return Err(Refusal::Conflict(format!(
                    "the stacks \"{stack}\" and \"{other}\" overlap: both could own the same names\n       \
                     rename one of them, e.g. with \"-\" in place of \"_\""
                )));
            }
        }
        let all: BTreeSet<&Grant> = grants.iter().filter(|grant| !remove.contains(grant)).chain(add).collect_tree();
        if all.len() > GRANTS_MAX {
            return Err(Refusal::Exhausted(format!("{who} would have {} roles; the limit is {GRANTS_MAX}", all.len())));
        }
        Ok(all.into_iter().cloned().collect())
    }

    fn allow(&mut self, stack: &str, add: &[Allowed], remove: &[Allowed]) -> Result<(), Refusal> {
        let Allowance { allowed: known, keys, .. } = self.allowance(stack)?;
        if let Some(missing) = remove.iter().find(|allowed| !known.contains(allowed)) {
            return Err(Refusal::Conflict(format!(
                "stack \"{stack}\" does not have the allowance {missing}\n       \
                 list its allowances: rswarm stack allow {stack}"
            )));
        }
        let mut all: BTreeSet<&Allowed> = known.iter().filter(|allowed| !remove.contains(allowed)).collect_tree();
        for new in add {
            all.retain(|old| !new.replaces(old));
            all.insert(new);
        }
        if all.len() > ALLOWED_MAX {
            return Err(Refusal::Exhausted(format!(
                "stack \"{stack}\" would have {} allowances; the limit is {ALLOWED_MAX}",
                all.len(),
            )));
        }
        self.keep_allowance(Allowance { stack: stack.into(), allowed: all.into_iter().cloned().collect(), keys });
        Ok(())
    }

    fn change_keys(&mut self, stack: &str, add: Option<&StackKey>, remove: &[String]) -> Result<(), Refusal> {
        let mut own = self.allowance(stack)?;
        if let Some(missing) = remove.iter().find(|gone| own.keys.iter().all(|key| key.recipient != **gone)) {
            return Err(Refusal::Conflict(format!(
                "stack \"{stack}\" has no key {:?}\n       list its keys: rswarm stack key --all {}",
                printable(missing),
                rswarm_types::shell::word(stack),
            )));
        }
        own.keys.retain(|key| !remove.contains(&key.recipient));
        own.keys.extend(add.cloned());
        if own.keys.len() > STACK_KEYS_MAX {
            return Err(Refusal::Exhausted(format!(
                "stack \"{stack}\" has {STACK_KEYS_MAX} keys, which is the limit\n       \
                 remove an old one: rswarm stack key --rm RECIPIENT {}",
                rswarm_types::shell::word(stack),
            )));
        }
        self.keep_allowance(own);
        Ok(())
    }

    /// Returns the record of a stack or pattern, or an empty one. A stack has at most one pattern with a record.
    fn allowance(&self, stack: &str) -> Result<Allowance, Refusal> {
        let patterns = self.state.allowances().map(|own| &own.stack).filter(|own| scope::is_pattern(own));
        let mut others = patterns.filter(|other| scope::is_pattern(stack) && *other != stack);
        if let Some(other) = others.find(|other| scope::meet(other, stack)) {
            return Err(Refusal::Conflict(format!(
                "the patterns \"{stack}\" and \"{other}\" overlap, and \"{other}\" already has allowances or keys\n       \
                 choose a pattern that starts differently, or name single stacks"
            )));
        }
        let empty = || Allowance { stack: stack.into(), ..Allowance::default() };
        Ok(self.state.allowance(stack).map_or_else(empty, |own| Allowance::clone(own)))
    }

    fn keep_allowance(&mut self, allowance: Allowance) {
        if allowance.allowed.is_empty() && allowance.keys.is_empty() {
            self.state.remove_allowance(&allowance.stack);
        } else {
            self.state.put_allowance(allowance);
        }
    }

    fn user(&self, name: &str) -> Result<Subject, Refusal> {
        let user = self.state.subject(SubjectKind::User, name).map(Arc::as_ref);
        user.cloned().ok_or_else(|| Refusal::not_found("user", printable(name)))
    }

    fn token(&self, id: TokenId) -> Result<Token, Refusal> {
        self.state.token(id).map(Arc::as_ref).cloned().ok_or_else(|| Refusal::not_found("token", id))
    }
}

/// Returns whether one name could have the prefixes of two different stacks. DNS ignores the case of names.
fn overlap(a: &str, b: &str) -> bool {
    let (lower_a, lower_b) = (a.to_ascii_lowercase(), b.to_ascii_lowercase());
    let extends = |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('_'));
    a != b && (lower_a == lower_b || extends(&lower_a, &lower_b) || extends(&lower_b, &lower_a))
}
