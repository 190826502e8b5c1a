//! An action's dialog, with the values that the user has entered. `web/actions.js` draws it.

use rswarm_client::human::capital;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tonic::Status;

use crate::view::{Badge, Icon, Text};

/// The methods for fields add a field and return its value. If `plan` fails, the dialog shows what it has so far, with
/// the error as the refusal. So set the title and add all fields first.
#[derive(Default, Serialize)]
pub struct Dialog {
    /// The name of the object that the button belongs to.
    #[serde(skip)]
    pub object: String,
    pub title: String,
    pub summary: Text,
    pub button: String,
    /// Whether the action removes something. The button is then red.
    pub is_dangerous: bool,
    /// The command that does the same.
    pub command: String,
    pub effects: Vec<Effect>,
    pub changes: Vec<Change>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// Data for a page that draws the preview itself.
    pub details: Value,
    /// Identifies the state that the preview describes. The action does not run if the user has confirmed another one.
    pub basis: String,
    pub(super) refusal: Option<String>,
    /// The action is refused only because the user has not filled in a field yet.
    is_incomplete: bool,
    fields: Vec<Field>,
    #[serde(skip)]
    values: Map<String, Value>,
}

/// The action's effect on one object. `from` and `to` name nodes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Effect {
    pub icon: Icon,
    pub title: String,
    pub note: String,
    pub badge: Option<Badge>,
    pub from: String,
    pub to: String,
}

impl Effect {
    pub fn new(icon: Icon, title: impl Into<String>) -> Self {
        Self { icon, title: title.into(), ..Self::default() }
    }
}

/// The lines that a change removes from a field, and those that it adds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Change {
    pub field: String,
    pub before: Vec<String>,
    pub after: Vec<String>,
}

#[derive(Serialize)]
struct Field {
    name: &'static str,
    label: &'static str,
    kind: &'static str,
    /// The default. The browser knows what the user has entered, so passwords never return to it.
    value: Vec<String>,
    options: Vec<Choice>,
}

#[derive(Serialize)]
struct Choice {
    value: String,
    label: String,
}

impl Dialog {
    pub fn new(object: String, values: Map<String, Value>) -> Self {
        Self { object, values, ..Self::default() }
    }

    /// Sets the question, and the label of the button that confirms it.
    pub fn ask(&mut self, title: impl Into<String>, button: impl Into<String>) {
        (self.title, self.button) = (title.into(), button.into());
    }

    /// Shows the messages that a command would print.
    pub fn tell(&mut self, notes: &[String]) {
        for note in notes {
            match note.strip_prefix("warning: ") {
                Some(warning) => self.warnings.push(capital(warning)),
                None => self.notes.push(capital(note)),
            }
        }
    }

    /// Returns a refusal that asks for a value, such as "Enter a name.", and does not look like an error.
    pub fn needs(&mut self, hint: &str) -> Status {
        self.is_incomplete = true;
        Status::invalid_argument(hint)
    }

    /// Adds a field for one line, and returns it without surrounding spaces.
    pub fn text(&mut self, name: &'static str, label: &'static str, default: &str) -> String {
        self.field(name, label, "text", &[], &[default]).concat().trim().to_owned()
    }

    pub fn area(&mut self, name: &'static str, label: &'static str, default: &str) -> String {
        self.field(name, label, "area", &[], &[default]).concat()
    }

    pub fn password(&mut self, name: &'static str, label: &'static str) -> String {
        self.field(name, label, "password", &[], &[]).concat()
    }

    pub fn check(&mut self, name: &'static str, label: &'static str) -> bool {
        self.field(name, label, "check", &[], &[]).concat() == "true"
    }

    /// # Errors
    /// If the value is not a whole number.
    pub fn number(&mut self, name: &'static str, label: &'static str, default: u64) -> Result<u64, Status> {
        let text = self.field(name, label, "number", &[], &[&default.to_string()]).concat();
        match text.trim() {
            "" => Err(self.needs("Enter a number.")),
            text => text.parse().map_err(|_| invalid(label, text, "a whole number from 0 on")),
        }
    }

    /// Adds radio buttons. Each option is a value with its label.
    ///
    /// # Errors
    /// If the value is not among the options.
    pub fn choice(
        &mut self,
        name: &'static str,
        label: &'static str,
        options: &[(&str, &str)],
        default: &str,
    ) -> Result<String, Status> {
        let value = self.field(name, label, "choice", options, &[default]).concat();
        offered(label, &value, options)?;
        Ok(value)
    }

    /// Adds checkboxes, and returns the values of the checked ones.
    ///
    /// # Errors
    /// If a value is not among the options.
    pub fn choices(
        &mut self,
        name: &'static str,
        label: &'static str,
        options: &[(&str, &str)],
        defaults: &[&str],
    ) -> Result<Vec<String>, Status> {
        let values = self.field(name, label, "choices", options, defaults);
        values.iter().try_for_each(|value| offered(label, value, options))?;
        Ok(values)
    }

    /// Returns a value that the page has sent without a field. Ask for an `Option` if the value may be absent.
    ///
    /// # Errors
    /// If the value has another type.
    pub fn given<T: DeserializeOwned>(&self, name: &str) -> Result<T, Status> {
        serde_json::from_value(self.values.get(name).cloned().unwrap_or_default())
            .map_err(|error| Status::invalid_argument(format!("invalid {name}: {error}")))
    }

    fn field(
        &mut self,
        name: &'static str,
        label: &'static str,
        kind: &'static str,
        options: &[(&str, &str)],
        defaults: &[&str],
    ) -> Vec<String> {
        let defaults: Vec<String> = defaults.iter().map(|value| (*value).to_owned()).collect();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let values = match self.values.get(name) {
            None => defaults.clone(),
            Some(Value::Array(values)) => values.iter().map(text).collect(),
            Some(value) => vec![text(value)],
        };
        let options =
            options.iter().map(|&(value, label)| Choice { value: value.into(), label: label.into() }).collect();
        self.fields.push(Field { name, label, kind, value: defaults, options });
        values
    }
}

fn offered(label: &str, value: &str, options: &[(&str, &str)]) -> Result<(), Status> {
    let allowed: Vec<&str> = options.iter().map(|(value, _)| *value).collect();
    if allowed.contains(&value) { Ok(()) } else { Err(invalid(label, value, &allowed.join(", "))) }
}

fn invalid(label: &str, value: &str, allowed: &str) -> Status {
    Status::invalid_argument(format!("invalid {} {value:?}\nallowed: {allowed}", label.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn dialog(values: Value) -> Dialog {
        Dialog::new(String::new(), values.as_object().unwrap().clone())
    }

    #[test]
    fn a_field_has_the_entered_value_or_its_default() {
        let mut dialog = dialog(json!({ "a": ["3"], "b": 4, "name": " ci ", "stacks": [] }));
        assert_eq!(["a", "b", "c"].map(|name| dialog.number(name, "Replicas", 5).unwrap()), [3, 4, 5]);
        assert_eq!(dialog.text("name", "Name", ""), "ci");
        assert!(dialog.choices("stacks", "Stacks", &[("shop", "shop")], &["shop"]).unwrap().is_empty());
    }

    #[test]
    fn invalid_values_are_refused_by_name() {
        let mut dialog = dialog(json!({ "replicas": "-1", "role": "root" }));
        let refusal = dialog.number("replicas", "Replicas", 1).unwrap_err();
        assert_eq!(refusal.message(), "invalid replicas \"-1\"\nallowed: a whole number from 0 on");
        let refusal = dialog.choice("role", "Role", &[("viewer", "Viewer")], "viewer").unwrap_err();
        assert_eq!(refusal.message(), "invalid role \"root\"\nallowed: viewer");
    }

    #[test]
    fn entered_values_do_not_return_to_the_browser() {
        let mut dialog = dialog(json!({ "password": ["correct horse"] }));
        assert_eq!(dialog.password("password", "Password"), "correct horse");
        assert!(!json!(dialog).to_string().contains("horse"));
    }
}
