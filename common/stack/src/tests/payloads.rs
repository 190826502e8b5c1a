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
fn a_mode_as_docker_prints_it_is_read_or_gets_a_warning() {
    for (written, mode, warns) in [("288", 0o440, false), ("0400", 0o400, false), ("256", 0o256, true)] {
        let secrets = "secrets: {key: {external: true}}";
        let text = format!("services: {{web: {{image: a, secrets: [{{source: key, mode: {written}}}]}}}}\n{secrets}");
        let stack = load(&input(&[file("1.yml", &text)], &env(&[]), &lying(&[]))).unwrap();
        assert_eq!(stack.services[0].task.container.files[0].mode, mode);
        assert_eq!(stack.warnings.iter().any(|text| text.contains("Docker reads it as 0400")), warns, "{written}");
    }
}
