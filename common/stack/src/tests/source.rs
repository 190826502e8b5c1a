//! Tests of uploads, and of the sources that deploys keep.

use rswarm_types::source::StackSource;

use super::*;
use crate::source::{self, of_specs, set_image, set_variable};

fn load(name: &str, upload: &StackSource) -> Result<Stack, Vec<StackError>> {
    source::load(name, upload, None).map(|(stack, _)| stack)
}

fn upload(compose: &str, others: &[(&str, &str)]) -> StackSource {
    let mut files = BTreeMap::from([("compose.yml".to_owned(), compose.as_bytes().to_vec())]);
    files.extend(others.iter().map(|(name, text)| (name.to_string(), text.as_bytes().to_vec())));
    StackSource { compose: vec!["compose.yml".into()], files, ..StackSource::default() }
}

fn refusal(compose: &str) -> String {
    load("shop", &upload(compose, &[])).unwrap_err().iter().map(ToString::to_string).collect()
}

#[test]
fn files_and_variables_come_from_the_upload() {
    let compose = "services: {web: {image: 'web:${TAG}-${KIND}', secrets: [key]}}\n\
                       secrets: {key: {file: ../keys/key}}\n";
    let mut upload = upload(compose, &[(".env", "TAG=1\nKIND=slim\n"), ("./../keys/key", "sesame")]);
    upload.variables.insert("TAG".into(), "2".into());
    let stack = load("shop", &upload).unwrap();
    assert_eq!(stack.services[0].task.container.image, "web:2-slim");
    assert_eq!(&*stack.payloads[0].content.bytes, b"sesame");
}

#[test]
fn the_files_of_this_machine_are_not_read() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    for compose in [
        "services: {web: {image: web, secrets: [key]}}\nsecrets: {key: {file: 'FILE'}}",
        "services: {web: {image: web, env_file: 'FILE'}}",
        "services: {web: {image: web, label_file: 'FILE'}}",
        "services: {web: {extends: {service: web, file: 'FILE'}}}",
        "include: ['FILE']",
    ] {
        let text = refusal(&compose.replace("FILE", path.to_str().unwrap()));
        assert!(text.contains("it is not among the uploaded files"), "{compose}: {text}");
    }
}

#[test]
fn the_environment_of_this_process_is_not_read() {
    assert!(std::env::var_os("PATH").is_some());
    let compose = "services: {web: {image: web, environment: [PATH, 'A=${PATH:-unset}']}}";
    let env = load("shop", &upload(compose, &[])).unwrap().services.remove(0).task.container.env;
    assert!(env.contains(&"A=unset".to_owned()) && !env.concat().contains('/'), "{env:?}");
}

#[test]
fn a_bind_mount_needs_an_absolute_source() {
    let compose = |source: &str| format!("services: {{web: {{image: web, volumes: ['{source}:/data']}}}}");
    for source in [".", "./html", "../../html", "~/html"] {
        let text = refusal(&compose(source));
        assert!(text.contains("the bind mount at /data has a relative source"), "{source}: {text}");
    }
    assert!(load("shop", &upload(&compose("/srv/html"), &[])).is_ok());
}

fn texts(source: &StackSource) -> String {
    source.files.values().map(|bytes| String::from_utf8_lossy(bytes)).collect::<String>()
        + &source::variables_text(&source.variables)
}

const WITH_SECRETS: &str = "# größer
x-shared: &shared pw-anchor
services:
  web: {image: 'web:${TAG}', environment: {URL: 'db://${LISTED}@db', UNUSED: '1'}}
secrets:
  a: {file: key}
  b: {environment: GIVEN}
  c: {content: '${LISTED}'}
  d:
    content: |
      pw-first
      pw-second
  e: {content: *shared}
  f: {content: '${NONE:-pw-default}'}
  g: !override {content: pw-override}
# the end
";

#[test]
fn a_source_has_the_used_variables_and_no_content_of_a_secret() {
    for end in ["\n", "\r\n"] {
        let mut given = upload(
            &WITH_SECRETS.replace('\n', end),
            &[
                ("key", "pw-file"),
                (".env", "PART=pw-part\nexport LISTED=\"pw-a\n${PART}\"\nOTHER=pw-other\n#OLD=pw-old"),
            ],
        );
        given.variables = env(&[("TAG", "2"), ("GIVEN", "pw-given"), ("UNUSED", "pw-unused")]);
        let kept = source::load("shop", &given, None).unwrap().1.unwrap();
        let text = texts(&kept);
        assert!(
            !text.contains("pw-") && ["# größer", "# the end", "TAG=2"].iter().all(|part| text.contains(part)),
            "{text}"
        );
        assert_eq!(texts(&source::load("shop", &kept, None).unwrap().1.unwrap()), text);
    }
}

#[test]
fn files_that_need_a_secret_to_mean_the_same_are_not_kept() {
    let given = upload("services: {web: {image: 'web:${TAG:-1}'}}\nsecrets: {all: {file: .env}}", &[(".env", "TAG=2")]);
    let (stack, kept) = source::load("shop", &given, None).unwrap();
    assert!(kept.is_none() && stack.warnings.concat().contains("does not keep"));
}

#[test]
fn an_image_and_a_variable_change_in_their_place() {
    let mut given =
        upload("services:\n  web:\n    image: 'web:1' # why\n    environment: [A=1, 'B=${C}']\n", &[(".env", "C=1\n")]);
    set_image(&mut given, "web", "web:2").unwrap();
    set_variable(&mut given, "A", "x,$y").unwrap();
    set_variable(&mut given, "C", "2").unwrap();
    assert_eq!(
        texts(&given),
        "C=2\nservices:\n  web:\n    image: web:2 # why\n    environment: [\"A=x,$$y\", 'B=${C}']\n"
    );
    assert!(set_image(&mut given, "db", "db").is_err() && set_variable(&mut given, "D", "1").is_err());
}

#[test]
fn a_new_image_reaches_only_its_service() {
    for (services, is_possible) in [
        ("{web: {<<: *app}, worker: {<<: *app}}", true),
        ("\n  web:\n    # why\n    <<: *app\n  worker: *app", true),
        ("{web: {extends: worker}, worker: *app}", true),
        ("{web: {image: 'app:1'}, worker: {extends: web}}", false),
        ("{web: &web {image: 'app:1'}, worker: {<<: *web, profiles: [later]}}", false),
        ("{web: *app, worker: *app}", false),
    ] {
        let mut given = upload(&format!("x-app: &app {{image: 'app:1'}}\nservices: {services}\n"), &[]);
        assert_eq!(set_image(&mut given, "web", "app:2").is_ok(), is_possible, "{services}");
        for spec in load("shop", &given).unwrap().services {
            assert_eq!(spec.task.container.image == "app:2", is_possible && spec.name == "shop_web", "{services}");
        }
    }
}

#[test]
fn an_uploaded_compose_project_mounts_uploads_and_new_folders_but_no_forgotten_file() {
    let with = |mount: &str| {
        let compose = format!("services: {{web: {{image: web, volumes: ['{mount}']}}}}");
        let given = upload(&compose, &[("conf/a.ini", "a"), ("kept", "partial")]);
        let uploads = source::Uploads { names: vec!["conf/a.ini".into()], pack: |_, _| Ok(b"archive".to_vec()) };
        let (mut stack, kept) = source::load_with("shop", &given, Some(crate::Home::default()), &uploads).ok()?;
        assert!(kept.is_some(), "{mount}");
        Some(stack.services.remove(0).task.container)
    };
    assert_eq!(with("./data:/data").unwrap().mounts[0].source, "shop_folder.data");
    for mount in ["./conf:/conf:ro", "./conf/a.ini:/a.ini"] {
        assert!(with(mount).unwrap().files[0].is_archive, "{mount}");
    }
    for mount in ["./nginx.conf:/nginx.conf", "./Caddyfile:/Caddyfile", "./html:/html:ro", "./kept:/kept"] {
        assert!(with(mount).is_none(), "{mount}");
    }
}

/// Checks that the file written from a stack's specs gives the same services and settings of volumes.
pub fn check_written(stack: &Stack) {
    let network = |name: &str| {
        stack.networks.iter().find_map(|one| match one {
            StackNetwork::Own(spec) if spec.name == name => Some(spec.clone()),
            _ => None,
        })
    };
    let written = of_specs(
        &stack.name,
        &stack.services.iter().collect::<Vec<_>>(),
        &network,
        &stack.volumes.iter().collect::<Vec<_>>(),
    );
    let again = load(&stack.name, &written).unwrap_or_else(|errors| panic!("{}\n{}", joined(&errors), texts(&written)));
    for spec in &stack.services {
        assert_eq!(again.services.iter().find(|own| own.name == spec.name), Some(spec));
    }
    assert!(stack.volumes.iter().all(|policy| again.volumes.contains(policy)), "{}", texts(&written));
    assert_eq!(again.networks, stack.networks);
}
