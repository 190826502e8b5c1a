//! Builds views from example clusters for tests, and writes them into `examples/`, where `tsc` checks their types.

mod clusters;

use std::path::Path;
use std::sync::Arc;

use rswarm_types::access::Rights;
use serde::Serialize;
use serde_json::Value;
use tonic::Status;

use crate::answers::{Answers, AnyValue};
use crate::calls::{self, Call};
use crate::mirror::Mirror;
use crate::scene::Scene;
pub use clusters::{NOW, cluster, large, load};

/// A mirror with the answers to calls. Calls without an answer stay loading.
pub struct Example {
    pub mirror: Mirror,
    answers: Vec<(&'static str, Result<AnyValue, Status>)>,
}

/// [`cluster`] with its load.
impl Default for Example {
    fn default() -> Self {
        Self::of(cluster()).answer(&calls::LOAD, load(&cluster()))
    }
}

impl Example {
    pub fn of(mirror: Mirror) -> Self {
        Self { mirror, answers: Vec::new() }
    }

    /// Gives this answer to every question of a call.
    pub fn answer<Q, A: Send + Sync + 'static>(mut self, call: &Call<Q, A>, answer: A) -> Self {
        self.answers.push((call.name, Ok(Arc::new(answer) as AnyValue)));
        self
    }

    pub fn fail<Q, A>(mut self, call: &Call<Q, A>, error: &str) -> Self {
        self.answers.push((call.name, Err(Status::unavailable(error))));
        self
    }

    /// Gives the caller other grants, such as `viewer:shop`. The rows stay.
    pub fn with_grants(mut self, grants: &[&str]) -> Self {
        self.mirror.rights = Rights::new(grants.iter().map(|grant| grant.parse().unwrap()).collect());
        self.mirror.caller.grants = grants.iter().map(|grant| (*grant).to_owned()).collect();
        self
    }

    /// Builds a view for a URL, again and again until it asks for no further answer.
    pub fn at<T>(&self, url: &str, view: impl Fn(&Scene<'_>) -> T) -> T {
        let answers = Answers::default();
        loop {
            let scene = Scene::new(&self.mirror, &answers, url, NOW);
            let built = view(&scene);
            let mut is_complete = true;
            for wanted in scene.into_wanted() {
                if let Some((_, result)) = self.answers.iter().rfind(|(name, _)| *name == wanted.name)
                    && let Some(ticket) = answers.start(&wanted, NOW)
                {
                    answers.finish(ticket, result.clone(), NOW);
                    is_complete = false;
                }
            }
            if is_complete {
                return built;
            }
        }
    }
}

/// Writes values into `examples/FILE.ts`, where they must satisfy the type `name` of `types/TYPES.ts`.
///
/// # Panics
/// If the file had another content, so that it gets committed.
pub fn write<T: Serialize>(file: &str, types: &str, name: &str, values: &[T]) {
    let mut text = format!(
        "// Written by `cargo test -p rswarm-dashboard`.\nimport type {{ {name} }} from \"../types/{types}.ts\";\n\n\
         export default [\n"
    );
    for value in values {
        match serde_json::to_value(value).unwrap() {
            // With one line for each field, a change is easy to find and the file stays short.
            Value::Object(fields) => {
                let mut lines: Vec<String> =
                    fields.iter().map(|(key, value)| format!("    {key:?}: {value},\n")).collect();
                lines.sort();
                text += &format!("  {{\n{}  }},\n", lines.concat());
            }
            other => text += &format!("  {other},\n"),
        }
    }
    text += &format!("] satisfies {name}[];\n");
    // A new release must not change the examples.
    let text = text.replace(concat!("\"", env!("CARGO_PKG_VERSION"), "\""), "\"1.0.0\"");
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let path = folder.join(format!("{file}.ts"));
    if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
        std::fs::create_dir_all(folder).unwrap();
        std::fs::write(&path, text).unwrap();
        panic!("wrote {}; run `npm run check` in node/dashboard/, and commit the file", path.display());
    }
}
