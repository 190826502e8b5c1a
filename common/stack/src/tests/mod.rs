//! Tests that load complete files and check the resulting stacks or errors.

use std::time::Duration;

use ipnet::IpNet;
use rswarm_types::spec::*;
use rswarm_types::units::{Bytes, NanoCpus, Ratio};

use super::*;

mod build;
mod compose;
mod config;
mod domains;
mod faults;
mod field;
mod files;
mod merge;
mod networks;
mod payloads;
mod reference;
mod service;
mod source;
mod volume_settings;

fn file(path: &str, text: &str) -> ComposeFile {
    ComposeFile { path: path.into(), dir: "/srv/app".into(), bytes: text.into() }
}

fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

fn no_files(path: &Path) -> io::Result<Vec<u8>> {
    Err(io::Error::new(io::ErrorKind::NotFound, format!("no such file: {}", path.display())))
}

/// Returns the input for tests that only need files.
fn input<'a>(files: &'a [ComposeFile], env: &'a BTreeMap<String, String>, read: &'a Reader<'a>) -> Input<'a> {
    Input {
        name: "app",
        files,
        env_files: &[],
        profiles: &[],
        selected: &[],
        is_strict: false,
        compose: None,
        env,
        read,
    }
}

/// Returns a reader that knows only these files, given as path and content. Relative paths start at `/srv/app`.
fn lying<'a>(files: &'a [(&'a str, &'a str)]) -> impl Fn(&Path) -> io::Result<Vec<u8>> + 'a {
    move |path| {
        let found = files.iter().find(|(name, _)| Path::new("/srv/app").join(name) == path);
        found.map_or_else(|| no_files(path), |(_, text)| Ok(text.as_bytes().to_vec()))
    }
}

fn load_texts(texts: &[&str], env: &BTreeMap<String, String>) -> Result<Stack, Vec<StackError>> {
    let files: Vec<ComposeFile> =
        texts.iter().enumerate().map(|(i, text)| file(&format!("{}.yml", i + 1), text)).collect();
    load(&input(&files, env, &no_files))
}

/// Returns the stack of a single file.
fn stack(text: &str) -> Stack {
    load_texts(&[text], &env(&[])).inspect(source::check_written).unwrap_or_else(|errors| panic!("{}", joined(&errors)))
}

/// Returns the service of a file that contains `image: a` and these lines.
fn service(lines: &str) -> ServiceSpec {
    stack(&web(lines)).services.remove(0)
}

fn web(lines: &str) -> String {
    let mut text = String::from("services:\n  web:\n    image: a\n");
    for line in lines.lines() {
        text.push_str(&format!("    {line}\n"));
    }
    text
}

fn complaints(texts: &[&str]) -> Vec<String> {
    load_texts(texts, &env(&[])).expect_err("the stack is bad").iter().map(ToString::to_string).collect()
}

fn joined(errors: &[StackError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let mut labels = env(pairs);
    labels.insert(STACK_LABEL.into(), "app".into());
    labels
}

const POLL: &str = r#"
version: "3.9"

x-update: &update
  parallelism: 2
  delay: 10s
  order: start-first

services:
  vote:
    image: example/vote:1.2
    command: python app.py --title "Cats or dogs"
    environment:
      OPTION_A: Cats
      OPTION_B: ${OPTION_B:-Dogs}
      WORKERS: 4
      SECRET_KEY:
    ports:
      - "5000:80"
    networks: [front]
    healthcheck:
      test: curl -f http://localhost/
      interval: 15s
      retries: 5
    deploy:
      replicas: ${REPLICAS}
      update_config: *update
      labels: {tier: web}
      resources:
        limits: {cpus: "0.50", memory: 128M}
        reservations: {memory: 64M}
      placement:
        constraints: [node.platform.os == linux]
        preferences: [{spread: node.labels.zone}]
  queue:
    image: redis:7
    volumes:
      - queue-data:/data
      - ./redis.conf:/etc/redis.conf:ro
    networks:
      front:
        aliases: [redis]
      back:
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: ["node.role == worker"]}
  janitor:
    image: example/janitor
    entrypoint: ["/bin/janitor", "--every", "1h"]
    networks: [back]
    logging:
      driver: json-file
      options: {max-size: 5m, max-file: 3}
    deploy:
      mode: global
      restart_policy: {condition: on-failure, delay: 2s, max_attempts: 3, window: 1m}

networks:
  front:
    attachable: true
    ipam:
      config: [{subnet: 10.9.0.0/24}]
  back: {internal: true, labels: [kind=private]}
  unused:
volumes:
  queue-data:
"#;

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

/// A common example of a stack with two networks.
#[test]
fn a_stack_file_becomes_its_networks_and_services() {
    let text = [POLL];
    let stack = load_texts(&text, &env(&[("REPLICAS", "3"), ("SECRET_KEY", "s3cret")])).unwrap();

    let back = NetworkSpec {
        name: "app_back".into(),
        labels: labels(&[("kind", "private")]),
        internal: true,
        ..NetworkSpec::default()
    };
    let mut front =
        NetworkSpec { name: "app_front".into(), labels: labels(&[]), attachable: true, ..NetworkSpec::default() };
    front.ipam.subnets.push(net("10.9.0.0/24").into());
    assert_eq!(stack.networks, [StackNetwork::Own(back), StackNetwork::Own(front)]);
    assert_eq!(stack.warnings, Vec::<String>::new());

    let attach = |target: &str, aliases: &[&str]| NetworkAttachment {
        target: target.into(),
        aliases: aliases.iter().map(ToString::to_string).collect(),
        ..NetworkAttachment::default()
    };
    let words = |text: &str| text.split('|').map(str::to_owned).collect::<Vec<_>>();

    let mut vote = ServiceSpec {
        name: "app_vote".into(),
        labels: labels(&[("tier", "web"), (IMAGE_LABEL, "example/vote:1.2")]),
        mode: ServiceMode::Replicated { replicas: 3 },
        update: Some(UpdateConfig {
            parallelism: 2,
            delay: Duration::from_secs(10),
            order: UpdateOrder::StartFirst,
            ..UpdateConfig::default()
        }),
        ..ServiceSpec::default()
    };
    vote.endpoint.ports = vec![PortConfig { target: 80, published: 5000, ..PortConfig::default() }];
    vote.task.container = ContainerSpec {
        image: "example/vote:1.2".into(),
        labels: labels(&[]),
        args: words("python|app.py|--title|Cats or dogs"),
        env: words("OPTION_A=Cats|OPTION_B=Dogs|SECRET_KEY=s3cret|WORKERS=4"),
        healthcheck: Some(Healthcheck {
            test: words("CMD-SHELL|curl -f http://localhost/"),
            interval: Some(Duration::from_secs(15)),
            retries: 5,
            ..Healthcheck::default()
        }),
        ..ContainerSpec::default()
    };
    vote.task.resources = Resources {
        limit_cpu: NanoCpus(500_000_000),
        limit_memory: Bytes(128 << 20),
        reserve_memory: Bytes(64 << 20),
        ..Resources::default()
    };
    vote.task.placement.constraints = words("node.platform.os == linux");
    vote.task.placement.preferences = vec![SpreadPreference { descriptor: "node.labels.zone".into() }];
    vote.task.networks = vec![attach("app_front", &["vote"])];
    assert_eq!(stack.services[0], vote);

    let mut queue =
        ServiceSpec { name: "app_queue".into(), labels: labels(&[(IMAGE_LABEL, "redis:7")]), ..ServiceSpec::default() };
    queue.endpoint.mode = EndpointMode::DnsRr;
    queue.task.container = ContainerSpec { image: "redis:7".into(), labels: labels(&[]), ..ContainerSpec::default() };
    let mut data = Mount { source: "app_queue-data".into(), target: "/data".into(), ..Mount::default() };
    data.volume.labels = labels(&[]);
    let config = Mount {
        kind: MountKind::Bind,
        source: "/srv/app/redis.conf".into(),
        target: "/etc/redis.conf".into(),
        read_only: true,
        ..Mount::default()
    };
    queue.task.container.mounts = vec![data, config];
    queue.task.placement.constraints = words("node.role == worker");
    queue.task.networks = vec![attach("app_back", &["queue"]), attach("app_front", &["redis", "queue"])];
    assert_eq!(stack.services[1], queue);

    let mut janitor = ServiceSpec {
        name: "app_janitor".into(),
        labels: labels(&[(IMAGE_LABEL, "example/janitor")]),
        mode: ServiceMode::Global,
        ..ServiceSpec::default()
    };
    janitor.task.container = ContainerSpec {
        image: "example/janitor".into(),
        labels: labels(&[]),
        command: words("/bin/janitor|--every|1h"),
        ..ContainerSpec::default()
    };
    janitor.task.log_driver =
        Some(LogDriver { name: "json-file".into(), options: env(&[("max-size", "5m"), ("max-file", "3")]) });
    janitor.task.restart = RestartPolicy {
        condition: RestartCondition::OnFailure,
        delay: Duration::from_secs(2),
        max_attempts: 3,
        window: Duration::from_secs(60),
    };
    janitor.task.networks = vec![attach("app_back", &["janitor"])];
    assert_eq!(stack.services[2], janitor);
    assert_eq!(stack.services.len(), 3);
}

#[test]
fn extensions_and_keys_are_not_interpolated() {
    let text = "x-a: ${NOT CLOSED\nservices: {web: {image: a, labels: {\"a$b\": \"$$c\"}}}\n";
    assert_eq!(stack(text).services[0].task.container.labels, labels(&[("a$b", "$c")]));
}
