//! Combines all files of a stack into one tree: replaces variables, resolves `extends` and `include`, and merges the
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::convert::Context;
use crate::folder::{FileName, Folder};
use crate::report::{Opened, Report};
use crate::tree::{Entry, Node, Position, Value};
use crate::{Input, dotenv, interpolate, merge, yaml};

/// Maximum length of a chain of services that extend each other.
const EXTENDS_MAX: usize = 50;

/// Maximum number of included files. A file that is included several times counts each time.
const INCLUDES_MAX: usize = 1_000;

/// The sections of an included file that are used.
const SECTIONS: [&str; 5] = ["services", "networks", "volumes", "secrets", "configs"];

type Env = BTreeMap<String, String>;

/// The merged files of a stack.
pub struct Project {
    pub tree: Node,
    /// The caller's environment, with additional variables from `.env` files.
    pub env: Env,
    /// The folder for relative paths.
    pub folder: Folder,
    /// See [`Context::for_payloads`].
    for_payloads: Env,
    /// The keys of the services that the command needs; `None` = all.
    needed: Option<BTreeSet<String>>,
    /// See [`Context::build_secrets`].
    build_secrets: BTreeSet<String>,
}

impl Project {
    /// Returns the data that the conversion needs in addition to the tree.
    pub fn context<'a>(&'a self, input: &Input<'a>) -> Context<'a> {
        Context {
            build_secrets: &self.build_secrets,
            name: input.name,
            services: self.tree.get("services").map_or(&[], Node::entries),
            compose: input.compose,
            folder: &self.folder,
            env: &self.env,
            for_payloads: &self.for_payloads,
            needed: self.needed.as_ref(),
        }
    }
}

/// Reads and merges the files. Returns `None` after an error that makes the result incomplete.
pub fn load(input: &Input<'_>, is_interpolated: bool, report: &mut Report<'_>) -> Option<Project> {
    let first = input.files.first()?;
    let folder = Folder::of(&first.path, &first.dir);
    report.is_compose = input.compose.is_some();
    let mut env = variables(input, &folder, report);
    if input.compose.is_some() {
        env.remove("COMPOSE_PROJECT_NAME");
    }
    env.entry("COMPOSE_PROJECT_NAME".into()).or_insert_with(|| input.name.into());
    let mut loader = Loader {
        report,
        parsed: BTreeMap::new(),
        is_whole: true,
        is_interpolated,
        included: 0,
        for_payloads: Env::new(),
    };
    let (mut documents, mut including) = (Vec::new(), Vec::new());
    for file in input.files {
        let full = file.dir.join(file.path.file_name().unwrap_or(file.path.as_os_str()));
        let opened = loader.report.open(&file.path, &full, &file.bytes);
        let tree = opened.and_then(|opened| loader.parse(opened));
        documents.extend(tree.map(|tree| Document { tree, folder: folder.clone() }));
        including.push(full);
    }
    let mut tree = loader.merged(&documents, &env, &mut including);
    if !loader.is_whole || loader.report.budget.is_exceeded() || documents.len() < input.files.len() {
        return None;
    }
    merge::settle(&mut tree);
    if input.compose.is_some() && is_interpolated {
        crate::spellings::settle(&mut tree);
    }
    let services = tree.get("services").filter(|_| input.compose.is_some() && !input.selected.is_empty());
    let needed = services.map(|services| crate::selection::needed(services, input.selected));
    let build_secrets = crate::selection::build_secrets(&tree);
    Some(Project { tree, env, folder, for_payloads: loader.for_payloads, needed, build_secrets })
}

/// Returns the caller's variables, and those of `--env-file`, or of `.env` if it exists.
pub fn variables(input: &Input<'_>, folder: &Folder, report: &mut Report<'_>) -> Env {
    let mut variables = Env::new();
    for file in input.env_files {
        match report.read_file(file, file) {
            Ok(opened) => add_variables(opened, input.env, &mut variables, report),
            Err(error) => report.error_anywhere(format!("cannot read {}: {error}", file.display())),
        }
    }
    if input.env_files.is_empty() && !crate::compose::is_on(input.env, "COMPOSE_DISABLE_ENV_FILE") {
        variables = implied(folder, input.env, report);
    }
    variables.extend(input.env.clone());
    variables
}

/// Adds the variables of a file that the user named. Errors in it are reported as errors.
pub fn add_variables(opened: Option<Opened>, env: &Env, variables: &mut Env, report: &mut Report<'_>) {
    let Some(Opened { index: file, text }) = opened else { return };
    for fault in dotenv::parse(&text, env, variables) {
        let place = Position { file, line: fault.line, column: fault.column };
        if fault.is_warning { report.warn_at(place, &fault.problem) } else { report.error(place, fault.problem) }
    }
}

/// Returns the variables of a `.env` file that the user did not name. Errors in it are only warnings, because Docker's
/// `stack deploy` does not read this file at all.
fn implied(folder: &Folder, env: &Env, report: &mut Report<'_>) -> Env {
    let file = folder.join(".env");
    let opened = match report.read_quietly(&file.shown, &file.full) {
        Ok(opened) => opened,
        // A folder with this name may be a Python virtual environment.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => {
            return Env::new();
        }
        Err(error) => {
            report.warn(format!("{} is ignored: {error}", file.shown.display()));
            return Env::new();
        }
    };
    let mut variables = Env::new();
    for fault in dotenv::parse(&opened.text, env, &mut variables) {
        let place = Position { file: opened.index, line: fault.line, column: fault.column };
        let outcome = if fault.is_warning { "" } else { "; the line is ignored" };
        report.warn_at(place, &format!("{}{outcome}", fault.problem));
    }
    variables
}

/// A file of the stack.
#[derive(Clone)]
struct Document {
    tree: Rc<Node>,
    /// The folder for the file's relative paths.
    folder: Folder,
}

struct Loader<'l, 'r> {
    report: &'l mut Report<'r>,
    /// Files that have been read, by their full paths. `None`: the file is invalid.
    parsed: BTreeMap<PathBuf, Option<Rc<Node>>>,
    /// Whether all files and services that others refer to were found.
    is_whole: bool,
    is_interpolated: bool,
    included: usize,
    /// The variables of included projects that are the content of their secrets and configs.
    for_payloads: Env,
}

impl Loader<'_, '_> {
    fn parse(&mut self, opened: Opened) -> Option<Rc<Node>> {
        match yaml::parse(opened.index, &opened.text) {
            Ok(tree) => Some(Rc::new(tree)),
            Err((place, message)) => {
                self.report.error(place, message);
                None
            }
        }
    }

    /// Reads a file that another one refers to. `path` and `place` are the key and the position of the reference.
    fn open(&mut self, path: &str, place: Position, file: &FileName) -> Option<Rc<Node>> {
        if !self.parsed.contains_key(&file.full) {
            let tree = match self.report.read_file(&file.shown, &file.full) {
                Ok(opened) => opened.and_then(|opened| self.parse(opened)),
                Err(error) => {
                    self.report.error(place, format!("{path}: cannot read {}: {error}", file.shown.display()));
                    None
                }
            };
            self.parsed.insert(file.full.clone(), tree);
        }
        let tree = self.parsed.get(&file.full).cloned().flatten();
        self.is_whole &= tree.is_some();
        tree
    }

    /// Reports an error that makes the tree incomplete. The tree is then not checked any further, because most other
    /// errors would only be consequences.
    fn lose<T>(&mut self, place: Position, message: impl Into<String>) -> Option<T> {
        self.report.error(place, message);
        self.is_whole = false;
        None
    }

    /// Counts a copy of `node` that the reference at `place` asks for. Returns `None` if it makes the stack too large.
    fn count_copy(&mut self, place: Position, node: &Node) -> Option<()> {
        if !self.report.budget.is_exceeded() {
            self.report.budget.spend(node.value.bytes());
        }
        self.report.check_budget(place).then_some(())
    }

    fn interpolate(&mut self, node: &mut Node, path: &str, env: &Env) {
        if self.is_interpolated {
            interpolate::node(node, path, env, self.report);
        }
    }

    /// Merges the files of a project. `including` contains the files that include this project, to detect cycles.
    fn merged(&mut self, documents: &[Document], env: &Env, including: &mut Vec<PathBuf>) -> Node {
        let mut whole: Option<Node> = None;
        for document in documents {
            let tree = self.document(document, whole.as_ref(), env, including);
            whole = Some(match whole {
                Some(base) => merge::file(base, tree),
                None => tree,
            });
        }
        whole.unwrap_or(Node { place: Position::default(), value: Value::Null })
    }

    fn document(
        &mut self,
        document: &Document,
        earlier: Option<&Node>,
        env: &Env,
        including: &mut Vec<PathBuf>,
    ) -> Node {
        let mut own = Vec::new();
        let mut included: Option<Node> = None;
        for entry in document.tree.entries() {
            let mut entry = entry.clone();
            match (entry.key.as_str(), &mut entry.value.value) {
                ("services", Value::Map(services)) => {
                    for service in services {
                        service.value = self.service(document, service, earlier, env, &mut Vec::new());
                    }
                }
                ("include", _) => {
                    self.interpolate(&mut entry.value, "include", env);
                    included = self.includes(document, &entry.value, env, including);
                    continue;
                }
                (key, _) if SECTIONS.contains(&key) => {
                    let key = entry.key.clone();
                    self.interpolate(&mut entry.value, &key, env);
                }
                _ => {}
            }
            own.push(entry);
        }
        let own = Node { place: document.tree.place, value: Value::Map(own) };
        match included {
            Some(base) => merge::file(base, own),
            None => own,
        }
    }

    /// Returns a service, merged with the service that it extends. `chain` contains the services that extend this one,
    /// to detect cycles.
    fn service(
        &mut self,
        document: &Document,
        service: &Entry,
        earlier: Option<&Node>,
        env: &Env,
        chain: &mut Vec<(usize, String)>,
    ) -> Node {
        let path = format!("services.{}", service.key);
        let mut node = service.value.clone();
        self.interpolate(&mut node, &path, env);
        let extends = node.take("extends").filter(|entry| entry.value.value != Value::Null);
        if let Some(extends) = extends {
            chain.push((service.place.file, service.key.clone()));
            let base = self.extended(document, &format!("{path}.extends"), &extends.value, earlier, env, chain);
            chain.pop();
            if let Some(base) = base {
                return merge::service(base, node);
            }
        }
        node
    }

    /// Returns the service that `extends` refers to.
    fn extended(
        &mut self,
        document: &Document,
        path: &str,
        extends: &Node,
        earlier: Option<&Node>,
        env: &Env,
        chain: &mut Vec<(usize, String)>,
    ) -> Option<Node> {
        let (wanted, file) = match &extends.value {
            Value::Map(_) => {
                self.report.map(path, extends, &["service", "file"]);
                (extends.get("service"), extends.get("file"))
            }
            _ => (Some(extends), None),
        };
        let Some(wanted) = wanted else {
            return self.lose(
                extends.place,
                format!("{path} has no service; expected service, and file if the service is in another file"),
            );
        };
        let name = self.report.text(path, wanted)?;
        let base = match file {
            Some(file) => {
                let text = self.report.text(&format!("{path}.file"), file)?;
                let file_name = document.folder.join(&text);
                let tree = self.open(&format!("{path}.file"), file.place, &file_name)?;
                Document { tree, folder: document.folder.folder_of(&file_name) }
            }
            None => document.clone(),
        };
        let services = base.tree.get("services").map_or(&[][..], Node::entries);
        let Some(service) = services.iter().find(|service| service.key == name) else {
            let earlier = earlier.filter(|_| file.is_none()).and_then(|tree| tree.get("services")?.get(&name));
            if let Some(earlier) = earlier {
                self.count_copy(extends.place, earlier)?;
                return Some(earlier.clone());
            }
            let searched = self.report.file(base.tree.place.file).display().to_string();
            return self.lose(wanted.place, format!("{path}: there is no service \"{name}\" in {searched}"));
        };
        if chain.iter().any(|(file, seen)| (*file, seen) == (service.place.file, &name)) {
            let names: Vec<&str> = chain.iter().map(|(_, name)| name.as_str()).chain([name.as_str()]).collect();
            return self.lose(extends.place, format!("{path} contains a cycle: {}", names.join(" extends ")));
        }
        if chain.len() >= EXTENDS_MAX {
            return self
                .lose(extends.place, format!("{path}: the chain of extended services is longer than {EXTENDS_MAX}"));
        }
        self.count_copy(extends.place, &service.value)?;
        let mut found = self.service(&base, service, None, env, chain);
        if base.folder != document.folder {
            base.folder.anchor_service(&mut found);
        }
        Some(found)
    }

    /// Merges everything that `include` refers to into one tree.
    fn includes(&mut self, document: &Document, node: &Node, env: &Env, including: &mut Vec<PathBuf>) -> Option<Node> {
        let mut whole: Option<Node> = None;
        for item in self.report.list("include", node) {
            let Some(tree) = self.include(document, item, env, including) else { continue };
            whole = Some(match whole {
                Some(base) => merge::file(base, tree),
                None => tree,
            });
        }
        whole
    }

    fn include(&mut self, document: &Document, item: &Node, env: &Env, including: &mut Vec<PathBuf>) -> Option<Node> {
        let (paths, folder, env_files) = match &item.value {
            Value::Map(_) => {
                self.report.map("include", item, &["path", "project_directory", "env_file"]);
                let paths = item.get("path").map(|node| self.report.one_or_more("include.path", node));
                let folder =
                    item.get("project_directory").map(|node| self.report.text("include.project_directory", node));
                let env_files = item.get("env_file").map(|node| self.report.one_or_more("include.env_file", node));
                (paths.unwrap_or_default(), folder.flatten(), env_files)
            }
            _ => (vec![(item.place, self.report.text("include", item)?)], None, None),
        };
        let Some((_, first)) = paths.first() else {
            return self.lose(item.place, "include has no path");
        };
        let folder = match folder {
            Some(folder) => document.folder.folder_of(&document.folder.join(Path::new(&folder).join("compose.yml"))),
            None => document.folder.folder_of(&document.folder.join(first)),
        };
        let (mut documents, mut opened) = (Vec::new(), Vec::new());
        for (place, path) in paths {
            if path.contains("://") || path.starts_with("oci:") || path.starts_with("git@") {
                return self
                    .lose(place, format!("include: \"{path}\" is not a local file; remote files are not supported"));
            }
            let file = document.folder.join(&path);
            self.included += 1;
            if self.included > INCLUDES_MAX {
                return self.lose(place, format!("include: more than {INCLUDES_MAX} files"));
            }
            if including.contains(&file.full) {
                return self.lose(
                    place,
                    format!("include: {} includes itself, directly or through other files", file.shown.display()),
                );
            }
            let tree = self.open("include", place, &file);
            if let Some(tree) = &tree {
                self.count_copy(place, tree)?;
            }
            opened.push(file.full);
            documents.extend(tree.map(|tree| Document { tree, folder: folder.clone() }));
        }
        let own = match env_files {
            Some(files) => self.include_environment(document, files, env),
            None => implied(&folder, env, self.report),
        };
        let mut all = env.clone();
        for (name, value) in &own {
            all.entry(name.clone()).or_insert_with(|| value.clone());
        }
        let depth = including.len();
        including.append(&mut opened);
        let mut tree = self.merged(&documents, &all, including);
        including.truncate(depth);
        let payloads =
            ["secrets", "configs"].into_iter().filter_map(|section| tree.get(section)).flat_map(Node::entries);
        for name in payloads.filter_map(|payload| payload.value.get("environment")?.scalar()) {
            self.for_payloads.extend(own.get(name).map(|value| (name.to_owned(), value.clone())));
        }
        if let Value::Map(sections) = &mut tree.value {
            sections.retain(|section| SECTIONS.contains(&section.key.as_str()));
            for section in sections.iter_mut() {
                adopt(section, &folder, &document.folder, &own, env);
            }
        }
        Some(tree)
    }

    fn include_environment(&mut self, document: &Document, files: Vec<(Position, String)>, env: &Env) -> Env {
        let mut variables = Env::new();
        for (place, path) in files {
            let file = document.folder.join(&path);
            match self.report.read_file(&file.shown, &file.full) {
                Ok(opened) => add_variables(opened, env, &mut variables, self.report),
                Err(error) => {
                    let message = format!("include.env_file: cannot read {}: {error}", file.shown.display());
                    self.report.error(place, message);
                }
            }
        }
        variables
    }
}

/// Adapts a section of an included file to the file that includes it: makes paths absolute, and inserts the values of
/// variables that are only set in the included project.
fn adopt(section: &mut Entry, folder: &Folder, into: &Folder, own: &Env, env: &Env) {
    if folder != into && matches!(section.key.as_str(), "secrets" | "configs") {
        folder.anchor_files(&mut section.value);
    }
    let Value::Map(services) = &mut section.value.value else { return };
    if section.key != "services" {
        return;
    }
    for service in services {
        if folder != into {
            folder.anchor_service(&mut service.value);
        }
        let value_of = |name: &str| own.get(name).filter(|_| !env.contains_key(name));
        match service.value.get_mut("environment").map(|node| &mut node.value) {
            Some(Value::Map(variables)) => {
                for variable in variables.iter_mut().filter(|variable| variable.value.value == Value::Null) {
                    if let Some(value) = value_of(&variable.key) {
                        variable.value.value = Value::Text(value.clone());
                    }
                }
            }
            Some(Value::List(variables)) => {
                for variable in variables {
                    if let Value::Text(name) = &mut variable.value
                        && let Some(value) = value_of(name)
                    {
                        *name = format!("{name}={value}");
                    }
                }
            }
            _ => {}
        }
    }
}

/// Removes the services whose profiles are not enabled, with a warning. Returns their keys.
pub fn choose_profiles(project: &mut Project, profiles: &[String], report: &mut Report<'_>) -> Vec<String> {
    let from_env = project.env.get("COMPOSE_PROFILES").map(|list| list.split(',').map(str::trim)).into_iter().flatten();
    let enabled: Vec<&str> = profiles.iter().map(String::as_str).chain(from_env).filter(|p| !p.is_empty()).collect();
    let Some(Value::Map(services)) = project.tree.get_mut("services").map(|node| &mut node.value) else {
        return Vec::new();
    };
    let (mut dropped, mut keys) = (Vec::new(), Vec::new());
    services.retain_mut(|service| {
        let Some(wanted) = service.value.take("profiles").filter(|entry| entry.value.value != Value::Null) else {
            return true;
        };
        let wanted = report.texts(&format!("services.{}.profiles", service.key), &wanted.value);
        let is_enabled = |name: &str| enabled.iter().any(|enabled| *enabled == "*" || *enabled == name);
        let is_kept = wanted.is_empty() || wanted.iter().any(|(_, name)| is_enabled(name));
        if !is_kept {
            keys.push(service.key.clone());
            let names: Vec<&str> = wanted.iter().map(|(_, name)| name.as_str()).collect();
            dropped.push(format!("{} ({})", service.key, names.join(", ")));
        }
        is_kept
    });
    if !dropped.is_empty() {
        report.warn(format!("{}{}", crate::SKIPPED_PROFILES, dropped.join(", ")));
    }
    keys
}
