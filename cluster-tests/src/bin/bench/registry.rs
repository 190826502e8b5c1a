//! A real registry on the lab's client, with images of a given size and a link whose rate can be limited.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use rswarm_lab::{Host, Lab};

use crate::swarm::{PATIENCE, await_until};

/// Defines `push NAME:TAG LAYERS MB`, which uploads BusyBox with further layers. Base64 of random bytes shrinks by a
/// quarter, so unpacking it is real work.
const PUSH: &str = r#"
sum() { echo "sha256:$(sha256sum | cut -c-64)"; }
blob() {
  place=$(curl -fsS -X POST -o /dev/null -w '%header{location}' "$api/blobs/uploads/")
  curl -fsS -T "$1" "$place&digest=$(sum <"$1")"
  printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$2" "$(sum <"$1")" "$(stat -c %s "$1")"
}
push() {
  api=https://$REGISTRY/v2/${1%:*} layers= ids=
  for n in $(seq 0 "$2"); do
    rm -rf files; mkdir -p files/bin
    if [ "$n" = 0 ]; then cp "$(command -v busybox)" files/bin/sleep; echo "$1" >files/name
    else head -c "$3"000000 /dev/urandom | base64 >"files/data$n"; fi
    tar -C files -cf layer .; ids="$ids,\"$(sum <layer)\""
    gzip -1f layer; layers="$layers,$(blob layer.gz layer.v1.tar+gzip)"
  done
  echo "{\"os\":\"linux\",\"architecture\":\"$(dpkg --print-architecture)\",\"config\":{\"Cmd\":[\"/bin/sleep\",\"100000\"]},
    \"rootfs\":{\"type\":\"layers\",\"diff_ids\":[${ids#,}]}}" >config
  kind=application/vnd.oci.image.manifest.v1+json
  curl -fsS -X PUT -H "Content-Type: $kind" "$api/manifests/${1#*:}" \
    -d "{\"schemaVersion\":2,\"mediaType\":\"$kind\",\"config\":$(blob config config.v1+json),\"layers\":[${layers#,}]}"
}
"#;

pub struct Registry<'a> {
    server: &'a Host,
    /// All hosts see this folder.
    folder: PathBuf,
    /// `HOST:PORT`.
    pub name: String,
}

/// The registry's answers to GET requests.
#[derive(Clone, Copy, Default)]
pub struct Served {
    pub manifests: u64,
    pub blob_bytes: u64,
}

impl<'a> Registry<'a> {
    /// Starts the registry, and lets these hosts trust its certificate.
    pub fn start(lab: &'a Lab, hosts: &[&str]) -> Result<Self> {
        let server = lab.client();
        let (folder, address) = (server.log("images").with_extension(""), server.address());
        let registry = Self { server, folder, name: format!("{address}:5000") };
        std::fs::create_dir_all(&registry.folder)?;
        let settings = "version: 0.1\nlog: {level: error}\nstorage: {filesystem: {rootdirectory: blobs}}\n\
                        http: {addr: ':5000', tls: {certificate: cert.pem, key: key.pem}}";
        std::fs::write(registry.folder.join("registry.yml"), settings)?;
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem";
        registry.run(
            server,
            &format!("openssl req -x509 {key} -out cert.pem -subj /CN=registry -addext subjectAltName=IP:{address}"),
        )?;
        // Hosts share /etc with the machine and with the hosts of the other system.
        let trust = "mkdir -p /etc/docker; mount -n -t tmpfs certs /etc/docker
                     install -D cert.pem /etc/docker/certs.d/$REGISTRY/ca.crt";
        for host in hosts {
            registry.run(lab.find(host)?, trust)?;
        }
        let folder = registry.folder.display().to_string();
        server.spawn("registry", &["env", "-C", &folder, "docker-registry", "serve", "registry.yml"])?;
        await_until("the registry answers", || registry.run(server, "curl -fs https://$REGISTRY/v2/").is_ok())?;
        Ok(registry)
    }

    fn run(&self, host: &Host, script: &str) -> Result<()> {
        let start =
            format!("cd {}; export REGISTRY={} CURL_CA_BUNDLE=cert.pem no_proxy='*'", self.folder.display(), self.name);
        let output = host.exec_within(&["sh", "-ec", &format!("{start}\n{script}")], PATIENCE)?;
        ensure!(output.is_success(), "the registry's script failed: {}", output.stderr);
        Ok(())
    }

    /// Pushes an image with this many layers of about `layer_mb` each, and returns its full name.
    pub fn push(&self, name: &str, layers: u32, layer_mb: u32) -> Result<String> {
        self.run(self.server, &format!("{PUSH}\npush {name} {layers} {layer_mb}"))?;
        Ok(format!("{}/{name}", self.name))
    }

    /// Limits everything that the registry sends, to all hosts together.
    pub fn limit(&self, mbit_per_s: u32) -> Result<()> {
        self.run(
            self.server,
            &format!("tc qdisc replace dev eth0 root tbf rate {mbit_per_s}mbit burst 256k latency 50ms"),
        )
    }

    /// Returns what the registry has served while `work` ran, from its access log.
    pub fn served_during(&self, work: impl FnOnce() -> Result<()>) -> Result<Served> {
        let log = || std::fs::read_to_string(self.server.log("registry"));
        let (known, mut served) = (log()?.lines().count(), Served::default());
        work()?;
        for line in log()?.lines().skip(known) {
            let Some((_, request)) = line.split_once("\"GET /v2/") else { continue };
            match request.split(' ').collect::<Vec<_>>()[..] {
                [path, _, "200", ..] if path.contains("/manifests/") => served.manifests += 1,
                [path, _, "200" | "206", bytes, ..] if path.contains("/blobs/") => {
                    served.blob_bytes += bytes.parse::<u64>()?
                }
                _ => {}
            }
        }
        Ok(served)
    }
}
