//! Converts `x-rswarm.domain` to the texts of a service's domain labels.

use rswarm_types::edge::{domain, rule};
use rswarm_types::limits::DOMAINS_MAX;
use rswarm_types::payload::PayloadKind;

use super::payloads::Names;
use crate::report::Report;
use crate::tree::{Entry, Node, Value};

/// Reads a name, a mapping with options, or a list of both. `shared` contains options for all domains of the service.
pub fn domains(path: &str, node: &Node, shared: &[String], secrets: &Names, report: &mut Report<'_>) -> Vec<String> {
    let items = if let Value::List(items) = &node.value { items.as_slice() } else { std::slice::from_ref(node) };
    if items.len() > DOMAINS_MAX {
        report
            .error(node.place, format!("{path}: the service has {} domains; the limit is {DOMAINS_MAX}", items.len()));
        return Vec::new();
    }
    let mut texts = Vec::new();
    for item in items {
        let errors = report.error_count();
        let own = match &item.value {
            Value::Map(_) => fields(path, item, report),
            _ => report.text(path, item).map(|text| split(&text)).unwrap_or_default(),
        };
        // Later options replace earlier ones, so the domain's own come last. Its name stays first.
        let (names, options): (Vec<_>, Vec<_>) = own.into_iter().partition(|field| !field.contains('='));
        let options = shared.iter().cloned().chain(options.into_iter().map(|field| scoped(field, secrets)));
        let text = rule::join(names.into_iter().chain(options));
        if report.error_count() == errors && report.accept(path, item.place, domain::parse(&text)).is_some() {
            texts.push(text);
        }
    }
    texts
}

/// Splits a text in the syntax of `--domain`.
fn split(text: &str) -> Vec<String> {
    rswarm_types::parse::csv::split_csv(text).unwrap_or_else(|_| vec![text.to_owned()])
}

/// Returns the names and the options of a mapping. A list repeats its key.
fn fields(path: &str, node: &Node, report: &mut Report<'_>) -> Vec<String> {
    let mut fields = Vec::new();
    for Entry { key, value, .. } in
        report.map(path, node, &[&domain::KEYS[..], &rule::KEYS, &domain::LATER_KEYS].concat())
    {
        let path = format!("{path}.{key}");
        let items = if let Value::List(items) = &value.value { items.as_slice() } else { std::slice::from_ref(value) };
        for item in items {
            let texts = match &item.value {
                Value::Bool(flag) => vec![flag.to_string()],
                Value::Number(number) => vec![number.clone()],
                Value::Map(_) if matches!(key.as_str(), "header" | "request_header") => {
                    let headers = report.pairs(&path, item).into_iter();
                    headers.map(|pair| format!("{}:{}", pair.key, pair.value.unwrap_or_default())).collect()
                }
                _ => report.text(&path, item).into_iter().collect(),
            };
            let is_name = |text: &str| key == "name" && !text.contains('=');
            fields.extend(texts.into_iter().map(|text| if is_name(&text) { text } else { format!("{key}={text}") }));
        }
    }
    fields
}

/// Replaces the name of one of the file's secrets with its name in the cluster.
fn scoped(field: String, secrets: &Names) -> String {
    let renamed = match field.split_once('=') {
        Some(("tls", "acme" | "internal" | "off")) => None,
        Some((key @ ("tls" | "auth"), name)) => {
            secrets.get(&(PayloadKind::Secret, name.to_owned())).map(|name| format!("{key}={name}"))
        }
        _ => None,
    };
    renamed.unwrap_or(field)
}
