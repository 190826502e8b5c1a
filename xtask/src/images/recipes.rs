//! Recipes of all images. An image is rebuilt after any change to its recipe.

/// Name of the demo's registry on the lab's hosts.
pub const REGISTRY: &str = "registry:5000";

/// Image with its layers, from the bottom up, and its configuration.
#[derive(Debug)]
pub struct Image {
    pub name: &'static str,
    pub tag: &'static str,
    pub layers: Vec<Layer>,
    pub config: Config,
    /// Command that runs in the finished root folder, without /proc and a network, to check that no file is missing.
    pub verify: &'static [&'static str],
}

impl Image {
    /// Returns the names of the image: the one in the demo's registry, and the short one.
    pub fn tags(&self) -> Vec<String> {
        vec![format!("{REGISTRY}/{}:{}", self.name, self.tag), format!("{}:{}", self.name, self.tag)]
    }
}

/// Layer of an image. Images can share a layer, which is then built only once.
#[derive(Debug, Clone)]
pub struct Layer {
    pub name: &'static str,
    pub packages: &'static [&'static str],
    /// Packages of the layers below. Their files are left out of this layer.
    pub below: &'static [&'static str],
    /// Additional files: path, mode and content.
    pub files: &'static [(&'static str, u32, &'static str)],
    /// Programs that Debian 12 lacks: the path in the layer, and the path below the folder of unpacked packages.
    pub programs: &'static [(&'static str, &'static str)],
    pub links: &'static [(&'static str, &'static str)],
    pub folders: &'static [(&'static str, u32)],
    pub has_busybox_links: bool,
}

const EMPTY: Layer = Layer {
    name: "",
    packages: &[],
    below: &[],
    files: &[],
    programs: &[],
    links: &[],
    folders: &[],
    has_busybox_links: false,
};

/// Image configuration. It contains only the fields that these images need.
#[derive(Debug, Default)]
pub struct Config {
    pub entrypoint: &'static [&'static str],
    pub cmd: &'static [&'static str],
    pub env: &'static [&'static str],
    pub working_dir: &'static str,
    pub ports: &'static [&'static str],
    pub volumes: &'static [&'static str],
    pub stop_signal: &'static str,
    pub health: Option<Health>,
}

/// Health check of an image. All times are in seconds.
#[derive(Debug)]
pub struct Health {
    pub test: &'static [&'static str],
    pub interval_s: u32,
    pub timeout_s: u32,
    pub retries: u32,
}

const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

const BASE: &[&str] = &["base-files", "busybox-static", "libc6", "media-types", "netbase", "zlib1g"];

/// Base layer with Debian's C library and a busybox shell.
fn base() -> Layer {
    Layer { name: "base", packages: BASE, files: ACCOUNTS, folders: FOLDERS, has_busybox_links: true, ..EMPTY }
}

const FOLDERS: &[(&str, u32)] = &[
    ("tmp", 0o1777),
    ("var/tmp", 0o1777),
    ("root", 0o700),
    ("run", 0o755),
    ("proc", 0o555),
    ("sys", 0o555),
    ("dev", 0o755),
];

const ACCOUNTS: &[(&str, u32, &str)] = &[
    (
        "etc/passwd",
        0o644,
        "root:x:0:0:root:/root:/bin/sh\nwww-data:x:33:33:www-data:/var/www:/usr/sbin/nologin\nredis:x:999:999:redis:/data:/usr/sbin/nologin\nnobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin\n",
    ),
    ("etc/group", 0o644, "root:x:0:\ntty:x:5:\nadm:x:4:\nwww-data:x:33:\nredis:x:999:\nnogroup:x:65534:\n"),
    ("etc/nsswitch.conf", 0o644, "passwd: files\ngroup: files\nhosts: files dns\nservices: files\n"),
];

/// Returns all images except [`postgres`], in the order in which they are built.
pub fn all() -> Vec<Image> {
    vec![
        busybox("busybox", None),
        busybox("busybox-health", Some(IS_HEALTHY)),
        nginx(),
        redis(),
        counter_web(),
        restic(),
    ]
}

/// Health check that fails as soon as the file /tmp/sick exists.
const IS_HEALTHY: Health =
    Health { test: &["CMD-SHELL", "test ! -e /tmp/sick"], interval_s: 1, timeout_s: 1, retries: 2 };

/// Returns a small image for tests. It contains a shell, httpd, nc, wget and nslookup in one static binary.
fn busybox(name: &'static str, health: Option<Health>) -> Image {
    let layer = Layer {
        name: "busybox",
        packages: &["busybox-static"],
        files: BUSYBOX_FILES,
        folders: FOLDERS,
        has_busybox_links: true,
        ..EMPTY
    };
    Image {
        name,
        tag: "1.35",
        layers: vec![layer],
        // As the first process of a container, busybox ignores SIGTERM. SIGKILL saves the tests from waiting for the
        // grace period.
        config: Config { cmd: &["sh"], env: &[PATH], stop_signal: "SIGKILL", health, ..Config::default() },
        verify: &["/bin/sh", "-c", "command -v httpd nc wget nslookup"],
    }
}

/// Accounts and web pages of the busybox image: path, mode and content.
pub const BUSYBOX_FILES: &[(&str, u32, &str)] = &[
    ACCOUNTS[0],
    ACCOUNTS[1],
    ACCOUNTS[2],
    ("www/index.html", 0o644, "it works\n"),
    // `httpd -f -p 80 -h /www` returns the container's hostname at /cgi-bin/hostname, and the client's address at
    // /cgi-bin/client.
    ("www/cgi-bin/hostname", 0o755, "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\nhostname\n"),
    (
        "www/cgi-bin/client",
        0o755,
        "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\na=${REMOTE_ADDR#[::ffff:}\necho \"${a%]}\"\n",
    ),
];

fn nginx() -> Image {
    let layer = Layer {
        name: "nginx",
        packages: &["nginx"],
        below: BASE,
        files: &[
            (
                "etc/nginx/sites-enabled/default",
                0o644,
                "server {\n    listen 80 default_server;\n    root /var/www/html;\n    index index.html;\n    location = /hostname { default_type text/plain; return 200 \"$hostname\\n\"; }\n}\n",
            ),
            (
                "var/www/html/index.html",
                0o644,
                "<!doctype html><title>nginx</title><h1>nginx, from Debian's package, in a swarm</h1>\n",
            ),
        ],
        links: &[("var/log/nginx/access.log", "/dev/stdout"), ("var/log/nginx/error.log", "/dev/stderr")],
        folders: &[("var/lib/nginx", 0o755), ("var/log/nginx", 0o755)],
        ..EMPTY
    };
    Image {
        name: "nginx",
        tag: "1.22",
        layers: vec![base(), layer],
        config: Config {
            cmd: &["nginx", "-g", "daemon off;"],
            env: &[PATH],
            ports: &["80/tcp"],
            stop_signal: "SIGQUIT",
            ..Config::default()
        },
        verify: &["/usr/sbin/nginx", "-v"],
    }
}

fn redis() -> Image {
    let layer = Layer { name: "redis", packages: &["redis-server"], below: BASE, folders: &[("data", 0o755)], ..EMPTY };
    Image {
        name: "redis",
        tag: "7.0",
        layers: vec![base(), layer],
        config: Config {
            entrypoint: &["redis-server"],
            cmd: &["--dir", "/data", "--bind", "*", "--protected-mode", "no", "--appendonly", "yes"],
            env: &[PATH],
            working_dir: "/data",
            ports: &["6379/tcp"],
            volumes: &["/data"],
            ..Config::default()
        },
        verify: &["/usr/bin/redis-server", "--version"],
    }
}

/// Returns an image for `backup-target create --image`.
fn restic() -> Image {
    let layer = Layer { name: "restic", programs: &[("usr/bin/restic", crate::backup::RESTIC)], ..EMPTY };
    Image {
        name: "restic",
        tag: "0.18",
        layers: vec![base(), layer],
        config: Config { entrypoint: &["restic"], env: &[PATH], ..Config::default() },
        verify: &["/usr/bin/restic", "version"],
    }
}

/// Creates a database in /data unless there is one, and runs it. It trusts every client, so it is only for the lab.
const START_POSTGRES: &str = r#"#!/bin/sh -e
if [ "$(id -u)" = 0 ]; then
    chown nobody /data
    exec su -s /bin/sh -c "exec $0" nobody
fi
export PGDATA=/data/postgres
if [ ! -e $PGDATA ]; then
    /usr/lib/postgresql/15/bin/initdb --locale=C --auth=trust --no-sync --wal-segsize=4
    echo 'host all all all trust' >> $PGDATA/pg_hba.conf
fi
exec /usr/lib/postgresql/15/bin/postgres -h '*' -k /tmp -c jit=off
"#;

/// Returns PostgreSQL with the user `nobody`.
pub fn postgres() -> Image {
    let layer = Layer {
        name: "postgres",
        packages: &["postgresql-15", "libaudit1", "libcap-ng0", "libpam0g"],
        below: BASE,
        files: &[("usr/bin/start-postgres", 0o755, START_POSTGRES)],
        folders: &[("data", 0o755)],
        ..EMPTY
    };
    Image {
        name: "postgres",
        tag: "15",
        layers: vec![base(), layer],
        config: Config { cmd: &["/usr/bin/start-postgres"], env: &[PATH], stop_signal: "SIGINT", ..Config::default() },
        verify: &["/usr/lib/postgresql/15/bin/postgres", "--version"],
    }
}

fn counter_web() -> Image {
    let python =
        Layer { name: "python", packages: &["python3.11-minimal", "libpython3.11-stdlib"], below: BASE, ..EMPTY };
    let app = Layer {
        name: "counter-web",
        files: &[("app/counter.py", 0o644, include_str!("../../assets/counter/counter.py"))],
        ..EMPTY
    };
    Image {
        name: "counter-web",
        tag: "1",
        layers: vec![base(), python, app],
        config: Config {
            cmd: &["python3.11", "-u", "/app/counter.py"],
            env: &[PATH, "PYTHONDONTWRITEBYTECODE=1"],
            working_dir: "/app",
            ports: &["8000/tcp"],
            ..Config::default()
        },
        verify: &["/usr/bin/python3.11", "-c", "import sys; sys.path.insert(0, '/app'); import counter"],
    }
}
