//! API calls with which users sign in and out.

use std::sync::Arc;
use std::time::Duration;

use rswarm_api::pb;
use rswarm_api::pb::sign_in_request::{Oidc, Password, Proof};
use rswarm_domains::routes::own_certificate;
use rswarm_store::State;
use rswarm_types::access::audit::{Author, AuthorKind, Note};
use rswarm_types::access::ui::UiSpec;
use rswarm_types::access::{AccessChange, Holder, SubjectKind, Token};
use rswarm_types::command::Body;
use rswarm_types::edge::domain::Tls;
use rswarm_types::{Refusal, TimestampMs, TokenId};
use tokio::time::Instant;
use tonic::{Request, Status};

use super::authorize::{Ask, Permit};
use crate::control::sign_in::oidc::{Identity, Provider};
use crate::control::sign_in::throttle::Attempt;
use crate::control::sign_in::{hash_password, is_password};
use crate::control::{ControlService, refuse};

const SESSION_LIFE: Duration = Duration::from_secs(12 * 3_600);
/// Maximum size of a provider's code with its verifier and nonce, in bytes.
const CODE_BYTES_MAX: usize = 8 << 10;

/// A user whose proof was right.
struct Proven {
    name: String,
    holder: Holder,
    /// The hash against which the password was checked; empty for a provider's user.
    password_hash: String,
    expires_at: TimestampMs,
    /// The reason why a provider's user has no groups.
    remark: Option<String>,
}

impl ControlService {
    pub(in crate::control) async fn sign_in_options(
        &self,
        request: Request<pb::Empty>,
    ) -> Result<pb::SignInOptions, Status> {
        self.permit(&request, "GetSignInOptions")?;
        // Anybody may ask, so the leader is not involved.
        let state = self.core.consensus.local().state;
        let ui = ui_of(&state);
        let mut options = pb::SignInOptions {
            has_passwords: state.subjects().any(|subject| subject.kind == SubjectKind::User),
            domain: ui.domain.clone(),
            ..Default::default()
        };
        if !ui.oidc_issuer.is_empty() {
            match self.provider(&state, &ui).await {
                Ok(provider) => options.oidc_endpoint = provider.authorization_endpoint().to_owned(),
                Err(why) => options.oidc_error = why,
            }
            (options.oidc_issuer, options.oidc_client_id) = (ui.oidc_issuer, ui.oidc_client_id);
            options.oidc_scopes = ui.oidc_scopes;
        }
        Ok(options)
    }

    pub(in crate::control) async fn sign_in(
        &self,
        request: Request<pb::SignInRequest>,
    ) -> Result<pb::CallerView, Status> {
        let permit = self.permit(&request, "SignIn")?;
        let mut message = request.into_inner();
        // The log stores the hash of the message, from which a password would be easy to guess.
        let proof = message.proof.take().ok_or_else(|| Status::invalid_argument("no password or code"))?;
        let hash = <[u8; 32]>::try_from(&message.hash[..]);
        let hash = hash.map_err(|_| Status::invalid_argument("the hash of a token must have 32 bytes"))?;
        let (state, now) = (self.read().await?.state, self.core.consensus.environment().wall());
        // A client repeats a call whose answer was lost, but a provider accepts each code only once.
        if let Some(session) = state.token_by_hash(&hash).filter(|token| token.is_session()) {
            return view(&state, session, now).ok_or_else(session_ended);
        }
        let Proven { name, holder, password_hash, expires_at, remark } = match proof {
            Proof::Password(proof) => self.check_password(&state, &permit, proof, now).await?,
            Proof::Oidc(proof) => self.check_code(&state, &permit, &proof, now).await?,
            Proof::Copy(_) => {
                let Token { name, holder, expires_at, .. } = own_session(&state, &permit)?.clone();
                let user = if let Holder::User(user) = &holder { password_hash(&state, user) } else { None };
                Proven { name, holder, password_hash: user.unwrap_or_default(), expires_at, remark: None }
            }
        };
        let (id, created_by) = (TokenId(self.core.consensus.environment().random()), name.clone());
        let session = Token { id, name, hash, holder, created_by, created_at: now, expires_at };
        let Some(view) = view(&state, &session, now).filter(|view| !view.grants.is_empty()) else {
            let why = [without_role(&session)].into_iter().chain(remark).collect::<Vec<_>>().join("; ");
            self.note_failure(&permit, &session.name, &why).await;
            return Err(Status::permission_denied(why));
        };
        let body = Body::Access(Box::new(AccessChange::SignIn { session, password_hash }));
        self.change(Ask::new(permit, "SignIn", &message), move |_| Ok(body)).await?;
        Ok(view)
    }

    pub(in crate::control) async fn sign_out(&self, request: Request<pb::Empty>) -> Result<pb::Empty, Status> {
        let permit = self.permit(&request, "SignOut")?;
        let ask = Ask::new(permit.clone(), "SignOut", request.get_ref());
        let changed = self.change(ask, |state| {
            Ok(Body::Access(Box::new(AccessChange::RemoveToken { id: own_session(state, &permit)?.id })))
        });
        changed.await.map(|_| pb::Empty {})
    }

    pub(in crate::control) async fn change_own_password(
        &self,
        request: Request<pb::ChangePasswordRequest>,
    ) -> Result<pb::Empty, Status> {
        let permit = self.permit(&request, "ChangePassword")?;
        let (state, pb::ChangePasswordRequest { current, password }) = (self.read().await?.state, request.into_inner());
        let Ok(Token { holder: Holder::User(name), .. }) = own_session(&state, &permit) else {
            return Err(Status::failed_precondition(
                "you have not signed in with a password; admins set one with: rswarm user passwd NAME",
            ));
        };
        let proof = Password { user: name.clone(), password: current };
        // Clients take `Unauthenticated` for the end of their session.
        self.check_password(&state, &permit, proof, self.core.consensus.wall()).await.map_err(|status| match status
            .code()
        {
            tonic::Code::Unauthenticated => Status::invalid_argument("the current password is wrong"),
            _ => status,
        })?;
        let change = AccessChange::SetPassword { name: name.clone(), password_hash: hash_password(password).await? };
        // The log stores a hash of the message, so the passwords stay out of it.
        let ask = Ask::new(permit, "ChangePassword", &pb::Empty {});
        self.change(ask, move |_| Ok(Body::Access(Box::new(change)))).await.map(|_| pb::Empty {})
    }

    async fn check_password(
        &self,
        state: &State,
        permit: &Permit,
        Password { user, password }: Password,
        now: TimestampMs,
    ) -> Result<Proven, Status> {
        let attempt = self.begin_attempt(permit, Some(&user))?;
        let known = password_hash(state, &user);
        if !is_password(password, known.clone()).await? {
            // An unknown name may be a password in the wrong field.
            let (object, why) = if known.is_some() { (user.as_str(), "wrong password") } else { ("", "unknown user") };
            self.note_failure(permit, object, why).await;
            return Err(Status::unauthenticated("wrong user name or password"));
        }
        self.sign_ins.throttle().succeeded(&attempt);
        let (password_hash, expires_at) = (known.unwrap_or_default(), now.after(SESSION_LIFE));
        Ok(Proven { name: user.clone(), holder: Holder::User(user), password_hash, expires_at, remark: None })
    }

    async fn check_code(
        &self,
        state: &State,
        permit: &Permit,
        proof: &Oidc,
        now: TimestampMs,
    ) -> Result<Proven, Status> {
        let ui = ui_of(state);
        if ui.oidc_issuer.is_empty() {
            return Err(Status::failed_precondition("the cluster has no OIDC provider"));
        }
        if proof.code.len() + proof.verifier.len() + proof.nonce.len() > CODE_BYTES_MAX {
            return Err(Status::invalid_argument(format!("the code has more than {CODE_BYTES_MAX} bytes")));
        }
        let attempt = self.begin_attempt(permit, None)?;
        let redeemed = async {
            let secret = client_secret(state, &ui)?;
            self.provider(state, &ui).await?.redeem(&ui, secret, proof, now).await
        };
        let Identity { subject, name, groups, remark } = match redeemed.await {
            Ok(identity) => identity,
            Err(why) => {
                self.note_failure(permit, "", &why).await;
                return Err(Status::unauthenticated(why));
            }
        };
        self.sign_ins.throttle().succeeded(&attempt);
        let holder = Holder::Oidc { issuer: ui.oidc_issuer, subject, groups };
        Ok(Proven { name, holder, password_hash: String::new(), expires_at: now.after(SESSION_LIFE), remark })
    }

    async fn provider(&self, state: &State, ui: &UiSpec) -> Result<Arc<Provider>, String> {
        // The provider may be a service of this cluster with `tls=internal`.
        let root = state.edge_keys().and_then(|keys| keys.root.as_ref());
        self.sign_ins.discovery.provider(&ui.oidc_issuer, root.map_or("", |root| root.certificate.as_str())).await
    }

    fn begin_attempt(&self, permit: &Permit, user: Option<&str>) -> Result<Attempt, Status> {
        let attempt = Attempt::new(user, &permit.author.address);
        let begun = self.sign_ins.throttle().begin(&attempt, Instant::now());
        let refused = |wait: Duration| format!("too many failed sign-ins; try again in {} s", wait.as_secs() + 1);
        begun.map(|()| attempt).map_err(|wait| Status::resource_exhausted(refused(wait)))
    }

    async fn note_failure(&self, permit: &Permit, user: &str, why: &str) {
        let note =
            Note { action: "user.sign-in".into(), object: user.into(), stack: String::new(), refusal: why.into() };
        if let Err(status) = self.note(permit, note).await {
            tracing::warn!(reason = status.message(), "cannot write a failed sign-in to the audit log");
        }
    }
}

/// Checks the secrets that changed settings name.
pub(in crate::control) fn check_ui_settings(state: &State, old: &UiSpec, new: &UiSpec) -> Result<(), Refusal> {
    if let Tls::Secret(secret) = new.certificate()
        && (&new.domain, &new.tls) != (&old.domain, &old.tls)
    {
        let usable = match new.domain.as_str() {
            "" => rswarm_domains::secret(state, &secret).map(drop),
            domain => own_certificate(state, &secret, domain).map(drop),
        };
        usable.map_err(|why| Refusal::invalid("ui-tls", why))?;
    }
    if new.oidc_secret != old.oidc_secret {
        client_secret(state, new).map_err(|why| Refusal::invalid("oidc-client-secret", why))?;
    }
    Ok(())
}

/// Returns `None` for a public client.
fn client_secret<'a>(state: &'a State, ui: &UiSpec) -> Result<Option<&'a str>, String> {
    if ui.oidc_secret.is_empty() {
        return Ok(None);
    }
    // The message must not repeat the name, because users easily pass the secret itself.
    let found = rswarm_domains::secret(state, &ui.oidc_secret).ok();
    let text = found.and_then(|bytes| str::from_utf8(bytes).ok()).map(str::trim).filter(|text| !text.is_empty());
    let advice = "--oidc-client-secret must name a secret that contains the client's secret\n       \
                  create it with: rswarm secret create NAME FILE";
    text.map(Some).ok_or_else(|| advice.into())
}

fn ui_of(state: &State) -> UiSpec {
    state.cluster().map(|cluster| cluster.spec.ui.clone()).unwrap_or_default()
}

fn password_hash(state: &State, user: &str) -> Option<String> {
    state.subject(SubjectKind::User, user).map(|user| user.password_hash.clone())
}

/// Returns the session whose token the call carries.
fn own_session<'a>(state: &'a State, permit: &Permit) -> Result<&'a Token, Status> {
    match permit.author.token.and_then(|id| state.token(id)) {
        Some(token) if token.is_session() => Ok(token.as_ref()),
        None if permit.author.token.is_some() || permit.author.kind == AuthorKind::Anonymous => Err(session_ended()),
        _ => Err(refuse(Refusal::Denied(
            "the caller has not signed in; to end a token, run: rswarm token rm NAME".into(),
        ))),
    }
}

fn session_ended() -> Status {
    Status::unauthenticated("the session has ended; sign in again")
}

/// Describes the caller who uses this session.
fn view(state: &State, session: &Token, now: TimestampMs) -> Option<pb::CallerView> {
    let rights = state.rights_of(session, now)?;
    let Author { kind, name, .. } = session.author(String::new(), String::new());
    Some(pb::CallerView {
        name,
        kind: kind.to_string(),
        grants: rights.grants.iter().map(ToString::to_string).collect(),
        expires_at: session.expires_at.0,
        has_logs: rights.has_logs,
        token: session.id.to_string(),
    })
}

/// Names what an admin needs for a grant.
fn without_role(session: &Token) -> String {
    let known_as = match &session.holder {
        Holder::Oidc { subject, groups, .. } => {
            format!(" to the OIDC user {subject:?} or to one of the groups {:?}", &groups[..groups.len().min(10)])
        }
        Holder::User(_) | Holder::Itself(_) => String::new(),
    };
    format!("{} has no role in this cluster; ask an admin to grant one{known_as}", session.name)
}
