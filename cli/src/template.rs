//! Go templates with the functions of Docker's client.

use gtmpl_ng::{Context, ExecError, Func, FuncError, Template as Engine, Value};

use crate::errors::{Error, Result};
use crate::json::Json;

/// A parsed template.
pub struct Template {
    text: String,
    engine: Engine,
    /// Paths of the fields that the template formats with `json`, starting at the record.
    documents: Vec<Vec<String>>,
}

/// Hidden key of a record that contains its labels, for `.Label "KEY"`.
pub const LABELS: &str = "_labels";
/// Hidden key that marks the record for a table's header.
pub const HEADER: &str = "_header";

impl Template {
    /// Parses a template. For listings, call [`unescape`] first.
    ///
    /// # Errors
    /// Returns an error with the template and the reason why it is invalid.
    pub fn parse(text: &str) -> Result<Self> {
        let functions: [(&str, Func); 13] = [
            ("index", index),
            ("json", json),
            ("split", split),
            ("join", join),
            ("title", title),
            ("lower", lower),
            ("upper", upper),
            ("pad", pad),
            ("truncate", truncate),
            ("println", println),
            ("label", label),
            ("show", show),
            ("trim", trim),
        ];
        let mut engine = Engine::default();
        engine.add_funcs(&functions);
        let (rewritten, documents) = rewrite(text);
        engine.parse(rewritten).map_err(|e| wrong(text, &e))?;
        Ok(Self { text: text.to_owned(), engine, documents })
    }

    /// Returns the text for one record.
    ///
    /// # Errors
    /// Returns an error if the record does not have a field, or if a function rejects it.
    pub fn render(&self, record: &Json) -> Result<String> {
        // The engine does not keep the order of keys. The whole record must have Docker's order, so do not use the
        // engine for it.
        if self.text.replace(' ', "") == "{{json.}}" {
            return Ok(record.compact());
        }
        let mut fields = record.to_template();
        if let Value::Object(fields) = &mut fields {
            for (place, names) in self.documents.iter().enumerate() {
                fields.insert(format!("{DOCUMENT}{place}"), self.document(record, names)?.into());
            }
        }
        self.engine.render(&Context::from(fields)).map_err(|error| match unknown_field(&error) {
            Some(field) => self.unknown(record, field),
            None => wrong(&self.text, &error),
        })
    }

    fn unknown(&self, record: &Json, field: &str) -> Error {
        let known: Vec<String> = record.fields().into_iter().map(|name| format!(".{name}")).collect();
        let (text, known) = (&self.text, known.join(", "));
        Error::Usage(format!("invalid --format \"{text}\": unknown field \".{field}\"\n       allowed: {known}"))
    }

    /// Returns a field as JSON, with its keys in Docker's order. As in Go, a missing list or map is null.
    fn document(&self, record: &Json, names: &[String]) -> Result<String> {
        let mut found = record;
        for (depth, name) in names.iter().enumerate() {
            let Json::Object(object) = found else { return Ok("null".into()) };
            found = match (object.get(name), object.get_silent(name)) {
                (Some(value), _) => value,
                (None, Some(Json::List(_) | Json::Object(_))) => return Ok("null".into()),
                (None, Some(zero)) => zero,
                (None, None) if depth == 0 => return Err(self.unknown(record, name)),
                (None, None) => return Ok("null".into()),
            };
        }
        Ok(found.compact())
    }
}

/// Replaces `\t` and `\n` with a tab and a line break, as Docker's listings do with `--format`.
pub fn unescape(text: &str) -> String {
    text.replace("\\t", "\t").replace("\\n", "\n")
}

fn wrong(text: &str, problem: &dyn std::error::Error) -> Error {
    Error::Usage(format!("invalid --format \"{text}\": {problem}"))
}

/// Returns the name of the field that a record does not have. The engine's own message would show the whole record.
fn unknown_field(error: &ExecError) -> Option<&str> {
    let ExecError::Structured(error) = error else { return None };
    error.message.strip_prefix("no field `")?.split('`').next()
}

/// Prefix for the names of hidden fields, before a number. They contain the fields that the template formats with
/// `json`.
const DOCUMENT: &str = "_document";

/// Rewrites expressions that the engine does not evaluate as Go does.
///
/// - A method becomes a function call: `{{.Label "x"}}` → `{{label $ "x"}}`. Listings have only this method.
/// - A field is shown by a function, because it may be null: `{{.PreviousSpec}}` → `{{show .PreviousSpec}}`.
/// - A field that is formatted with `json` becomes a hidden field of the record. The function returns its path.
fn rewrite(text: &str) -> (String, Vec<Vec<String>>) {
    let mut out = String::new();
    let mut rest = text;
    let mut documents = Vec::new();
    // Contains `true` for each open block in which `.` has another meaning, such as `range` or `with`.
    let mut blocks: Vec<bool> = Vec::new();
    while let Some(start) = rest.find("{{") {
        let (before, action) = rest.split_at(start);
        let end = action.find("}}").unwrap_or(action.len());
        let (action, after) = action.split_at(end);
        out.push_str(before);
        let inner = action.trim_start_matches("{{").trim_start_matches("- ").trim_end_matches(" -").trim();
        match inner.split_whitespace().next() {
            Some("if") => blocks.push(false),
            Some("range" | "with" | "define" | "block") => blocks.push(true),
            Some("end") => drop(blocks.pop()),
            _ => {}
        }
        let document = inner.strip_prefix("json ").map(str::trim).and_then(field);
        if let Some(names) = document.filter(|_| !blocks.contains(&true)) {
            let (before, after_it) = action.split_once("json").unwrap_or((action, ""));
            let end = if after_it.ends_with(" -") { " -" } else { "" };
            out.push_str(&format!("{before}$.{DOCUMENT}{}{end}", documents.len()));
            documents.push(names);
            rest = after;
            continue;
        }
        let action = action.replace(".Label \"", "label $ \"").replace(".Label `", "label $ `");
        match action.find('.').filter(|_| is_field(&action)) {
            Some(at) => out.extend([&action[..at], "show ", &action[at..]]),
            None => out.push_str(&action),
        }
        rest = after;
    }
    out.push_str(rest);
    (out, documents)
}

/// Returns whether an action, including its opening braces, consists only of a field or a dot.
fn is_field(action: &str) -> bool {
    let inner = action.trim_start_matches("{{").trim_start_matches("- ").trim_end_matches(" -").trim();
    inner == "." || field(inner).is_some()
}

/// Returns the names in `.A.B`.
fn field(text: &str) -> Option<Vec<String>> {
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let names: Vec<String> = text.strip_prefix('.')?.split('.').map(str::to_owned).collect();
    names.iter().all(|name| is_name(name)).then_some(names)
}

fn text_of(value: &Value) -> String {
    Json::printable(value).to_string()
}

fn argument<'a>(args: &'a [Value], index: usize, name: &str) -> std::result::Result<&'a Value, FuncError> {
    args.get(index).ok_or_else(|| FuncError::AtLeastXArgs(name.into(), index + 1))
}

fn number(args: &[Value], index: usize, name: &str) -> std::result::Result<usize, FuncError> {
    match argument(args, index, name)? {
        Value::Number(number) => Ok(number.as_u64().and_then(|n| usize::try_from(n).ok()).unwrap_or(0)),
        _ => Err(anyhow::anyhow!("{name} needs a number").into()),
    }
}

type Answer = std::result::Result<Value, FuncError>;

fn json(args: &[Value]) -> Answer {
    Ok(Json::from_template(argument(args, 0, "json")?).compact().into())
}

fn split(args: &[Value]) -> Answer {
    let (text, separator) = (text_of(argument(args, 0, "split")?), text_of(argument(args, 1, "split")?));
    Ok(Value::Array(text.split(separator.as_str()).map(Value::from).collect()))
}

fn join(args: &[Value]) -> Answer {
    let separator = text_of(argument(args, 1, "join")?);
    match argument(args, 0, "join")? {
        Value::Array(items) => Ok(items.iter().map(text_of).collect::<Vec<_>>().join(&separator).into()),
        Value::Nil | Value::NoValue => Ok("".into()),
        _ => Err(anyhow::anyhow!("join needs a list").into()),
    }
}

/// Go's `index`. For a missing key, it returns the zero value of the map's value type.
fn index(args: &[Value]) -> Answer {
    let (Value::Map(map) | Value::Object(map), [_, Value::String(key), rest @ ..]) =
        (argument(args, 0, "index")?, args)
    else {
        return gtmpl_ng::funcs::index(args);
    };
    let found = map.get(key).cloned().unwrap_or_else(|| match map.values().next() {
        Some(Value::Array(_)) => Value::Array(Vec::new()),
        Some(Value::Map(_) | Value::Object(_)) => Value::Nil,
        _ => Value::from(""),
    });
    if rest.is_empty() {
        return Ok(found);
    }
    index(&[std::slice::from_ref(&found), rest].concat())
}

/// Changes the first letter of each word to upper case. As in Go, words contain only letters, digits and `_`.
fn title(args: &[Value]) -> Answer {
    let text = text_of(argument(args, 0, "title")?);
    let mut is_within = false;
    let upper = text.chars().flat_map(|c| {
        let was_within = std::mem::replace(&mut is_within, c.is_alphanumeric() || c == '_');
        if was_within { vec![c] } else { c.to_uppercase().collect() }
    });
    Ok(upper.collect::<String>().into())
}

fn lower(args: &[Value]) -> Answer {
    Ok(text_of(argument(args, 0, "lower")?).to_lowercase().into())
}

fn upper(args: &[Value]) -> Answer {
    Ok(text_of(argument(args, 0, "upper")?).to_uppercase().into())
}

/// Formats a value as Go does, with `<nil>` for a nil pointer.
fn show(args: &[Value]) -> Answer {
    Ok(match argument(args, 0, "show")? {
        Value::Nil => "<nil>".into(),
        value => Json::printable(value),
    })
}

fn trim(args: &[Value]) -> Answer {
    Ok(text_of(argument(args, 0, "trim")?).trim().into())
}

/// Adds spaces before and after a text, unless it is empty.
fn pad(args: &[Value]) -> Answer {
    let text = text_of(argument(args, 0, "pad")?);
    let spaces = |count: usize| " ".repeat(count.min(1_000));
    if text.is_empty() {
        return Ok(text.into());
    }
    Ok(format!("{}{text}{}", spaces(number(args, 1, "pad")?), spaces(number(args, 2, "pad")?)).into())
}

fn truncate(args: &[Value]) -> Answer {
    let text = text_of(argument(args, 0, "truncate")?);
    Ok(text.chars().take(number(args, 1, "truncate")?).collect::<String>().into())
}

fn println(args: &[Value]) -> Answer {
    Ok(format!("{}\n", args.iter().map(text_of).collect::<Vec<_>>().join(" ")).into())
}

/// `.Label "KEY"`: returns the value of a label. In a table's header, returns the column title that Docker derives from
/// the key.
fn label(args: &[Value]) -> Answer {
    let key = text_of(argument(args, 1, "Label")?);
    let Value::Object(record) = argument(args, 0, "Label")? else {
        return Err(anyhow::anyhow!("this object has no labels").into());
    };
    if record.contains_key(HEADER) {
        let last = key.rsplit('.').next().unwrap_or(&key);
        return Ok(last.replace(['-', '_'], " ").to_uppercase().into());
    }
    match record.get(LABELS) {
        Some(Value::Map(labels)) => Ok(labels.get(&key).map(text_of).unwrap_or_default().into()),
        _ => Err(anyhow::anyhow!("this object has no labels").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::Object;

    fn record() -> Json {
        Object::new()
            .with("Name", "web")
            .with("Replicas", 3u64)
            .with("Previous", Json::Null)
            .with("Args", &vec!["a".to_owned(), "b".to_owned()])
            .with("Spec", Object::new().with("Labels", Object::new().with("zone", "b").with("a.b", "c")))
            .with(LABELS, Object::new().with("com.x.zone", "b"))
            .into()
    }

    fn render(text: &str) -> String {
        match Template::parse(text).and_then(|t| t.render(&record())) {
            Ok(text) => text,
            Err(error) => format!("ERROR {error}"),
        }
    }

    #[test]
    fn a_field_without_a_value_is_gos_zero_value() {
        let spec = Object::new().with_some("TTY", false).with_some("Retries", 0u64).with("Image", "a");
        let record: Json = Object::new()
            .with_some("Spec", spec)
            .with_some("Options", Object::new().with_some("NoCopy", false))
            .with_some("Args", Json::List(vec![]))
            .into();
        let text = |template| Template::parse(template).unwrap().render(&record).unwrap();
        assert_eq!(text("{{.Spec.TTY}} {{.Spec.Retries}} {{.Args}} {{len .Args}}"), "false 0 [] 0");
        assert_eq!(text("{{if .Options}}x{{end}}{{json .Spec}}"), r#"{"Image":"a"}"#);
        assert!(!text("{{.Spec}} {{with .Spec}}{{.}}{{end}} {{println .Spec}}").contains("_absent"));
        assert_eq!(text("{{json .Args}} {{json .Spec.Retries}} {{json .Options}}"), "null 0 null");
    }

    #[test]
    fn the_functions_of_dockers_client_work() {
        for (template, expected) in [
            ("{{.Name}} {{upper .Name}} {{lower \"ABC\"}} {{title .Name}}", "web WEB abc Web"),
            ("{{json .Name}} {{json .Args}} {{json .Spec}}", r#""web" ["a","b"] {"Labels":{"zone":"b","a.b":"c"}}"#),
            ("{{join .Args \", \"}} {{len .Args}} {{index .Args 1}}", "a, b 2 b"),
            ("{{range .Args}}<{{.}}>{{end}}", "<a><b>"),
            ("{{range $k, $v := .Spec.Labels}}{{$k}}={{$v}};{{end}}", "a.b=c;zone=b;"),
            ("{{index .Spec.Labels \"a.b\"}}", "c"),
            ("{{index .Spec.Labels \"none\"}}|{{index .Spec \"Labels\" \"zone\"}}", "|b"),
            ("{{title \"st_a.web ui\"}}", "St_a.Web Ui"),
            (
                "{{range .Args}}{{json .}}{{end}}{{- json .Spec.None -}} {{with .Spec}}{{json .Labels.zone}}{{end}}",
                "\"a\"\"b\"null\"b\"",
            ),
            ("{{if eq .Replicas 3}}three{{else}}other{{end}}", "three"),
            ("{{.Label \"com.x.zone\"}}|{{.Label \"none\"}}|", "b||"),
            ("{{truncate .Name 2}}{{pad .Name 1 2}}|", "we web  |"),
            ("{{printf \"%s-%d\" .Name .Replicas}}", "web-3"),
            ("{{.Spec.Labels.missing}}", "<no value>"),
            (
                "{{.Previous}} {{- .Previous -}} {{if .Previous}}yes{{end}}{{with .Spec}}{{.Labels.zone}}{{end}}",
                "<nil><nil>b",
            ),
            ("{{range split \"a:b\" \":\"}}{{.}} {{end}}", "a b "),
        ] {
            assert_eq!(render(template), expected, "{template}");
        }
    }

    #[test]
    fn the_whole_record_keeps_its_order() {
        assert!(render("{{json .}}").starts_with(r#"{"Name":"web","Replicas":3"#));
        assert!(!render("{{json .}}").contains("_labels"));
    }

    #[test]
    fn an_unknown_field_error_lists_the_known_fields() {
        assert_eq!(
            render("{{.Name}} {{.Nmae}}"),
            "ERROR invalid --format \"{{.Name}} {{.Nmae}}\": unknown field \".Nmae\"\n       allowed: .Name, .Replicas, .Previous, .Args, .Spec"
        );
    }

    #[test]
    fn a_wrong_field_or_template_is_an_error_that_shows_the_template() {
        for template in ["{{.Nmae}}", "{{.Name", "{{nosuch .Name}}"] {
            assert!(render(template).contains(&format!("invalid --format \"{template}\"")), "{}", render(template));
        }
    }
}
