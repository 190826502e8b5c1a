//! Compose files. A line `#--- NAME` starts another file, such as `.env`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rswarm_stack::{ComposeFile, Input, config, load};

use crate::target::Target;

pub const TARGET: Target = Target {
    name: "compose",
    memory_bytes: 256 << 20,
    seconds: 30,
    words: "services: networks: volumes: secrets: configs: include: extends: service: file: image: command: \
        entrypoint: environment: env_file: labels: ports: deploy: replicas: mode: resources: limits: memory: cpus: \
        placement: constraints: update_config: restart_policy: healthcheck: test: interval: build: args: depends_on: \
        profiles: ulimits: sysctls: tmpfs: devices: extra_hosts: logging: external: name: source: target: type: \
        published: ipam: subnet: x-rswarm: missing <<: &a *a !reset !override !!str ${A} ${A:- ${A:? $$ null true 1h30m 10gb \
        0x7f 1e400 18446744073709551615 /udp [::1]: 1-65535 |- >+ ---",
    seeds: || FIXTURES.iter().map(|text| text.as_bytes().to_vec()).collect(),
    check,
    ..Target::BASE
};

const FIXTURES: &[&str] = &[
    include_str!("../../stacks/1-shop/stack.yml"),
    include_str!("../../stacks/2-agents/stack.yml"),
    include_str!("../../stacks/3-settings/stack.yml"),
    include_str!("../../../node/dashboard/tests/stacks/odd.yml"),
    include_str!("../../../node/dashboard/tests/stacks/shop.yml"),
    include_str!("../../../xtask/assets/counter/compose.yml"),
];

fn check(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let mut parts = text.split("\n#--- ");
    // The bytes of a single file stay as they are, so that other encodings are possible.
    let main = parts.next().filter(|main| main.len() < text.len()).map_or(bytes, str::as_bytes);
    let others: Vec<(&str, &str)> = parts.filter_map(|part| part.split_once('\n')).collect();
    let read = |path: &Path| {
        let found = others.iter().find(|(name, _)| Path::new("/app").join(name) == path);
        match found {
            Some((_, text)) => Ok(text.as_bytes().to_vec()),
            None if path.ends_with("missing") => Err(io::Error::from(io::ErrorKind::NotFound)),
            // The fixtures name files for their secrets and variables.
            None => Ok(b"A=1\n".to_vec()),
        }
    };
    let file = |bytes: &[u8]| [ComposeFile { path: "stack.yml".into(), dir: "/app".into(), bytes: bytes.to_vec() }];
    let env = [("CURRENCY", "EUR"), ("HOME", "/home/a"), ("PLANTED", "text"), ("RELEASE", "1")];
    let (files, env) = (file(main), BTreeMap::from(env.map(|(name, value)| (name.to_owned(), value.to_owned()))));
    let input = Input {
        name: "app",
        files: &files,
        env_files: &[],
        profiles: &[],
        selected: &[],
        is_strict: false,
        compose: None,
        env: &env,
        read: &read,
    };
    let stack = match load(&input) {
        Ok(stack) => stack,
        Err(errors) => {
            assert!(!errors.is_empty(), "the file is refused without a reason");
            // No kind of line break is a printable ASCII character.
            let breaks = bytes.iter().filter(|byte| !(b' '..=b'~').contains(byte)).count();
            for place in errors.iter().filter_map(|error| error.location.as_ref()) {
                assert!(place.line <= breaks + 2, "{place:?} is not in the file");
            }
            return false;
        }
    };
    let printed = config(&input, true).expect("a valid stack can be printed").text;
    if printed.len() <= rswarm_stack::FILE_BYTES_MAX {
        let again = load(&Input { files: &file(printed.as_bytes()), ..input });
        let again = again.unwrap_or_else(|errors| panic!("the printed stack is refused: {errors:?}\n{printed}"));
        assert_eq!((stack.services, stack.networks), (again.services, again.networks), "{printed}");
        assert_eq!((stack.payloads, stack.volumes), (again.payloads, again.volumes), "{printed}");
        // Errors have places, which differ in the printed file.
        if stack.builds.iter().all(|build| build.errors.is_empty()) {
            assert_eq!(stack.builds, again.builds, "{printed}");
        }
    }
    true
}
