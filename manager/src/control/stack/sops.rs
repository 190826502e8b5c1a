//! The keys of stacks, and the decryption of their SOPS files.

use rswarm_api::pb;
use rswarm_store::State;
use rswarm_types::access::{AccessChange, AccessRole, scope};
use rswarm_types::command::{Body, NewPayload, StackChange};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec, SOPS_VALUE, is_sops};
use rswarm_types::spec::{AsEnv, ServiceSpec};
use rswarm_types::validate::{self, Violation};
use rswarm_types::{Refusal, shell};
use tonic::{Request, Status};

use crate::control::{ControlService, refuse};

const USE_ENV_FILE: &str = "name the encrypted file in env_file, and deploy it with rswarm";

impl ControlService {
    pub(in crate::control) async fn stack_keys(
        &self,
        request: Request<pb::StackKeysRequest>,
    ) -> Result<pb::StackKeyList, Status> {
        let ask = self.ask("ChangeStackKeys", &request)?;
        let pb::StackKeysRequest { stack, lists, rotates, remove } = request.into_inner();
        if let Some(violation) = scope::violation(&stack) {
            return Err(refuse(Refusal::Invalid(vec![violation])));
        }
        let is_change = rotates || !remove.is_empty();
        ask.permit.require(
            "stack.key",
            if is_change { AccessRole::Admin } else { AccessRole::Deployer },
            Some(&stack),
        )?;
        let mut state = self.read().await?.state;
        if is_change || !lists && state.keys_of(&stack).next().is_none() {
            // A pattern has one key for all its stacks. A change of that key must name the pattern.
            let widest = state.allowances_of(&stack).last().filter(|_| !is_change);
            let stack = widest.map_or(&stack, |own| &own.stack).clone();
            let add = (rotates || !is_change).then(|| rswarm_sops::new_key(self.core.consensus.wall()));
            let body = Body::Access(Box::new(AccessChange::Keys { stack, add, remove }));
            self.change(ask, |_| Ok(body)).await?;
            state = self.read().await?.state;
        }
        let keys = state.allowances_of(&stack).flat_map(|own| {
            own.keys.iter().rev().map(|key| pb::StackKeyView {
                stack: own.stack.clone(),
                recipient: key.recipient.clone(),
                created_at: key.created_at.0,
            })
        });
        Ok(pb::StackKeyList { keys: keys.collect() })
    }

    /// Decrypts the secrets of a stack that the caller may deploy. Returns the names of those that were encrypted.
    pub(in crate::control) async fn decrypt_all(
        &self,
        stack: &str,
        all: &mut [NewPayload],
    ) -> Result<Vec<String>, Status> {
        let mut names = Vec::new();
        for new in all.iter_mut().filter(|new| is_encrypted(&new.content)) {
            decrypt(&self.read().await?.state, stack, &new.spec, &mut new.content).map_err(refuse)?;
            names.push(new.spec.name.clone());
        }
        Ok(names)
    }

    /// Decrypts the secrets of a deploy, and checks those that are files of variables.
    pub(super) async fn decrypt_deploy(&self, change: &mut StackChange) -> Result<(), Status> {
        let decrypted = self.decrypt_all(&change.name, &mut change.payloads).await?;
        // Without managers, a node would take the encrypted file for the secret.
        change.project.iter_mut().for_each(|own| own.source_files.retain(|file| !decrypted.contains(&file.name)));
        for file in change.services.iter().flat_map(|own| &own.spec.task.container.files) {
            let Some(env @ AsEnv::File { is_raw }) = &file.env else { continue };
            for new in change.payloads.iter().filter(|new| (new.spec.kind, &new.spec.name) == (file.kind, &file.source))
            {
                let read = env.text(&new.content.bytes).and_then(|text| rswarm_stack::secret_variables(text, *is_raw));
                let invalid = |why| {
                    Refusal::invalid(format!("secret {}", file.source), format!("has no variables, because {why}"))
                };
                read.map_err(|why| refuse(invalid(why)))?;
            }
        }
        Ok(())
    }
}

fn is_encrypted(content: &Content) -> bool {
    is_sops(&content.bytes) || content.bytes.starts_with(SOPS_VALUE.as_bytes())
}

/// Replaces the content of a stack's secret with its plain text, if SOPS has encrypted it.
pub(in crate::control) fn decrypt(
    state: &State,
    stack: &str,
    spec: &PayloadSpec,
    content: &mut Content,
) -> Result<(), Refusal> {
    if !is_encrypted(content) {
        return Ok(());
    }
    let invalid = |why: String| Refusal::invalid(format!("{} {}", spec.kind, spec.name), why);
    if spec.kind == PayloadKind::Config {
        return Err(invalid("is encrypted with SOPS, but deployers can read configs; make it a secret".into()));
    }
    if !is_sops(&content.bytes) {
        return Err(invalid(format!("is one value of a SOPS file; {USE_ENV_FILE}")));
    }
    let keys = Vec::from_iter(state.keys_of(stack));
    let plain = rswarm_sops::decrypt(&String::from_utf8_lossy(&content.bytes), &keys).map_err(|error| {
        let fix = match error {
            rswarm_sops::Error::OtherKeys(_) | rswarm_sops::Error::OtherRecipients => {
                format!(
                    "\n       add the stack's key: sops rotate -i --add-age $(rswarm stack key {}) FILE",
                    shell::word(stack)
                )
            }
            rswarm_sops::Error::Structured | rswarm_sops::Error::Damaged(_) => String::new(),
        };
        invalid(format!("cannot decrypt this SOPS file: {error}{fix}"))
    })?;
    content.bytes = plain.into();
    let violations = validate::project_payload(spec, content);
    if violations.is_empty() { Ok(()) } else { Err(Refusal::Invalid(violations)) }
}

/// Finds an encrypted value that a client has taken for the real one, in `.env`, `--env-file` or Docker's `env_file`.
pub(in crate::control) fn violation(spec: &ServiceSpec) -> Option<Violation> {
    let own = &spec.task.container;
    let variable = own.env.iter().find(|text| text.contains(SOPS_VALUE)).and_then(|text| text.split('=').next());
    let mut others = own.command.iter().chain(&own.args).chain(own.labels.values()).chain(spec.labels.values());
    let field = match variable {
        Some(name) => format!("variable {name}"),
        None => others.any(|text| text.contains(SOPS_VALUE)).then(|| "command or label".to_owned())?,
    };
    Some(Violation { field, message: format!("has a value that SOPS has encrypted; {USE_ENV_FILE}") })
}
