//! Publishes a release with GitHub's REST API.
//!
//! The release stays a draft, which only maintainers see, until GitHub reports the right checksum for every file. Each run
//! starts from what GitHub has, so it continues an interrupted one.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};

use super::files::Files;
use super::{Release, notes};
use crate::{Result, sh};

/// Maximum time in seconds for one request. It allows 50 MB at 1 Mbit/s.
const REQUEST_TIMEOUT_S: &str = "600";

pub struct GitHub {
    /// Address of the repository in the API.
    pub api: String,
    /// Address of the repository for people.
    pub web: String,
    pub token: String,
}

#[derive(Clone, Copy)]
enum Body<'a> {
    Empty,
    Json(&'a Value),
    File(&'a Path),
}

impl GitHub {
    /// Reads the variables of GitHub Actions. They have no defaults, so that nobody publishes by accident.
    pub fn from_environment() -> Result<GitHub> {
        let variable = |name: &str| {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            value.ok_or_else(|| format!("{name} is not set: see \"Make a release\" in CONTRIBUTING.md"))
        };
        let repository = variable("GITHUB_REPOSITORY")?;
        Ok(GitHub {
            api: format!("{}/repos/{repository}", variable("GITHUB_API_URL")?),
            web: format!("{}/{repository}", variable("GITHUB_SERVER_URL")?),
            token: variable("GITHUB_TOKEN")?,
        })
    }

    /// Returns the address of the release's page. Never changes a release that is already public.
    pub fn publish(&self, release: &Release, files: &Files) -> Result<String> {
        self.require_tag(release)?;
        let tag = &release.tag;
        let notes = notes::for_page(&release.notes, &format!("{}/blob/{tag}", self.web));
        let mut fields =
            json!({"tag_name": tag, "name": format!("rswarm {}", release.version), "body": notes, "draft": true});
        let create = || self.call("POST", &format!("{}/releases", self.api), Body::Json(&fields));
        let mut remote = self.find(tag)?.map_or_else(create, Ok)?;
        if is_draft(&remote) {
            self.upload(&remote, files)?;
            let address = text(&remote, "url")?;
            if !has_exactly(&self.call("GET", address, Body::Empty)?, files) {
                return Err(format!("the files of the draft {tag} differ from ours: run this command again").into());
            }
            // With `legacy`, a fix for an older version does not become the latest release.
            (fields["draft"], fields["make_latest"]) = (json!(false), json!("legacy"));
            remote = self.call("PATCH", address, Body::Json(&fields))?;
        } else if !has_exactly(&remote, files) {
            return Err(format!("{tag} is already published with other files: release a new version").into());
        }
        Ok(text(&remote, "html_url")?.to_owned())
    }

    /// Checks that the tag was pushed. GitHub would otherwise create it on the default branch.
    fn require_tag(&self, Release { tag, commit, .. }: &Release) -> Result<()> {
        let found = self.call("GET", &format!("{}/commits/tags/{tag}", self.api), Body::Empty);
        match text(&found.map_err(|error| format!("cannot find the tag {tag} on GitHub: {error}"))?, "sha")? {
            found if found == commit => Ok(()),
            found => Err(format!("{tag} is {found} on GitHub, but {commit} here: fetch the tag").into()),
        }
    }

    /// Searches the newest releases, because the request for a single tag does not find drafts. GitHub itself refuses to
    /// publish an older tag twice.
    fn find(&self, tag: &str) -> Result<Option<Value>> {
        let all = self.call("GET", &format!("{}/releases?per_page=100", self.api), Body::Empty)?;
        let of_tag = items(&all).iter().filter(|remote| remote["tag_name"] == tag);
        Ok(of_tag.min_by_key(|remote| is_draft(remote)).cloned())
    }

    /// Removes a draft's broken and foreign files, and adds the missing ones.
    fn upload(&self, draft: &Value, files: &Files) -> Result<()> {
        let (kept, others): (Vec<_>, Vec<_>) =
            items(&draft["assets"]).iter().partition(|asset| is_one_of(asset, files));
        for asset in others {
            self.call("DELETE", text(asset, "url")?, Body::Empty)?;
        }
        // The address ends with a template for its parameters.
        let address = text(draft, "upload_url")?.split('{').next().unwrap_or_default();
        for (name, file) in files {
            if !kept.iter().any(|asset| asset["name"].as_str() == Some(name)) {
                eprintln!("uploading {name}");
                self.call("POST", &format!("{address}?name={name}"), Body::File(&file.path))?;
            }
        }
        Ok(())
    }

    fn call(&self, method: &str, address: &str, body: Body<'_>) -> Result<Value> {
        let mut curl = sh::command("curl", &["--disable", "--silent", "--show-error", "--fail-with-body", "--globoff"]);
        curl.args(["--max-time", REQUEST_TIMEOUT_S, "--noproxy", "127.0.0.1", "--request", method, "--url", address]);
        curl.args(["--header", "Accept: application/vnd.github+json", "--header", "X-GitHub-Api-Version: 2022-11-28"]);
        match body {
            Body::Empty => &mut curl,
            Body::Json(json) => {
                curl.args(["--header", "Content-Type: application/json", "--data-raw", &json.to_string()])
            }
            Body::File(path) => {
                curl.args(["--header", "Content-Type: application/octet-stream", "--upload-file"]).arg(path)
            }
        };
        // Every user of the machine could read a token in the arguments.
        curl.args(["--header", "@-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = curl.spawn().map_err(|e| format!("cannot run curl: {e}"))?;
        let sent = writeln!(child.stdin.take().ok_or("no pipe to curl")?, "Authorization: Bearer {}", self.token);
        let output = child.wait_with_output()?;
        let answer = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() {
            return Err(
                format!("{method} {address}: {} {answer}", String::from_utf8_lossy(&output.stderr).trim()).into()
            );
        }
        sent?;
        if answer.is_empty() {
            return Ok(Value::Null);
        }
        Ok(serde_json::from_str(&answer).map_err(|error| format!("{method} {address}: {error}"))?)
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn is_draft(remote: &Value) -> bool {
    remote["draft"] == true
}

fn has_exactly(remote: &Value, files: &Files) -> bool {
    let assets = items(&remote["assets"]);
    assets.len() == files.len() && assets.iter().all(|asset| is_one_of(asset, files))
}

fn is_one_of(asset: &Value, files: &Files) -> bool {
    let file = asset["name"].as_str().and_then(|name| files.get(name));
    let digest = asset["digest"].as_str().and_then(|digest| digest.strip_prefix("sha256:"));
    asset["state"] == "uploaded" && file.is_some_and(|file| digest == Some(&file.sha256))
}

fn text<'a>(object: &'a Value, key: &str) -> Result<&'a str> {
    Ok(object[key].as_str().ok_or_else(|| format!("GitHub's answer lacks the field {key}"))?)
}
