//! Tests of files that refer to other files (`extends`, `include`, `.env`), and of profiles.

use super::*;

fn load_lying(files: &[(&str, &str)], env: &BTreeMap<String, String>) -> Result<Stack, Vec<StackError>> {
    let named = [file(files[0].0, files[0].1)];
    load(&input(&named, env, &lying(files)))
}

fn images(stack: &Stack) -> Vec<(&str, &str)> {
    stack.services.iter().map(|spec| (spec.name.as_str(), spec.task.container.image.as_str())).collect()
}

#[test]
fn a_service_extends_another_of_this_or_another_file() {
    let files = [
        (
            "a.yml",
            "services:\n  web:\n    extends: {file: common/base.yml, service: app}\n    environment: {B: own}\n  \
             worker: {extends: web, command: work}\n",
        ),
        (
            "common/base.yml",
            "x-a: 1\nservices:\n  app:\n    extends: {service: root}\n    environment: [A=base, B=base]\n    \
             volumes: [\"./data:/data\", \"logs:/logs\"]\n    env_file: app.env\n  root: {image: \"a:${TAG:-1}\", user: me}\n  \
             other: {image: \"${NOT_ASKED:?for}\"}\n",
        ),
        ("common/app.env", "FROM_FILE=1\n"),
    ];
    let errors = load_lying(&files, &env(&[])).unwrap_err();
    assert_eq!(
        joined(&errors),
        "common/base.yml:6:31: services.web.volumes: undefined volume \"logs\"; declare it under the top-level volumes, or start a \
         path with / or ."
    );
    let mut files = files;
    let text = format!("{}volumes: {{logs: }}\n", files[0].1);
    files[0].1 = &text;
    let stack = load_lying(&files, &env(&[("TAG", "2")])).unwrap();
    assert_eq!(images(&stack), [("app_web", "a:2"), ("app_worker", "a:2")]);
    for spec in &stack.services {
        let container = &spec.task.container;
        assert_eq!(container.env, ["A=base", "B=own", "FROM_FILE=1"]);
        assert_eq!((container.user.as_str(), container.mounts[0].source.as_str()), ("me", "/srv/app/common/data"));
    }
    assert_eq!(stack.services[1].task.container.args, ["work"]);
}

#[test]
fn errors_in_other_files_name_those_files() {
    for (files, expected) in [
        (
            &[
                ("a.yml", "services: {web: {extends: {file: b.yml, service: x}}}\n"),
                ("b.yml", "services:\n  y: {image: a}\n"),
            ][..],
            "a.yml:1:50: services.web.extends: there is no service \"x\" in b.yml",
        ),
        (
            &[
                ("a.yml", "services: {web: {extends: {file: b.yml, service: x}}}\n"),
                ("b.yml", "services:\n\tx: {image: a}\n"),
            ],
            "b.yml:2:1: indent with spaces, not tabs",
        ),
        (
            &[
                ("a.yml", "services: {web: {extends: {file: b.yml, service: x}}}\n"),
                ("b.yml", "services:\n  x: {image: 5}\n"),
            ],
            "b.yml:2:14: services.web.image is a number; expected a string; put it in quotes",
        ),
        (
            &[
                ("a.yml", "services: {web: {extends: {file: b.yml, service: x}}}\n"),
                ("b.yml", "services:\n  x: {extends: {file: a.yml, service: web}}\n"),
            ],
            "b.yml:2:16: services.x.extends contains a cycle: web extends x extends web",
        ),
        (
            &[("a.yml", "include: [b.yml]\nservices: {}\n")],
            "a.yml:1:11: include: cannot read b.yml: no such file: /srv/app/b.yml",
        ),
        (
            &[("a.yml", "include: [b.yml]\nservices: {}\n"), ("b.yml", "include:\n  - b.yml\n")],
            "b.yml:2:5: include: b.yml includes itself, directly or through other files",
        ),
        (
            &[("a.yml", "include: [\"https://example.com/x.yml\"]\nservices: {}\n")],
            "a.yml:1:11: include: \"https://example.com/x.yml\" is not a local file; remote files are not supported",
        ),
        (
            &[
                ("a.yml", "include: [{path: b.yml, env_file: x.env}]\nservices: {}\n"),
                ("b.yml", "services: {}\n"),
                ("x.env", "A=1\nB C=2\n"),
            ],
            "x.env:2:1: a variable name cannot contain \" \"; expected KEY=VALUE",
        ),
    ] {
        let errors = load_lying(files, &env(&[])).unwrap_err();
        assert_eq!(joined(&errors), expected);
    }
}

#[test]
fn an_included_file_is_a_project_of_its_own() {
    let files = [
        (
            "a.yml",
            "include: [db/compose.yml, {path: [c.yml, d.yml], project_directory: sub, env_file: c.env}]\nservices:\n  \
             web: {image: web, networks: [back]}\n  db: {deploy: {replicas: 2}}\n",
        ),
        (
            "db/compose.yml",
            "name: other\nservices:\n  db:\n    image: \"db:$TAG\"\n    networks: [back]\n    environment: [SECRET, TAG]\n    \
             volumes: [\"./data:/data\"]\nnetworks: {back: {internal: true}}\n",
        ),
        ("db/.env", "TAG=file\nSECRET=s\n"),
        ("c.yml", "services: {c: {image: \"c:$C\", volumes: [{type: bind, source: x, target: /x}]}}\n"),
        ("d.yml", "services: {c: {user: me}}\n"),
        ("c.env", "C=1\n"),
    ];
    let stack = load_lying(&files, &env(&[("TAG", "shell")])).unwrap();
    assert_eq!(images(&stack), [("app_db", "db:shell"), ("app_c", "c:1"), ("app_web", "web")]);
    assert_eq!(stack.services[0].mode, ServiceMode::Replicated { replicas: 2 });
    let container = &stack.services[0].task.container;
    assert_eq!(container.env, ["SECRET=s", "TAG=shell"]);
    assert_eq!(container.mounts[0].source, "/srv/app/db/data");
    assert_eq!(stack.services[1].task.container.mounts[0].source, "/srv/app/sub/x");
    assert_eq!(stack.services[1].task.container.user, "me");
    assert!(stack.networks.iter().any(|network| network.name() == "app_back"));
}

#[test]
fn variables_come_from_the_shell_then_from_files() {
    let text = "services: {web: {image: \"a:${TAG:-none}\", environment: [TAG], hostname: $COMPOSE_PROJECT_NAME}}\n";
    let files = [
        ("a.yml", text),
        (".env", "TAG=\"file\" # the tag\nb c\n"),
        ("/etc/x.env", "TAG=x\n"),
        ("/etc/y.env", "TAG=${TAG}y\n"),
    ];
    let of = |env: &BTreeMap<String, String>, env_files: &[PathBuf]| {
        let named = [file("a.yml", text)];
        load(&Input { env_files, ..input(&named, env, &lying(&files)) }).unwrap()
    };
    let stack = of(&env(&[]), &[]);
    assert_eq!(images(&stack), [("app_web", "a:file")]);
    assert_eq!(stack.services[0].task.container.env, ["TAG=file"]);
    assert_eq!(stack.services[0].task.container.hostname, "app");
    assert_eq!(
        stack.warnings,
        [".env:2:1: a variable name cannot contain \" \"; expected KEY=VALUE; the line is ignored"]
    );
    assert_eq!(images(&of(&env(&[("TAG", "shell")]), &[])), [("app_web", "a:shell")]);
    assert_eq!(images(&of(&env(&[]), &["/etc/x.env".into(), "/etc/y.env".into()])), [("app_web", "a:xy")]);

    let (named, env) = ([file("a.yml", text)], env(&[]));
    let wrong = ["/etc/gone.env".into(), "/srv/app/.env".into()];
    let errors = load(&Input { env_files: &wrong, ..input(&named, &env, &lying(&files)) }).unwrap_err();
    assert_eq!(
        joined(&errors),
        "cannot read /etc/gone.env: no such file: /etc/gone.env\n/srv/app/.env:2:1: a variable name cannot contain \" \"; expected \
         KEY=VALUE"
    );
}

#[test]
fn services_with_profiles_are_skipped_unless_requested() {
    let text =
        "services: {web: {image: a}, debug: {image: b, profiles: [debug, dev]}, test: {image: c, profiles: [test]}}\n";
    let of = |profiles: &[String], env: &BTreeMap<String, String>| {
        let named = [file("a.yml", text)];
        let stack = load(&Input { profiles, ..input(&named, env, &no_files) }).unwrap();
        let names: Vec<String> = stack.services.iter().map(|spec| spec.name.clone()).collect();
        (names.join(" "), stack.warnings.join("\n"))
    };
    let left_out = "Skipping services whose profiles are not enabled: ";
    assert_eq!(of(&[], &env(&[])), ("app_web".into(), format!("{left_out}debug (debug, dev), test (test)")));
    assert_eq!(of(&["dev".into()], &env(&[])), ("app_web app_debug".into(), format!("{left_out}test (test)")));
    assert_eq!(of(&["dev".into()], &env(&[("COMPOSE_PROFILES", "x,test")])).0, "app_web app_debug app_test");
    assert_eq!(of(&["*".into()], &env(&[])), ("app_web app_debug app_test".into(), String::new()));
}

#[test]
fn copies_through_variables_extends_and_include_are_limited() {
    let long = "x".repeat(500_000);
    let base = format!("services:\n  base: {{image: a, user: {long}}}\n");
    let many = |line: fn(usize) -> String| (0..200).map(line).collect::<String>();
    for text in [
        format!("services:\n  web: {{image: a, user: {}}}\n", "$LONG".repeat(200)),
        format!("{base}{}", many(|n| format!("  s{n}: {{extends: base}}\n"))),
        format!("include:\n{}", many(|_| "  - b.yml\n".into())),
    ] {
        let errors = load_lying(&[("a.yml", &text), ("b.yml", &base)], &env(&[("LONG", &long)])).unwrap_err();
        let messages: Vec<&str> = errors.iter().map(|error| error.message.as_str()).collect();
        assert_eq!(messages, ["variables, extends and include add more than 64 MiB to the stack"]);
    }
}
