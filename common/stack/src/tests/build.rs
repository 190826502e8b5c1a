//! Tests of `build:` sections.

use super::*;

fn loaded(texts: &[&str], others: &[(&str, &str)]) -> Stack {
    let files: Vec<ComposeFile> = texts.iter().map(|text| file(&format!("{}.yml", text.len()), text)).collect();
    let (env, read) = (env(&[("FROM_ENV", "e")]), lying(others));
    let input = input(&files, &env, &read);
    let stack = load(&input).unwrap_or_else(|errors| panic!("{}", joined(&errors)));
    let printed = [ComposeFile { dir: "/elsewhere".into(), ..file("again.yml", &config(&input, true).unwrap().text) }];
    let again = load(&Input { files: &printed, env: &BTreeMap::new(), ..input }).unwrap();
    assert_eq!(again.builds, stack.builds, "`stack config` means the same");
    stack
}

#[test]
fn a_service_without_an_image_gets_the_name_of_its_stack_and_service() {
    let stack = loaded(&["services: {Web: {build: ./web}}"], &[]);
    let expected = Build {
        service: "app_Web".into(),
        image: "app_web".into(),
        context: "/srv/app/web".into(),
        ..Build::default()
    };
    assert_eq!(stack.builds, [expected]);
    assert_eq!(stack.services[0].task.container.image, "app_web");
    assert_eq!(stack.services[0].labels[IMAGE_LABEL], "app_web");
}

#[test]
fn the_long_form_is_read_and_merged() {
    let first = "
services:
  base: {build: 'https://example.com/r.git#main'}
  web: {image: 'web:1', build: web}
secrets: {token: {content: t0p}}";
    let second = "
services:
  web:
    build:
      args: [A=1, FROM_ENV, UNSET]
      additional_contexts: {base: 'service:base', docs: ../docs, tool: 'docker-image://t'}
      secrets: [token, {source: token, target: other}]
      ssh: [default, own=agent.sock]
      platforms: [linux/arm64]
      cache_to: ['type=local,dest=cache']
      shm_size: 1k
      provenance: false";
    let third = "services: {web: {build: {args: {A: 2}, target: dev}}}";
    let builds = loaded(&[first, second, third], &[]).builds;
    assert_eq!(builds[0].context, "https://example.com/r.git#main");
    let web = &builds[1];
    assert_eq!(
        (web.context.as_str(), web.target.as_str(), web.platform.as_str()),
        ("/srv/app/web", "dev", "linux/arm64")
    );
    assert_eq!(web.args, env(&[("A", "2"), ("FROM_ENV", "e")]));
    assert_eq!(web.contexts, env(&[("base", "service:app_base"), ("docs", "/srv/docs"), ("tool", "docker-image://t")]));
    assert_eq!(
        web.secrets.iter().map(|(id, it)| (id.as_str(), &*it.bytes)).collect::<Vec<_>>(),
        [("other", &b"t0p"[..]), ("token", b"t0p")]
    );
    assert_eq!(web.ssh, [("default".into(), None), ("own".into(), Some("/srv/app/agent.sock".into()))].into());
    assert_eq!(web.cache_to, ["type=local,dest=cache"]);
    assert!(web.has_own_image && web.errors.is_empty() && web.shm_size == Bytes(1024));
}

#[test]
fn paths_of_an_included_file_start_at_its_folder() {
    let included = "services: {a: {build: .}, b: {build: {additional_contexts: [c=c]}}}";
    let builds = loaded(&["include: [sub/compose.yml]"], &[("sub/compose.yml", included)]).builds;
    assert_eq!(
        [&builds[0].context, &builds[1].context, &builds[1].contexts["c"]],
        ["/srv/app/sub", "/srv/app/sub", "/srv/app/sub/c"]
    );
}

#[test]
fn errors_wait_for_the_build_if_the_service_names_its_image() {
    for (section, words) in [
        ("{sbom: true}", "services.web.build.sbom is not supported"),
        ("{contxt: .}", "did you mean \"context\""),
        ("{platforms: [a, b]}", "several platforms"),
        ("{dockerfile: a, dockerfile_inline: b}", "remove one"),
        ("{secrets: [theirs]}", "cannot read the external secret \"theirs\""),
        ("{additional_contexts: {a: 'service:db'}}", "no enabled service \"db\""),
        ("[a]", "expected a mapping"),
    ] {
        let text =
            |image| format!("services: {{web: {{{image}build: {section}}}}}\nsecrets: {{theirs: {{external: true}}}}");
        assert!(complaints(&[&text("")])[0].contains(words), "{section}");
        assert!(joined(&stack(&text("image: a, ")).builds[0].errors).contains(words), "{section}");
    }
}
