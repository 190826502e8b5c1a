//! Releases a small repository to a mock of GitHub on the loopback interface.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use serde_json::Value;

use super::files::{self, File};
use super::{GitHub, Release};
use crate::arch::Arch;
use crate::{Result, sh};

/// Eight packages, the manual, the notes and the checksums.
const FILES: usize = 11;
const DEB: &str = "rswarm_1.2.0_amd64.deb";

#[derive(Default)]
struct Mock {
    address: String,
    upload: PathBuf,
    commit: String,
    /// The last fields that were sent for the release.
    release: Option<Value>,
    /// Checksums by name. A broken upload has none.
    assets: BTreeMap<String, Option<String>>,
    changes: usize,
    /// Carries out each change, but closes the connection without an answer.
    loses_answers: bool,
    damages_uploads: bool,
}

impl Mock {
    fn serve(&mut self, mut stream: &TcpStream) {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            (&mut reader).lines().map(|line| line.unwrap()).take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        if header("Expect: ").is_some() {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap();
        }
        let mut body = vec![0; header("Content-Length: ").map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).unwrap();
        let words: Vec<&str> = head[0].split(' ').collect();
        let (status, answer) = match header("Authorization: Bearer ") {
            Some("right") => self.answer(words[0], words[1], &body).map_or((422, String::new()), |text| (200, text)),
            _ => (401, r#"{"message":"Bad credentials"}"#.to_owned()),
        };
        let is_change = words[0] != "GET";
        self.changes += usize::from(is_change);
        if !(is_change && self.loses_answers) {
            write!(stream, "HTTP/1.1 {status} Done\r\nContent-Length: {}\r\n\r\n{answer}", answer.len()).unwrap();
        }
    }

    fn answer(&mut self, method: &str, path: &str, body: &[u8]) -> Option<String> {
        let (path, value) = path.split_once('=').unwrap_or((path, ""));
        match (method, path, self.release.is_some()) {
            ("GET", "/commits/tags/v1.2.0", _) => Some(format!(r#"{{"sha":"{}"}}"#, self.commit)),
            ("GET", "/releases?per_page", false) => Some(r#"[{"tag_name":"v1.1.0"}]"#.to_owned()),
            ("GET", "/releases?per_page", true) => Some(format!("[{}]", self.shown())),
            ("GET", "/releases/1", true) => Some(self.shown()),
            ("POST", "/releases", false) | ("PATCH", "/releases/1", true) => {
                self.release = Some(serde_json::from_slice(body).ok()?);
                Some(self.shown())
            }
            ("POST", "/upload?name", true) if !self.assets.contains_key(value) => {
                std::fs::write(&self.upload, &body[usize::from(self.damages_uploads)..]).unwrap();
                self.assets.insert(value.to_owned(), Some(File::at(self.upload.clone()).unwrap().sha256));
                Some("{}".to_owned())
            }
            ("DELETE", "/asset", true) => self.assets.remove(value).map(|_| String::new()),
            _ => None,
        }
    }

    fn shown(&self) -> String {
        let address = &self.address;
        let assets = self.assets.iter().map(|(name, sha256)| {
            let state = sha256
                .as_ref()
                .map_or(r#""starter""#.to_owned(), |sum| format!(r#""uploaded","digest":"sha256:{sum}""#));
            format!(r#"{{"name":"{name}","url":"{address}/asset={name}","state":{state}}}"#)
        });
        format!(
            r#"{{"tag_name":"v1.2.0","draft":{},"assets":[{}],"html_url":"page","url":"{address}/releases/1",
                "upload_url":"{address}/upload{{?name,label}}"}}"#,
            !self.is_public(),
            assets.collect::<Vec<_>>().join(",")
        )
    }

    fn is_public(&self) -> bool {
        self.release.as_ref().is_some_and(|fields| fields["draft"] != true)
    }
}

/// A tagged repository with an assembled release.
struct Scene {
    root: PathBuf,
    mock: Arc<Mutex<Mock>>,
    github: GitHub,
}

impl Scene {
    fn new() -> Scene {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = listener.local_addr().unwrap();
        let root = std::env::temp_dir().join(format!("xtask-release-{}-{}", std::process::id(), local.port()));
        std::fs::create_dir_all(&root).unwrap();
        let address = format!("http://{local}");
        let github = GitHub { api: address.clone(), web: "web".to_owned(), token: "right".to_owned() };
        let mock = Arc::new(Mutex::new(Mock { address, upload: root.join("upload"), ..Mock::default() }));
        let scene = Scene { root, mock: Arc::clone(&mock), github };
        std::thread::spawn(move || listener.incoming().for_each(|stream| mock.lock().unwrap().serve(&stream.unwrap())));
        scene.sh(r##"mkdir site source; echo manual > site/index.html; cd source
            printf '# Changelog\n\n## 1.2.0\n\n- "New" [page](a.md)\n' > CHANGELOG.md
            git init; git config user.name a; git config user.email a@example.org
            git add .; git commit -m first; git tag -m first v1.2.0"##);
        for arch in Arch::ALL {
            let (folder, names) = (arch.name(), files::package_names("1.2.0", arch).join(" "));
            scene.sh(&format!(
                "mkdir {folder}; cd {folder}; for f in {names}; do echo $f > $f; done; sha256sum r* > SHA256SUMS"
            ));
        }
        scene.mock().commit = scene.verify("v1.2.0").unwrap().commit;
        scene.assemble(&["amd64", "arm64"]).unwrap();
        scene
    }

    fn sh(&self, script: &str) -> String {
        let mut command = sh::command("sh", &["-ec", script]);
        sh::output(command.env_clear().env("PATH", sh::path()).current_dir(&self.root)).unwrap()
    }

    fn mock(&self) -> MutexGuard<'_, Mock> {
        self.mock.lock().unwrap()
    }

    fn verify(&self, tag: &str) -> Result<Release> {
        Release::verify(&self.root.join("source"), tag, "1.2.0")
    }

    fn assemble(&self, sources: &[&str]) -> Result<()> {
        let sources: Vec<_> = sources.iter().map(|name| self.root.join(name)).collect();
        files::assemble(&self.verify("v1.2.0")?, &sources, &self.root.join("site"), &self.root.join("out"))
    }

    fn publish(&self) -> Result<String> {
        let release = self.verify("v1.2.0")?;
        self.github.publish(&release, &files::assembled(&release, &self.root.join("out"))?)
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.root).unwrap();
    }
}

#[track_caller]
fn refused<T>(result: Result<T>, reason: &str) {
    let error = result.err().unwrap().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn the_tag_must_match_the_version_and_the_checkout() {
    let scene = Scene::new();
    refused(scene.verify("v1.2.1"), "needs the tag v1.2.0");
    refused(scene.verify("1.2.0"), "needs the tag v1.2.0");
    scene.sh("echo more >> source/CHANGELOG.md");
    refused(scene.verify("v1.2.0"), "files differ");
    scene.sh("git -C source commit -am second");
    refused(scene.verify("v1.2.0"), "does not have the tag");
    scene.sh("git -C source tag --force v1.2.0");
    refused(scene.publish(), "not assembled for this commit");
    scene.assemble(&["amd64", "arm64"]).unwrap();
    refused(scene.publish(), "on GitHub, but");
    assert_eq!(scene.mock().changes, 0);
}

#[test]
fn a_release_needs_every_package_unchanged() {
    let scene = Scene::new();
    assert_eq!(scene.sh("cd out; sha256sum --check SHA256SUMS").lines().count(), FILES - 1);
    assert_eq!(scene.sh("tar -xOf out/*-manual.tar.gz rswarm-1.2.0-manual/index.html"), "manual\n");
    refused(scene.assemble(&["amd64"]), "is missing: cargo xtask package --arch arm64");
    refused(scene.assemble(&["amd64", "amd64", "arm64"]), "several folders");
    refused(scene.assemble(&["out"]), "another folder");
    scene.sh(&format!("echo other | tee amd64/{DEB} out/{DEB}"));
    refused(scene.assemble(&["amd64", "arm64"]), "does not match its checksum");
    refused(scene.publish(), "does not match its checksum");
}

#[test]
fn publishing_continues_after_each_interruption_and_never_shows_half_a_release() {
    let scene = Scene::new();
    scene.mock().loses_answers = true;
    // One change creates the draft, and one publishes it.
    for _ in 0..FILES + 2 {
        assert!(!scene.mock().is_public());
        refused(scene.publish(), "curl");
    }
    assert_eq!(scene.publish().unwrap(), "page");
    let mock = scene.mock();
    assert_eq!((mock.is_public(), mock.assets.len(), mock.changes), (true, FILES, FILES + 2));
    assert_eq!(mock.release.as_ref().unwrap()["body"].as_str(), Some("- \"New\" [page](web/blob/v1.2.0/a.md)"));
}

#[test]
fn wrong_files_are_replaced_in_a_draft_but_never_in_a_public_release() {
    let scene = Scene::new();
    scene.mock().damages_uploads = true;
    refused(scene.publish(), "differ from ours");
    assert!(!scene.mock().is_public());
    scene.mock().damages_uploads = false;
    scene.mock().assets.extend([(DEB.to_owned(), None), ("foreign".to_owned(), Some("0".to_owned()))]);
    scene.publish().unwrap();
    assert_eq!(scene.mock().assets.len(), FILES);

    scene.mock().changes = 0;
    scene.sh("echo other > site/index.html");
    scene.assemble(&["amd64", "arm64"]).unwrap();
    refused(scene.publish(), "already published with other files");
    assert_eq!(scene.mock().changes, 0);
}

#[test]
fn an_error_has_githubs_reason_but_not_the_token() {
    let mut scene = Scene::new();
    scene.github.token = "expired".to_owned();
    let error = scene.publish().unwrap_err().to_string();
    assert!(error.contains("Bad credentials") && !error.contains("expired"), "{error}");
}
