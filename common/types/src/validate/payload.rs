//! Validation of secrets and configs, and of their use in services.

use super::{Found, Violation, container_path, duplicates};
use crate::limits::PAYLOAD_NAME_LENGTH_MAX;
use crate::payload::{Content, PayloadKind, PayloadSpec};
use crate::spec::{AsEnv, ContainerSpec, FileRef, OnUpdate};
use crate::template;

/// Returns all violations in a secret or config.
#[must_use]
pub fn payload(spec: &PayloadSpec, content: &Content) -> Vec<Violation> {
    [name_and_labels(spec), payload_content(spec.kind, content)].concat()
}

/// Like [`payload`], for a compose project, whose secrets and configs may be empty.
#[must_use]
pub fn project_payload(spec: &PayloadSpec, content: &Content) -> Vec<Violation> {
    if content.bytes.is_empty() { name_and_labels(spec) } else { payload(spec, content) }
}

fn name_and_labels(spec: &PayloadSpec) -> Vec<Violation> {
    let mut found = Found::default();
    found.0.extend(payload_name(&spec.name));
    found.labels("label", spec.labels.keys());
    found.0
}

/// Returns all violations in the content of a version.
#[must_use]
pub fn payload_content(kind: PayloadKind, content: &Content) -> Vec<Violation> {
    let mut found = Found::default();
    let (count, max) = (content.bytes.len(), kind.bytes_max());
    let field = kind.to_string();
    found.check((1..=max).contains(&count), &field, || match count {
        0 => format!("the content is empty; must be 1 to {max} bytes"),
        _ => format!("the content has {count} bytes; must be 1 to {max}"),
    });
    if content.is_template && found.0.is_empty() {
        found.add_some("template-driver", template::payload_problem(&content.bytes));
    }
    found.0
}

/// Returns the violation in the name of a secret or config, if any. The rules are Docker's.
pub(super) fn payload_name(name: &str) -> Option<Violation> {
    let is_word = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    let is_good = bytes.len() <= PAYLOAD_NAME_LENGTH_MAX
        && is_word(bytes.first())
        && is_word(bytes.last())
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
    (!is_good).then(|| {
        let shown: String = name.chars().take(PAYLOAD_NAME_LENGTH_MAX).collect();
        let rule = "letters, digits, \"-\", \"_\" and \".\", starting and ending with a letter or digit";
        Violation::of_value("name", shown, format!("must be 1-{PAYLOAD_NAME_LENGTH_MAX} {rule}"))
    })
}

/// Checks the secrets that a container gets as variables.
pub(super) fn secret_variables(found: &mut Found, container: &ContainerSpec) {
    let mut taken = Vec::from_iter(container.env.iter().filter_map(|own| Some(own.split_once('=')?.0)));
    for (file, env) in container.files.iter().filter_map(|file| Some((file, file.env.as_ref()?))) {
        let field = format!("{} {}", file.kind, file.source);
        found.check(file.kind == PayloadKind::Secret && !file.is_archive, &field, || {
            "only secrets can be variables; remove env".into()
        });
        found.check(!matches!(file.on_update, OnUpdate::Exchange { .. }), &field, || {
            format!("on_update is {}, but a variable changes only with a restart; use restart or keep", file.on_update)
        });
        if let AsEnv::Variable(name) = env {
            found.check(!taken.contains(&name.as_str()), &field, || {
                format!("the variable {name} already has a value; remove one of the two")
            });
            taken.push(name);
        }
    }
}

/// Checks the secrets and configs of a container. `mounted` contains the targets of its mounts.
pub(super) fn files(found: &mut Found, files: &[FileRef], mounted: &[String]) {
    for file in files {
        let field = format!("{} {}", file.kind, file.source);
        found.check(!file.source.is_empty(), &file.kind.to_string(), || "no name; specify one with source=NAME".into());
        found.check(!file.source.contains('\0') && !file.target.contains('\0'), &field, || {
            "a path contains a NUL character".into()
        });
        let target = container_path(&file.path());
        let is_file = target.as_ref().is_some_and(|path| path != "/") && !file.target.ends_with('/');
        found.check(is_file, &field, || format!("target is \"{}\"; must be the path of a file", file.target));
        let is_of_kernel = target.as_ref().is_some_and(|path| {
            ["/proc", "/sys", "/dev"].iter().any(|of| path.strip_prefix(of).is_some_and(|r| r.starts_with('/')))
        });
        found.check(!is_of_kernel, &field, || {
            format!("target \"{}\" belongs to the kernel; choose another path", file.target)
        });
        let is_usable = if file.is_archive { file.on_update == OnUpdate::Restart } else { file.fills.is_empty() };
        found.check(is_usable, &field, || "the files of a project can only change with a restart".into());
        found.check(file.mode <= 0o7777, &field, || format!("mode is {:o}; the maximum is 7777", file.mode));
    }
    let targets = files.iter().filter_map(|file| container_path(&file.path()));
    for target in duplicates(targets.chain(mounted.iter().cloned())) {
        if let Some(file) = files.iter().rev().find(|file| container_path(&file.path()).as_ref() == Some(&target)) {
            found.add(
                format!("{} {}", file.kind, file.source),
                format!("another file or mount has the same target {target}"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SECRET_BYTES_MAX;

    fn problems(name: &str, bytes: usize) -> Vec<String> {
        let spec = PayloadSpec { name: name.into(), ..PayloadSpec::default() };
        let content = Content { bytes: vec![b'x'; bytes].into(), is_template: false };
        payload(&spec, &content).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn names_and_sizes_follow_dockers_rules() {
        assert!(problems("tls.key-2_a", SECRET_BYTES_MAX).is_empty());
        for name in ["", ".a", "a-", "a b", "a/b", &"x".repeat(65)] {
            assert!(problems(name, 1)[0].starts_with("invalid name \""), "{name}");
        }
        assert_eq!(problems("a", 0), ["invalid secret: the content is empty; must be 1 to 511999 bytes"]);
        assert_eq!(problems("a", 512_000), ["invalid secret: the content has 512000 bytes; must be 1 to 511999"]);
    }

    #[test]
    fn two_files_cannot_share_a_target() {
        let mut found = Found::default();
        let file =
            |source: &str, target: &str| FileRef { target: target.into(), ..FileRef::new(PayloadKind::Config, source) };
        let all =
            [file("a", "/etc/x"), file("b", "/etc/./x"), file("c", "/data"), file("d", "/"), file("e", "/proc/1")];
        files(&mut found, &all, &["/data".into()]);
        let told: Vec<String> = found.0.iter().map(ToString::to_string).collect();
        assert_eq!(
            told,
            [
                "invalid config d: target is \"/\"; must be the path of a file",
                "invalid config e: target \"/proc/1\" belongs to the kernel; choose another path",
                "invalid config c: another file or mount has the same target /data",
                "invalid config b: another file or mount has the same target /etc/x",
            ]
        );
    }
}
