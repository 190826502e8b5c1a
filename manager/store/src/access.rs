//! Reads users, tokens and allowances, and finds the rights of a token.

use std::collections::BTreeSet;
use std::sync::Arc;

use rswarm_types::access::allowance::{Allowance, Allowed, StackKey};
use rswarm_types::access::{AccessRole, Grant, Holder, Rights, Subject, SubjectKind, Token, scope};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::STACK_LABEL;
use rswarm_types::{TimestampMs, TokenId};

use crate::state::State;

impl State {
    /// Returns whether a user, a group or a token has the role of a deployer for this stack.
    pub fn has_deployers(&self, stack: &str) -> bool {
        let deploys = |grants: &[Grant]| {
            let applies = |grant: &Grant| grant.stack.as_deref().is_none_or(|own| scope::covers(own, stack));
            grants.iter().any(|grant| grant.role == AccessRole::Deployer && applies(grant))
        };
        self.subjects().any(|subject| deploys(&subject.grants))
            || self.tokens().any(|token| matches!(&token.holder, Holder::Itself(grants) if deploys(grants)))
    }

    /// Returns a token or session. It may have expired; [`Self::rights_of`] decides whether it is valid.
    pub fn token(&self, id: TokenId) -> Option<&Arc<Token>> {
        self.tokens.get(&id).map(|row| &row.record)
    }

    /// Like [`Self::token`], by the SHA-256 of the token.
    pub fn token_by_hash(&self, hash: &[u8; 32]) -> Option<&Arc<Token>> {
        self.indexes.token_hashes.get(hash).and_then(|id| self.token(*id))
    }

    /// Returns all tokens and sessions, ordered by id. Expired ones stay until the next command with an author.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.values().map(|row| &row.record)
    }

    /// Returns a user or group. Its grants have no effect unless [`Self::is_active`] is true.
    pub fn subject(&self, kind: SubjectKind, name: &str) -> Option<&Arc<Subject>> {
        self.subjects.get(&(kind, name.to_owned())).map(|row| &row.record)
    }

    /// Returns all users and groups, ordered by kind and name.
    pub fn subjects(&self) -> impl Iterator<Item = &Arc<Subject>> {
        self.subjects.values().map(|row| &row.record)
    }

    /// Returns whether the grants of a user or group have effect. Another provider may use the same names for other
    /// people, so grants count only for the provider for which they were given.
    pub fn is_active(&self, subject: &Subject) -> bool {
        subject.kind == SubjectKind::User || subject.issuer == self.oidc_issuer()
    }

    /// Returns the record of exactly this stack or pattern.
    pub fn allowance(&self, scope: &str) -> Option<&Arc<Allowance>> {
        self.allowances.get(scope).map(|row| &row.record)
    }

    /// Returns the records that apply to a stack: its own one, and then that of its pattern.
    pub fn allowances_of(&self, stack: &str) -> impl Iterator<Item = &Allowance> + use<'_> {
        let of_pattern = scope::patterns_over(stack).find_map(|pattern| self.allowance(&pattern));
        self.allowance(stack).into_iter().chain(of_pattern).map(Arc::as_ref)
    }

    /// Returns all allowances and limits of a stack, its own ones first.
    pub fn allowed_for(&self, stack: &str) -> impl Iterator<Item = &Allowed> + use<'_> {
        self.allowances_of(stack).flat_map(|own| &own.allowed)
    }

    /// Returns whether an admin has let the deployers of a stack use more than the defaults.
    pub fn has_allowances(&self, stack: &str) -> bool {
        self.allowed_for(stack).any(|allowed| !allowed.is_limit())
    }

    /// Returns the keys that decrypt the SOPS files of a stack.
    pub fn keys_of(&self, stack: &str) -> impl Iterator<Item = &StackKey> + use<'_> {
        self.allowances_of(stack).flat_map(|own| &own.keys)
    }

    /// Returns the allowances of all stacks that have any, ordered by stack.
    pub fn allowances(&self) -> impl Iterator<Item = &Arc<Allowance>> {
        self.allowances.values().map(|row| &row.record)
    }

    /// Returns what a token may do now. `None`: it has expired, its user was removed, or the cluster no longer uses its
    /// provider.
    pub fn rights_of(&self, token: &Token, wall: TimestampMs) -> Option<Rights> {
        if token.is_expired(wall) {
            return None;
        }
        let grants = match &token.holder {
            Holder::Itself(grants) => grants.clone(),
            Holder::User(name) => self.subject(SubjectKind::User, name)?.grants.clone(),
            Holder::Oidc { issuer, .. } if issuer.is_empty() || issuer != self.oidc_issuer() => return None,
            Holder::Oidc { subject, groups, .. } => {
                let groups = groups.iter().filter_map(|group| self.subject(SubjectKind::Group, group));
                let subjects = self.subject(SubjectKind::Oidc, subject).into_iter().chain(groups);
                let active = subjects.filter(|subject| self.is_active(subject));
                let grants: BTreeSet<&Grant> = active.flat_map(|subject| &subject.grants).collect_tree();
                grants.into_iter().cloned().collect()
            }
        };
        Some(Rights::new(grants))
    }

    /// Returns the names of all stacks that have objects, settings of volumes, grants or allowances. Patterns count too.
    pub fn stack_names(&self) -> BTreeSet<&str> {
        let mut names: BTreeSet<&str> = self.allowances.keys().map(String::as_str).collect_tree();
        let labels = (self.services().map(|service| &service.spec.labels))
            .chain(self.networks().map(|network| &network.spec.labels))
            .chain(self.payloads().map(|payload| &payload.spec.labels));
        names.extend(labels.filter_map(|labels| labels.get(STACK_LABEL)).map(String::as_str));
        names.extend(self.volume_policies().map(|policy| policy.stack.as_str()));
        let of_tokens = self.tokens().filter_map(|token| match &token.holder {
            Holder::Itself(grants) => Some(grants),
            Holder::User(_) | Holder::Oidc { .. } => None,
        });
        let grants = self.subjects().map(|subject| &subject.grants).chain(of_tokens).flatten();
        names.extend(grants.filter_map(|grant| grant.stack.as_deref()));
        names.remove("");
        names
    }

    /// Returns the issuer of the cluster's OIDC provider; empty = there is none.
    pub(crate) fn oidc_issuer(&self) -> &str {
        self.cluster().map_or("", |cluster| cluster.spec.ui.oidc_issuer.as_str())
    }
}
