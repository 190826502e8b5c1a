//! Measures a proxy that ends TLS in front of one task on its own node. The task is nginx with a page of 1 KiB, and the
//! client is h2load.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rswarm_lab::cluster::{Cluster, load};
use rswarm_lab::{Host, until};

use crate::{OURS, note, values};

const WINDOWS: usize = 7;
const TASK: &str = "nginx:1.22 sh -c 'head -c 1024 /dev/zero > /var/www/html/page; \
                    sed -i \"s/access_log .*/access_log off; keepalive_requests 100000000;/\" /etc/nginx/nginx.conf; \
                    exec nginx -g \"daemon off;\"'";

/// Settings of the other proxies. `DIR` stands for their folder, and `TASK` for the task's published port.
const NGINX: &str = "daemon off; master_process off; user root; pid DIR/pid; error_log stderr;
    events { worker_connections 4096; }
http { access_log off; keepalive_requests 100000000;
  client_body_temp_path DIR/t; proxy_temp_path DIR/t; fastcgi_temp_path DIR/t; uwsgi_temp_path DIR/t; scgi_temp_path DIR/t;
  upstream task { server TASK; keepalive 128; keepalive_requests 100000000; }
  server { listen 443 ssl http2; ssl_protocols TLSv1.3; ssl_certificate DIR/pem; ssl_certificate_key DIR/pem;
    location / { proxy_pass http://task; proxy_http_version 1.1; proxy_set_header Connection \"\";
      proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;
      proxy_set_header X-Forwarded-Proto https; proxy_set_header X-Forwarded-Host $host;
      proxy_set_header X-Forwarded-Port 443; } } }
";
const HAPROXY: &str = "global\n maxconn 1000
defaults\n mode http\n timeout connect 3s\n timeout client 60s\n timeout server 60s\n option forwardfor
listen all\n bind :443 ssl crt DIR/pem alpn h2,http/1.1\n http-reuse always\n server task TASK
";
const TRAEFIK: &str = "http:
  routers: {all: {rule: 'Host(`bench.test`)', service: task, tls: {}}}
  services: {task: {loadBalancer: {servers: [{url: 'http://TASK'}]}}}
tls: {certificates: [{certFile: DIR/pem, keyFile: DIR/pem}]}
";

pub fn run(who: &str) -> Result<()> {
    let cluster = Cluster::new(1, 0);
    let (host, client) = (cluster.host("m1"), cluster.lab.client());
    load(host, "nginx")?;
    let domain = if who == OURS { "--domain bench.test:80" } else { "" };
    cluster.create(&format!("--name task {domain} --publish mode=host,published=8080,target=80 {TASK}"));
    if who != OURS {
        start_peer(host, who)?;
    }
    let through = format!("::{}:", host.address());
    let fetch = ["curl", "-fsk", "--connect-to", &through, "https://bench.test/page"];
    until("the proxy answers", Duration::from_secs(60), || client.exec(&fetch).is_ok_and(|o| o.stdout.len() == 1_024))?;
    let pid = proxy_pid(host, who)?;
    values("edge-memory", who, "MB", [crate::status_mb(pid, "VmRSS:")?].into_iter());
    let (proxy, log) = (format!("--connect-to={}:443", host.address()), host.log("requests"));
    for (key, protocol) in [("edge-http1", "--h1"), ("edge-http2", "--npn-list=h2")] {
        let mut rates = Vec::new();
        for _ in 0..WINDOWS {
            crate::turn()?;
            let before = crate::cpu_time(pid)?;
            let count = h2load(client, &[protocol, "-c64", "-D1", &proxy, "https://bench.test/page"])?;
            rates.push(count / (crate::cpu_time(pid)? - before).as_secs_f64());
        }
        values(key, who, "/s", rates.into_iter());
    }
    let median_us = |target: &[&str]| {
        crate::turn()?;
        std::fs::write(&log, "")?;
        h2load(client, &[&["--h1", "-c1", "-n1000", &format!("--log-file={}", log.display())], target].concat())?;
        let text = std::fs::read_to_string(&log)?;
        let mut times: Vec<u32> = text.lines().filter_map(|line| line.split('\t').nth(2)?.parse().ok()).collect();
        times.sort_unstable();
        times.get(times.len() / 2).map(|time| f64::from(*time)).context("h2load logged no request")
    };
    let direct = format!("http://{}:8080/page", host.address());
    let added = (0..WINDOWS).map(|_| Ok(median_us(&[&proxy, "https://bench.test/page"])? - median_us(&[&direct])?));
    values("edge-hop", who, "us", added.collect::<Result<Vec<_>>>()?.into_iter());
    if who == OURS {
        note(
            "edge: other proxies run on the node and reach the task through a port in host mode; nginx has one worker",
        );
    }
    Ok(())
}

fn start_peer(host: &Host, who: &str) -> Result<()> {
    let folder = host.log("proxy-files");
    std::fs::create_dir_all(&folder)?;
    let dir = folder.display().to_string();
    let (file, provider) = (format!("{dir}/settings.yml"), format!("--providers.file.filename={dir}/settings.yml"));
    let (settings, words) = match who {
        "nginx" => (NGINX, vec!["nginx", "-e", "stderr", "-c", &file]),
        "haproxy" => (HAPROXY, vec!["haproxy", "-db", "-f", &file]),
        "traefik" => {
            (TRAEFIK, vec!["traefik", "--entrypoints.tls.address=:443", "--global.checknewversion=false", &provider])
        }
        _ => bail!("unknown proxy {who:?}"),
    };
    std::fs::write(&file, settings.replace("TASK", &format!("{}:8080", host.address())).replace("DIR", &dir))?;
    let create = format!(
        "cd {dir}; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench.test \
         -keyout key -out crt && cat crt key > pem"
    );
    host.exec(&["sh", "-c", &create])?.text()?;
    host.spawn("proxy", &words)
}

/// Returns the process of the proxy. netd and the daemon also have the edge's socket, but not its command line.
fn proxy_pid(host: &Host, who: &str) -> Result<u32> {
    let sockets = host.exec(&["ss", "-Hltnp", "sport = :443"])?.text()?;
    let mut pids = sockets.split("pid=").skip(1).filter_map(|rest| rest.split(',').next()?.parse().ok());
    let is_edge =
        |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|l| l.contains("\0edge\0"));
    pids.find(|pid| who != OURS || is_edge(pid)).context("no proxy listens on port 443")
}

/// Runs h2load, and returns the number of its requests. All must succeed.
fn h2load(client: &Host, args: &[&str]) -> Result<f64> {
    let text = client.exec_within(&[&["h2load"], args].concat(), Duration::from_secs(120))?.text()?;
    let codes = text.lines().find_map(|line| line.strip_prefix("status codes: ")).unwrap_or_default();
    ensure!(codes.ends_with(" 2xx, 0 3xx, 0 4xx, 0 5xx") && text.contains(" 0 failed"), "requests failed:\n{text}");
    Ok(codes.split(' ').next().unwrap_or_default().parse()?)
}
