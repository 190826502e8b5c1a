//! Go templates in service specs, and in secrets and configs with a template driver. Pure functions without I/O.
//!
//! The node that runs a task expands the text between `{{` and `}}`, which can refer to properties of the task. Specs
//! may contain templates in the same fields as in Docker: environment variables, the hostname, and the sources,
//! targets, volume labels and volume options of mounts.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use gtmpl_ng::{Context, ExecError, Func, FuncError, Limits, Template as Engine, Value};

use crate::id::{NodeId, ServiceId, TaskId};
use crate::limits::{CONFIG_BYTES_MAX, HOSTNAME_LENGTH_MAX};
use crate::node::Node;
use crate::payload::PayloadKind;
use crate::spec::{ContainerSpec, Mount, Platform, ServiceSpec};
use crate::task::Slot;
use crate::validate::Violation;

/// Properties that templates can use.
pub const ALLOWED: &str = ".Node.ID, .Node.Hostname, .Node.Platform.OS, .Node.Platform.Architecture, .Service.ID, \
                           .Service.Name, .Service.Labels, .Task.ID, .Task.Name and .Task.Slot";
/// Maximum size of an expanded template, in bytes.
const OUTPUT_BYTES_MAX: usize = 2 * CONFIG_BYTES_MAX;

/// Task for which a template is expanded, with its node.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub node: NodeId,
    pub hostname: &'a str,
    pub platform: &'a Platform,
    pub service: ServiceId,
    pub spec: &'a ServiceSpec,
    pub task: TaskId,
    pub slot: Slot,
}

/// Values for the functions `secret`, `config` and `env` in the template of a secret or config.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// Content of the files by kind and target, as the service spec names them.
    pub files: BTreeMap<(PayloadKind, String), Vec<u8>>,
    /// Environment variables of the container.
    pub env: Vec<String>,
}

impl<'a> Subject<'a> {
    /// Returns the subject for a task on this node.
    #[must_use]
    pub fn on(node: &'a Node, service: ServiceId, spec: &'a ServiceSpec, slot: Slot, task: TaskId) -> Self {
        let (hostname, platform) = (&node.description.hostname, &node.description.platform);
        Self { node: node.id, hostname, platform, service, spec, task, slot }
    }

    fn value(&self) -> Value {
        let object = |fields: Vec<(&str, Value)>| {
            Value::Object(fields.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
        };
        let text = |text: &dyn ToString| Value::String(text.to_string());
        let labels: HashMap<String, Value> =
            self.spec.labels.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str()))).collect();
        let Platform { os, architecture } = self.platform;
        let architecture = if self.spec.shows_uname { self.platform.machine() } else { architecture.as_str() };
        let platform = object(vec![("OS", text(os)), ("Architecture", text(&architecture))]);
        let mut of_node = vec![("ID", text(&self.node)), ("Hostname", text(&self.hostname)), ("Platform", platform)];
        if self.spec.shows_uname {
            of_node.push((PLATFORM_TEXT, Value::String(format!("{{{architecture} {os}}}"))));
        }
        let node = object(of_node);
        let service = object(vec![
            ("ID", text(&self.service)),
            ("Name", text(&self.spec.name)),
            ("Labels", Value::Object(labels)),
        ]);
        let name = format!("{}.{}.{}", self.spec.name, self.slot, self.task);
        let task = object(vec![("ID", text(&self.task)), ("Name", Value::String(name)), ("Slot", text(&self.slot))]);
        object(vec![("Node", node), ("Service", service), ("Task", task)])
    }
}

/// Hidden field with the node's platform in Go's format, `{x86_64 linux}`. Without it, the template engine would print
/// the platform as a map.
const PLATFORM_TEXT: &str = "_platform";

/// Makes `{{.Node.Platform}}` refer to [`PLATFORM_TEXT`] if [`ServiceSpec::shows_uname`] is set.
fn with_platform_text(text: &str, spec: &ServiceSpec) -> String {
    let (mut out, mut rest) = (String::new(), text);
    while let Some((before, (action, after))) =
        rest.split_once("{{").and_then(|(before, rest)| Some((before, rest.split_once("}}")?)))
    {
        let is_platform = action.trim_matches(|c: char| c == '-' || c.is_whitespace()) == ".Node.Platform";
        let field = if is_platform && spec.shows_uname { PLATFORM_TEXT } else { "Platform" };
        out.extend([before, "{{", &action.replace("Platform", field), "}}"]);
        rest = after;
    }
    out + rest
}

fn is_template(text: &str) -> bool {
    text.contains("{{")
}

/// Returns whether a container spec contains a template in a field that supports them.
fn is_in(container: &ContainerSpec) -> bool {
    let of_mounts = container.mounts.iter().any(|mount| {
        let mut of_volume = mount.volume.labels.values().chain(mount.volume.options.values());
        is_template(&mount.source) || is_template(&mount.target) || of_volume.any(|value| is_template(value))
    });
    of_mounts || is_template(&container.hostname) || container.env.iter().any(|variable| is_template(variable))
}

/// Returns the container spec of a task with all templates expanded, or `None` if it contains no templates.
///
/// # Errors
/// Returns a violation for each invalid template. The messages name variables and options but do not show their values,
/// which may be secret.
pub fn expand(subject: &Subject<'_>) -> Result<Option<ContainerSpec>, Vec<Violation>> {
    if !is_in(&subject.spec.task.container) {
        return Ok(None);
    }
    let mut container = subject.spec.task.container.clone();
    let context = Context::from(subject.value());
    let mut wrong = Vec::new();
    let mut put = |text: &mut String, field: &str, shown: String| {
        if is_template(text) {
            match render(&with_platform_text(text, subject.spec), &context, &[]) {
                Ok(expanded) => *text = expanded,
                Err(problem) => wrong.push(Violation {
                    field: field.into(),
                    message: format!("{shown} is not a valid template: {problem}; must be one of {ALLOWED}"),
                }),
            }
        }
    };
    // Compose has no templates, and many programs expect their own in variables.
    for variable in container.env.iter_mut().filter(|_| !subject.spec.is_compose()) {
        let key = variable.split('=').next().unwrap_or_default().to_owned();
        put(variable, "env", format!("the value of \"{key}\""));
    }
    let hostname = container.hostname.clone();
    put(&mut container.hostname, "hostname", format!("\"{hostname}\""));
    if is_template(&hostname) {
        container.hostname = short_hostname(&container.hostname);
    }
    for mount in &mut container.mounts {
        let field = format!("mount {}", mount.target);
        for text in [&mut mount.source, &mut mount.target].into_iter().chain(mount.volume.labels.values_mut()) {
            let shown = format!("\"{text}\"");
            put(text, &field, shown);
        }
        for (name, value) in &mut mount.volume.options {
            put(value, &field, format!("the value of volume option \"{name}\""));
        }
    }
    if wrong.is_empty() { Ok(Some(container)) } else { Err(wrong) }
}

/// Shortens an expanded hostname to the maximum length that the kernel accepts.
fn short_hostname(text: &str) -> String {
    let end = text.char_indices().map(|(at, c)| at + c.len_utf8()).take_while(|end| *end <= HOSTNAME_LENGTH_MAX).last();
    text[..end.unwrap_or(0)].trim_end_matches(['-', '.']).to_owned()
}

/// Expands the templates of a service for a sample task, to validate the spec before any task exists.
///
/// # Errors
/// Returns the same errors as [`expand`].
pub fn expand_sample(spec: &ServiceSpec) -> Result<Option<ContainerSpec>, Vec<Violation>> {
    let platform = Platform { os: "linux".into(), architecture: "amd64".into() };
    expand(&sample(spec, &platform))
}

fn sample<'a>(spec: &'a ServiceSpec, platform: &'a Platform) -> Subject<'a> {
    let (node, service, task) = (NodeId(0), ServiceId(0), TaskId(0));
    Subject { node, hostname: "node", platform, service, spec, task, slot: Slot::Number(1) }
}

/// Returns the hostname of a task's container. Empty if there is none, or if its template is invalid.
#[must_use]
pub fn hostname(subject: &Subject<'_>) -> String {
    let text = &subject.spec.task.container.hostname;
    if !is_template(text) {
        return text.clone();
    }
    let text = with_platform_text(text, subject.spec);
    render(&text, &Context::from(subject.value()), &[]).map(|name| short_hostname(&name)).unwrap_or_default()
}

/// Returns the volume name or host path of a task's mount. An invalid template is returned as it is.
#[must_use]
pub fn source(subject: &Subject<'_>, mount: &Mount) -> String {
    let text = &mount.source;
    if !is_template(text) {
        return text.clone();
    }
    let context = Context::from(subject.value());
    render(&with_platform_text(text, subject.spec), &context, &[]).unwrap_or_else(|_| text.clone())
}

/// Expands a secret or config with a template driver for a task.
///
/// # Errors
/// Returns a description of the problem in the template.
pub fn expand_payload(bytes: &[u8], subject: &Subject<'_>, sources: Sources) -> Result<Vec<u8>, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "a template must be text in UTF-8")?;
    let _here = Here::new(sources);
    render(&with_platform_text(text, subject.spec), &Context::from(subject.value()), &PAYLOAD_FUNCTIONS)
        .map(String::into_bytes)
}

/// Returns the problem with a secret or config that is an invalid template.
///
/// Finds only errors that do not depend on the task.
#[must_use]
pub fn payload_problem(bytes: &[u8]) -> Option<String> {
    let Ok(text) = std::str::from_utf8(bytes) else { return Some("a template must be text in UTF-8".into()) };
    let (spec, platform) = (ServiceSpec::default(), Platform::default());
    let allowed = format!(
        "must be one of {ALLOWED}, and {{{{secret \"TARGET\"}}}}, {{{{config \"TARGET\"}}}}, {{{{env \"NAME\"}}}}"
    );
    let engine = match read(text, &PAYLOAD_FUNCTIONS) {
        Ok(engine) => engine,
        Err(problem) => return Some(format!("the content is not a valid template: {problem}; {allowed}")),
    };
    // This sample task has no files and variables, so most errors here would not occur in a real task. Only unknown
    // fields are errors in any case.
    let rendered = engine.render(&Context::from(sample(&spec, &platform).value()));
    let unknown = rendered.err().and_then(|error| unknown_field(&error));
    unknown.map(|field| format!("the content is not a valid template: unknown field {field}; {allowed}"))
}

fn read(text: &str, functions: &[(&str, Func)]) -> Result<Engine, String> {
    let limits = Limits::DEFAULT.with_output_bytes(OUTPUT_BYTES_MAX).with_function_output(OUTPUT_BYTES_MAX);
    let mut engine = Engine::with_limits(limits);
    engine.add_funcs(&[("join", join as Func), ("index", index as Func)]);
    engine.add_funcs(functions);
    // Do not return the engine's message: it quotes the template, which may be secret.
    engine.parse(text).map_err(|_| r#"syntax error (for a literal "{{", write {{"{{"}})"#.to_owned())?;
    Ok(engine)
}

pub(crate) fn render(text: &str, context: &Context, functions: &[(&str, Func)]) -> Result<String, String> {
    let engine = read(text, functions)?;
    engine.render(context).map_err(|error| match unknown_field(&error) {
        Some(field) => format!("unknown field {field}"),
        None => said_by_function(&error).unwrap_or_else(|| "it cannot be evaluated".into()),
    })
}

/// Returns the name of an unknown field. Do not show the engine's message instead: it contains the whole record.
fn unknown_field(error: &ExecError) -> Option<String> {
    let ExecError::Structured(error) = error else { return None };
    Some(format!(".{}", error.message.strip_prefix("no field `")?.split('`').next()?))
}

/// Returns the message of an error from one of the functions in this file.
fn said_by_function(error: &ExecError) -> Option<String> {
    let text = error.to_string();
    text.find(SAID).map(|at| text[at + SAID.len()..].to_owned())
}

/// Marks errors from the functions in this file, to find them within the engine's message.
const SAID: &str = "rswarm: ";

type Answer = Result<Value, FuncError>;

fn say(text: impl std::fmt::Display) -> FuncError {
    FuncError::Generic(format!("{SAID}{text}"))
}

fn word(args: &[Value], place: usize, function: &str) -> Result<String, FuncError> {
    match args.get(place) {
        Some(Value::String(text)) => Ok(text.clone()),
        _ => Err(say(format_args!("{function} needs text in quotes"))),
    }
}

/// `join SEPARATOR TEXT…`, as in Swarm.
fn join(args: &[Value]) -> Answer {
    let words = (0..args.len()).map(|place| word(args, place, "join")).collect::<Result<Vec<_>, _>>()?;
    let (separator, words) = words.split_first().ok_or_else(|| say("join needs a separator"))?;
    Ok(words.join(separator).into())
}

/// `index .Service.Labels "KEY"`. Returns an empty text if the label does not exist, as in Go.
fn index(args: &[Value]) -> Answer {
    match args.first() {
        Some(Value::Object(map) | Value::Map(map)) => {
            Ok(map.get(&word(args, 1, "index")?).cloned().unwrap_or_else(|| "".into()))
        }
        _ => Err(say("index needs .Service.Labels and a key")),
    }
}

const PAYLOAD_FUNCTIONS: [(&str, Func); 3] = [("secret", secret), ("config", config), ("env", env)];

thread_local! {
    /// Values for the functions of the current template. The engine passes only the arguments to a function, so
    /// everything else must be here.
    static SOURCES: RefCell<Sources> = RefCell::default();
}

/// Guard that sets [`SOURCES`] and clears it when it is dropped.
struct Here;

impl Here {
    fn new(sources: Sources) -> Self {
        SOURCES.set(sources);
        Self
    }
}

impl Drop for Here {
    fn drop(&mut self) {
        SOURCES.take();
    }
}

fn file(kind: PayloadKind, args: &[Value]) -> Answer {
    let target = word(args, 0, &kind.to_string())?;
    SOURCES.with_borrow(|sources| {
        let bytes = sources.files.get(&(kind, target.clone()));
        let bytes = bytes.ok_or_else(|| say(format_args!("the service has no {kind} with the target \"{target}\"")))?;
        let text =
            std::str::from_utf8(bytes).map_err(|_| say(format_args!("{kind} \"{target}\" is not text in UTF-8")))?;
        Ok(text.into())
    })
}

fn secret(args: &[Value]) -> Answer {
    file(PayloadKind::Secret, args)
}

fn config(args: &[Value]) -> Answer {
    file(PayloadKind::Config, args)
}

/// `env "NAME"`. Returns an empty text if the variable is not set, as in Swarm.
fn env(args: &[Value]) -> Answer {
    let name = word(args, 0, "env")?;
    SOURCES.with_borrow(|sources| {
        let value = sources.env.iter().filter_map(|variable| variable.split_once('=')).find(|(key, _)| *key == name);
        Ok(value.map_or("", |(_, value)| value).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_mount;

    fn spec() -> ServiceSpec {
        let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        spec.labels.insert("com.example.zone".into(), "a".into());
        spec
    }

    fn with<T>(spec: &ServiceSpec, then: impl FnOnce(&Subject<'_>) -> T) -> T {
        let platform = Platform { os: "linux".into(), architecture: "arm64".into() };
        let (node, service, task) = (NodeId(1), ServiceId(2), TaskId(3));
        then(&Subject { node, hostname: "n1", platform: &platform, service, spec, task, slot: Slot::Number(4) })
    }

    fn hostname(text: &str) -> Result<String, String> {
        let mut spec = spec();
        spec.task.container.hostname = text.into();
        let expanded = with(&spec, expand).map_err(|wrong| wrong[0].to_string())?;
        Ok(expanded.map_or(spec.task.container.hostname, |container| container.hostname))
    }

    #[test]
    fn every_template_field_of_docker_exists() {
        for (text, expected) in [
            ("plain", "plain".to_owned()),
            ("{{.Node.Hostname}}-{{.Task.Slot}}", "n1-4".into()),
            ("{{ .Node.ID }}", NodeId(1).to_string()),
            ("{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}", "linux/arm64".into()),
            ("{{.Service.Name}} {{.Service.ID}}", format!("web {}", ServiceId(2))),
            ("{{.Task.Name}}", format!("web.4.{}", TaskId(3))),
            ("{{.Task.ID}}", TaskId(3).to_string()),
            (r#"{{index .Service.Labels "com.example.zone"}}"#, "a".into()),
            (r#"x{{index .Service.Labels "none"}}"#, "x".into()),
            (r#"{{if eq .Task.Slot "1"}}first{{else if eq .Task.Slot "4"}}fourth{{end}}"#, "fourth".into()),
            (r#"{{join "-" .Service.Name .Task.Slot}}"#, "web-4".into()),
            (r#"{{printf "%s!" .Node.Hostname}}"#, "n1!".into()),
            (r#"{{"{{"}}x"#, "{{x".into()),
        ] {
            assert_eq!(hostname(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_new_service_sees_the_platform_as_in_docker_and_an_old_one_as_before() {
        for (text, old, new) in [
            ("{{.Node.Platform.Architecture}}", "arm64", "aarch64"),
            ("data-{{ .Node.Platform.Architecture }}-{{.Node.Platform.OS}}", "data-arm64-linux", "data-aarch64-linux"),
            (
                "{{.Node.Platform}} {{- .Node.Platform -}} !",
                "map[Architecture:arm64 OS:linux]map[Architecture:arm64 OS:linux]!",
                "{aarch64 linux}{aarch64 linux}!",
            ),
            (r#"{{with .Node.Platform}}{{.OS}}{{end}}{{"{{"}}"#, "linux{{", "linux{{"),
        ] {
            for (shows_uname, expected) in [(false, old), (true, new)] {
                let mut spec = ServiceSpec { shows_uname, ..spec() };
                spec.task.container.env = vec![format!("A={text}")];
                let expanded = with(&spec, expand).unwrap().unwrap();
                assert_eq!(expanded.env, [format!("A={expected}")], "{text}");
                let content = with(&spec, |s| expand_payload(text.as_bytes(), s, Sources::default()));
                assert_eq!(content, Ok(expected.as_bytes().to_vec()), "{text}");
            }
        }
    }

    #[test]
    fn a_wrong_template_says_what_is_allowed_and_no_value() {
        for (text, problem) in [
            (
                "{{.Node.Name}}",
                "\"{{.Node.Name}}\" is not a valid template: unknown field .Name; must be one of .Node.ID",
            ),
            ("{{.Host}}", "unknown field .Host"),
            ("{{.Service.Labels.none}}", "unknown field .none"),
            ("{{upper .Node.ID}}", "syntax error"),
            ("{{.Node", "syntax error"),
        ] {
            let told = hostname(text).unwrap_err();
            assert!(told.starts_with("invalid hostname") && told.contains(problem), "{text}: {told}");
        }
        let mut spec = spec();
        spec.task.container.env = vec!["PASSWORD=hunter{{2".into()];
        let told = with(&spec, expand).unwrap_err()[0].to_string();
        assert!(told.contains("\"PASSWORD\"") && !told.contains("hunter"), "{told}");
    }

    #[test]
    fn environment_and_mounts_are_expanded_and_nothing_else() {
        let mut spec = spec();
        let container = &mut spec.task.container;
        container.env = vec!["ID={{.Node.ID}}".into(), "B=b".into()];
        let options = "volume-opt=type=nfs,volume-opt=device=:/srv/{{.Task.Slot}},volume-opt=o=addr=nas";
        let mount = format!("src=data-{{{{.Task.Slot}}}},target=/{{{{.Service.Name}}}},{options}");
        container.mounts = vec![parse_mount(&mount).unwrap()];
        container.args = vec!["{{.Node.ID}}".into()];
        container.labels.insert("a".into(), "{{upstreams 80}}".into());
        let expanded = with(&spec, expand).unwrap().unwrap();
        assert_eq!(expanded.env, [format!("ID={}", NodeId(1)), "B=b".into()]);
        assert_eq!((expanded.mounts[0].source.as_str(), expanded.mounts[0].target.as_str()), ("data-4", "/web"));
        assert_eq!(expanded.mounts[0].volume.options["device"], ":/srv/4");
        assert_eq!((&expanded.args, &expanded.labels), (&spec.task.container.args, &spec.task.container.labels));
    }

    #[test]
    fn a_config_may_hold_secrets_configs_and_variables() {
        let files = [((PayloadKind::Secret, "key".to_owned()), b"s3cret".to_vec())].into();
        let sources = Sources { files, env: vec!["MODE=fast".into()] };
        let expand = |text: &str| with(&spec(), |s| expand_payload(text.as_bytes(), s, sources.clone()));
        let text = r#"{{secret "key"}} {{env "MODE"}}{{env "NONE"}} {{.Node.Hostname}}"#;
        assert_eq!(expand(text), Ok(b"s3cret fast n1".to_vec()));
        let told = expand(r#"{{config "other"}}"#).unwrap_err();
        assert_eq!(told, "the service has no config with the target \"other\"");
        assert!(SOURCES.take().files.is_empty(), "nothing is left");
    }

    #[test]
    fn a_config_template_is_validated_without_a_task() {
        for good in [r#"{{secret "key"}}"#, "plain", "{{range .Service.Labels}}{{.}}{{end}}"] {
            assert_eq!(payload_problem(good.as_bytes()), None, "{good}");
        }
        for (bad, problem) in [("{{.Node.Name}}", "unknown field .Name"), ("{{end}}", "syntax error")] {
            let told = payload_problem(bad.as_bytes()).unwrap();
            assert!(told.contains(problem) && told.contains("{{secret \"TARGET\"}}"), "{told}");
        }
        assert!(payload_problem(b"\xff").is_some());
    }
}
