//! Tests that the merged text of a stack has the same meaning as its files.

use super::*;

/// Returns the merged text, after checking that it describes the same stack.
fn printed(texts: &[&str], env: &BTreeMap<String, String>, read: &Reader<'_>) -> String {
    let files: Vec<ComposeFile> =
        texts.iter().enumerate().map(|(i, text)| file(&format!("{}.yml", i + 1), text)).collect();
    let input = input(&files, env, read);
    let text = config(&input, true).unwrap_or_else(|errors| panic!("{}", joined(&errors))).text;
    let again = [ComposeFile { dir: "/elsewhere".into(), ..file("again.yml", &text) }];
    let again = load(&Input { files: &again, env: &BTreeMap::new(), ..input })
        .unwrap_or_else(|errors| panic!("{}\n{text}", joined(&errors)));
    let first = load(&input).unwrap();
    assert_eq!((again.networks, again.services), (first.networks, first.services), "{text}");
    text
}

#[test]
fn config_output_uses_long_forms_and_keeps_its_meaning() {
    let over = "
services:
  vote:
    env_file: vote.env
    environment: [\"COST=5$$\"]
    ports: [\"127.0.0.1:53:53/udp\"]
  queue:
    command: |
      sh -c 'echo one
      two'
    volumes: [\"/run/x:/x:rslave\", {type: tmpfs, target: /tmp, tmpfs: {mode: 1023, size: 1m}}]
";
    let env = env(&[("REPLICAS", "3"), ("SECRET_KEY", "s3cret")]);
    let text = printed(&[POLL, over], &env, &lying(&[("vote.env", "FILE=\"1\"\n")]));
    for part in [
        "  vote:\n    image: example/vote:1.2\n    command:\n      - python\n      - app.py\n      - \"--title\"\n",
        "    ports:\n      - mode: ingress\n        host_ip: \"127.0.0.1\"\n        target: 53\n        published: 53\n        protocol: udp\n",
        "    environment:\n      COST: \"5$$\"\n      FILE: \"\\\"1\\\"\"\n      OPTION_A: Cats\n",
        "      - type: bind\n        source: /srv/app/redis.conf\n        target: /etc/redis.conf\n        read_only: true\n",
        "        tmpfs:\n          size: 1048576\n          mode: 01777\n",
        "x-update:\n  parallelism: 2\n",
    ] {
        assert!(text.contains(part), "{part}\n---\n{text}");
    }
    assert!(!text.contains("env_file"), "{text}");
}

#[test]
fn variables_can_be_left_uninterpolated() {
    let files = [file("a.yml", "services: {web: {image: \"a:${TAG:?set it}\", deploy: {replicas: $N}}}\n")];
    let env = env(&[]);
    let text = config(&input(&files, &env, &no_files), false).unwrap().text;
    assert_eq!(text, "services:\n  web:\n    image: \"a:${TAG:?set it}\"\n    deploy:\n      replicas: $N\n");
    assert!(config(&input(&files, &env, &no_files), true).is_err());
}
