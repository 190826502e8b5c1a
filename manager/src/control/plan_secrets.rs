//! Removes the content of secrets from the settings in a plan. Only managers know the content that a change replaces.
//! Pure.

use std::cmp::Reverse;
use std::sync::Arc;

use rswarm_api::{Wire, pb, status};
use rswarm_store::{State, rules};
use rswarm_types::payload::PayloadKind;
use rswarm_types::settings::Difference;
use rswarm_types::sort::SortExt;
use rswarm_types::source::{HIDDEN, RARE_BYTES_MIN};
use rswarm_types::spec::{STACK_LABEL, ServiceSpec};
use rswarm_types::volume::VolumeSettings;
use rswarm_types::{PayloadId, ServiceId};
use tonic::Status;

use super::access::authorize::Permit;

/// The contents of secrets, longest first.
pub(super) struct PlanSecrets<'a>(Vec<&'a str>);

impl<'a> PlanSecrets<'a> {
    /// Takes the secrets of a stack, and those that the services mount. Secrets that the caller cannot read stay out,
    /// because a plan would confirm a guess.
    pub fn of(permit: &Permit, states: [&'a State; 2], stack: Option<&str>, services: &[ServiceId]) -> Self {
        let mut all = Vec::new();
        for state in states {
            let files =
                services.iter().filter_map(|id| state.service(*id)).flat_map(|own| &own.spec.task.container.files);
            let mounted: Vec<PayloadId> = files.map(|file| file.id).collect();
            for secret in state.payloads().filter(|payload| payload.spec.kind == PayloadKind::Secret) {
                let is_own = secret.spec.labels.get(STACK_LABEL).is_some_and(|own| Some(&**own) == stack);
                if (is_own || mounted.contains(&secret.id)) && permit.sees_values(rules::stack_of_payload(secret)) {
                    all.extend(
                        secret.versions.iter().filter_map(|own| str::from_utf8(&own.content.bytes).ok()).map(str::trim),
                    );
                }
            }
        }
        all.retain(|text| !text.is_empty());
        all.order_by_key(|text| (Reverse(text.len()), *text));
        all.dedup();
        Self(all)
    }

    pub fn hide_in_service(&self, planned: &mut pb::PlannedService) -> Result<(), Status> {
        let mut old = None;
        for service in [&mut planned.before, &mut planned.after].into_iter().flatten().filter(|_| !self.0.is_empty()) {
            let Some(sent) = &mut service.spec else { continue };
            let mut spec: ServiceSpec = Wire::from_pb(sent.clone()).map_err(status::from_wire)?;
            self.hide(texts(&mut spec), &mut old);
            *sent = spec.to_pb();
        }
        Ok(())
    }

    pub fn hide_in_volume(&self, planned: &mut pb::PlannedVolume) -> Result<(), Status> {
        let mut old = None;
        for sent in [&mut planned.before, &mut planned.after].into_iter().flatten() {
            let mut settings: VolumeSettings = Wire::from_pb(sent.clone()).map_err(status::from_wire)?;
            let hooks = settings.backup.iter_mut().flat_map(|backup| backup.before.iter_mut().chain(&mut backup.after));
            self.hide(hooks.flat_map(|hook| &mut hook.command).map(|word| (word, 0)).collect(), &mut old);
            *sent = settings.to_pb();
        }
        Ok(())
    }

    pub fn hide_in_difference(&self, difference: &mut Difference) {
        let mut old = None;
        for side in [&mut difference.before, &mut difference.after] {
            self.hide(side.iter_mut().map(|text| (text, 0)).collect(), &mut old);
        }
    }

    /// Hides one side of a change. The first side leaves its texts in `old`, so that the second shows which are new.
    fn hide(&self, texts: Vec<(&mut String, usize)>, old: &mut Option<Vec<String>>) {
        let old = old.get_or_insert_with(|| texts.iter().map(|(text, _)| (**text).clone()).collect());
        for (text, start) in texts {
            let mark = format!("{HIDDEN}{})", if old.contains(text) { "" } else { "changed" });
            let mut rest = start;
            while let Some((at, length)) = self.find(text, rest) {
                text.replace_range(at..at + length, &mark);
                rest = at + mark.len();
            }
        }
    }

    /// Returns the place and the length of the first secret after `start`. A short one counts only as a whole word.
    fn find(&self, text: &str, start: usize) -> Option<(usize, usize)> {
        let first = |secret: &&str| {
            let is_word = |at: &usize| {
                !text[..*at].ends_with(char::is_alphanumeric)
                    && !text[at + secret.len()..].starts_with(char::is_alphanumeric)
            };
            let mut places = text[start..].match_indices(secret).map(|(at, _)| start + at);
            Some((places.find(|at| secret.len() >= RARE_BYTES_MIN || is_word(at))?, secret.len()))
        };
        self.0.iter().filter_map(first).min_by_key(|(at, _)| *at)
    }
}

/// Returns the settings with free text, each with the place at which its value starts. Names of objects stay out,
/// because clients look them up.
fn texts(spec: &mut ServiceSpec) -> Vec<(&mut String, usize)> {
    spec.as_given.clear();
    let (task, mut all) = (&mut spec.task, Vec::<&mut String>::new());
    let own = &mut task.container;
    let is_written = |key: &str| !key.starts_with("com.docker.") && !key.starts_with("rswarm.stack.");
    let labels = spec.labels.iter_mut().chain(&mut own.labels);
    all.extend(labels.filter(|(key, _)| is_written(key)).map(|(_, value)| value));
    all.extend(
        [&mut own.command, &mut own.args, &mut own.groups, &mut own.dns.search, &mut own.dns.options]
            .into_iter()
            .flatten(),
    );
    all.extend([&mut own.hostname, &mut own.dir, &mut own.user]);
    all.extend(own.healthcheck.iter_mut().flat_map(|check| &mut check.test));
    for hook in &mut own.hooks {
        all.extend(hook.command.iter_mut().chain(&mut hook.env).chain([&mut hook.user, &mut hook.dir]));
    }
    all.extend(own.hosts.iter_mut().map(|host| &mut host.name));
    all.extend(own.sysctls.values_mut().chain(&mut own.devices).chain(&mut task.placement.constraints));
    let host = Arc::make_mut(&mut own.host);
    all.extend(host.annotations.values_mut().chain([&mut host.domain]));
    for mount in &mut own.mounts {
        let labels = mount.volume.labels.iter_mut().filter(|(key, _)| is_written(key)).map(|(_, value)| value);
        all.extend(labels.chain(mount.volume.options.values_mut()).chain(&mut mount.tmpfs.options));
        all.extend([&mut mount.source, &mut mount.target, &mut mount.volume.subpath]);
    }
    all.extend(task.log_driver.iter_mut().flat_map(|driver| driver.options.values_mut()));
    all.extend(task.networks.iter_mut().flat_map(|own| own.aliases.iter_mut().chain(own.driver_opts.values_mut())));
    let selectors = spec.canary.iter_mut().flat_map(|canary| canary.header.iter_mut().chain(&mut canary.cookie));
    all.extend(selectors.map(|(_, value)| value));
    let variables = own.env.iter_mut().filter_map(|line| line.find('=').map(|at| (line, at + 1)));
    all.into_iter().map(|text| (text, 0)).chain(variables).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_types::command::{Body, NewPayload, StackChange, StackService};
    use rswarm_types::parse::parse_mount;
    use rswarm_types::payload::{Content, PayloadSpec};
    use rswarm_types::spec::LogDriver;

    use super::*;
    use crate::control::access::visible::tests::web_of;
    use crate::harness::Lab;

    const WEB: ServiceId = ServiceId(50);

    fn deploy(lab: &mut Lab, password: &str) -> State {
        let mut web = web_of("shop");
        web.task.log_driver =
            Some(LogDriver { name: "gelf".into(), options: [("tag".into(), password.into())].into() });
        web.task.container.env = vec![format!("pw1=db://{password}@db"), "OTHER=pw12".into()];
        web.task.container.mounts =
            vec![parse_mount(&format!("src=a,dst=/a,volume-opt=o=password={password}")).unwrap()];
        let spec = PayloadSpec { kind: PayloadKind::Secret, name: "shop_key".into(), labels: web.labels.clone() };
        let content = Content { bytes: format!("{password}\n").as_bytes().into(), is_template: false };
        let payloads = vec![NewPayload { id: PayloadId(30), spec, content }];
        let services = vec![StackService { id: WEB, spec: web.into(), auth: Default::default() }];
        lab.run(Body::DeployStack(Box::new(StackChange {
            name: "shop".into(),
            services,
            payloads,
            ..Default::default()
        })))
        .unwrap();
        lab.state.clone()
    }

    #[test]
    fn a_plan_has_neither_the_old_nor_the_new_content_of_a_secret() {
        let mut lab = Lab::new(1);
        let states = [&deploy(&mut lab, "pw1"), &deploy(&mut lab, "correct-horse")];
        let planned = |grant: &str| {
            let [before, after] = states.map(|state| state.service(WEB).map(|service| service.to_pb()));
            let mut planned = pb::PlannedService { before, after, ..Default::default() };
            PlanSecrets::of(&Permit::with(&[grant]), states, Some("shop"), &[WEB])
                .hide_in_service(&mut planned)
                .unwrap();
            [planned.before, planned.after]
                .map(|side| rswarm_types::service::Service::from_pb(side.unwrap()).unwrap().spec)
        };
        for (spec, mark) in planned("deployer:shop").iter().zip(["rswarm-hidden()", "rswarm-hidden(changed)"]) {
            assert_eq!(spec.task.log_driver.as_ref().unwrap().options["tag"], mark);
            assert_eq!(spec.task.container.env, [&format!("pw1=db://{mark}@db"), "OTHER=pw12"]);
            assert_eq!(spec.task.container.mounts[0].volume.options["o"], format!("password={mark}"));
        }
        assert_eq!(planned("deployer:blog")[0].task.container.env[0], "pw1=db://pw1@db", "no guess is confirmed");
    }
}
