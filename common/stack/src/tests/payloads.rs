//! Tests of secrets, configs and templates.

use rswarm_types::payload::{PayloadKind, PayloadSpec};

use super::*;

const FILES: &str = r#"
services:
  web:
    image: a
    hostname: "{{.Node.Hostname}}-web"
    secrets:
      - key
      - {source: outside, target: other, uid: "103", gid: 104, mode: 0440}
    configs:
      - {source: page, target: /srv/index.html, x-rswarm: {on_update: SIGHUP}}
      - made
secrets:
  key: {file: ./key.txt, labels: {a: b}}
  outside: {external: true, name: shared}
  token: {environment: TOKEN, name: exact}
configs:
  page: {file: sub/page.html, template_driver: golang}
  made:
    content: |
      port=${PORT}
"#;

#[test]
fn secrets_and_configs_come_from_files_variables_and_the_file_itself() {
    let read = lying(&[("key.txt", "hunter2"), ("sub/page.html", "{{.Node.Hostname}}")]);
    let env = env(&[("TOKEN", "t0ken"), ("PORT", "80")]);
    let files = [file("1.yml", FILES)];
    let stack = load(&input(&files, &env, &read)).unwrap_or_else(|errors| panic!("{}", joined(&errors)));
    let made: Vec<(PayloadSpec, &[u8], bool)> =
        stack.payloads.iter().map(|p| (p.spec.clone(), &*p.content.bytes, p.content.is_template)).collect();
    let spec = |kind, name: &str, own: &[(&str, &str)]| PayloadSpec { kind, name: name.into(), labels: labels(own) };
    let (secret, config) = (PayloadKind::Secret, PayloadKind::Config);
    assert_eq!(
        made,
        [
            (spec(secret, "app_key", &[("a", "b")]), &b"hunter2"[..], false),
            (spec(secret, "exact", &[]), b"t0ken", false),
            (spec(config, "app_page", &[]), b"{{.Node.Hostname}}", true),
            (spec(config, "app_made", &[]), b"port=80\n", false),
        ]
    );
    let container = &stack.services[0].task.container;
    assert_eq!(container.hostname, "{{.Node.Hostname}}-web");
    let files: Vec<(&str, String, u32, u32, u32, String)> = container
        .files
        .iter()
        .map(|f| (f.source.as_str(), f.path(), f.uid, f.gid, f.mode, f.on_update.to_string()))
        .collect();
    let restart = || "restart".to_owned();
    assert_eq!(
        files,
        [
            ("app_key", "/run/secrets/key".into(), 0, 0, 0o444, restart()),
            ("shared", "/run/secrets/other".into(), 103, 104, 0o440, restart()),
            ("app_made", "/made".into(), 0, 0, 0o444, restart()),
            ("app_page", "/srv/index.html".into(), 0, 0, 0o444, "SIGHUP".into()),
        ]
    );
}

#[test]
fn a_mode_is_a_yaml_number_and_fails_if_it_lacks_its_leading_zero() {
    let modes = |written: &str| {
        let tmpfs = format!("volumes: [{{type: tmpfs, target: /a, tmpfs: {{mode: {written}}}}}]");
        let text = format!("services: {{web: {{image: a, {tmpfs}, secrets: [{{source: key, mode: {written}}}]}}}}");
        let stack =
            load_texts(&[&(text + "\nsecrets: {key: {external: true}}")], &env(&[])).map_err(|all| joined(&all))?;
        let own = &stack.services[0].task.container;
        Ok::<_, String>((own.files[0].mode, own.mounts[0].tmpfs.mode.unwrap(), stack.warnings.len()))
    };
    for mode in [
        0o400, 0o440, 0o444, 0o500, 0o550, 0o555, 0o600, 0o640, 0o644, 0o660, 0o666, 0o711, 0o755, 0o770, 0o777,
        0o1777, 0o2775,
    ] {
        for written in [format!("{mode}"), format!("0{mode:o}"), format!("0o{mode:o}"), format!("'{mode:o}'")] {
            assert_eq!(modes(&written), Ok((mode, mode, 0)), "{written}");
        }
        let errors = modes(&format!("{mode:o}")).unwrap_err();
        assert_eq!(errors.matches(&format!("add the leading 0: 0{mode:o}")).count(), 2, "{errors}");
    }
}

#[test]
fn a_secret_that_only_builds_use_is_not_deployed() {
    let text = "
services:
  web: {build: {secrets: [token, {source: both, target: b}]}, secrets: [{source: both, target: token}]}
  tool: {profiles: [other], build: {secrets: [later]}}
secrets: {token: {content: a}, both: {content: b}, later: {content: c}, unused: {content: d}}";
    let stack = load_texts(&[text], &env(&[])).unwrap();
    assert_eq!(Vec::from_iter(stack.payloads.iter().map(|new| &new.spec.name)), ["app_both", "app_unused"]);
    assert_eq!(&*stack.builds[0].secrets["token"].bytes, b"a");
}
