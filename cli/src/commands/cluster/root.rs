//! `ca`: shows or replaces the cluster's root certificate.

use std::io::IsTerminal as _;
use std::path::Path;

use rswarm_api::{Wire, pb, roots};
use rswarm_types::cluster::Cluster;
use rswarm_types::node::NodeState;
use rswarm_types::parse::parse_duration;
use rswarm_types::validate;

use crate::args::cluster::Ca;
use crate::client::Client;
use crate::commands::nodes;
use crate::errors::{Error, Result};
use crate::files::read_text;
use crate::output::{draw, line, note};
use crate::view::NodeView;
use crate::watch::{self, Look};

/// Maximum number of nodes that the progress names.
const NAMED_MAX: usize = 5;

pub async fn ca(client: &Client, args: Ca) -> Result<()> {
    args.later.refuse()?;
    if !args.rotate {
        let given = [
            ("ca-cert", args.ca_cert.is_some()),
            ("ca-key", args.ca_key.is_some()),
            ("cert-expiry", args.cert_expiry.is_some()),
        ];
        if let Some((flag, _)) = given.into_iter().find(|(_, is_given)| *is_given) {
            return Err(Error::Usage(format!("`--{flag}` flag requires the `--rotate` flag to update the CA")));
        }
        return line(root_of(&cluster(client).await?));
    }
    if args.ca_cert.is_some() != args.ca_key.is_some() {
        return Err(Error::Usage("--ca-cert and --ca-key go together: managers sign with that key".into()));
    }
    let request =
        pb::ChangeRootRequest { certificate: read(args.ca_cert.as_deref())?, key: read(args.ca_key.as_deref())? };
    if let Some(expiry) = &args.cert_expiry {
        set_expiry(client, expiry).await?;
    }
    client.change(request, async |mut c, r| c.change_root(r).await).await?;
    if args.detach {
        return Ok(());
    }
    let cluster = follow(client, !args.quiet).await?;
    if args.quiet { Ok(()) } else { line(root_of(&cluster)) }
}

fn root_of(cluster: &Cluster) -> &str {
    cluster.root.certificate.trim_end()
}

fn read(file: Option<&Path>) -> Result<String> {
    let Some(file) = file else { return Ok(String::new()) };
    read_text(file).map_err(|e| Error::Usage(format!("{} cannot be read: {e}", file.display())))
}

async fn cluster(client: &Client) -> Result<Cluster> {
    Ok(Wire::from_pb(client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?)?)
}

/// Sets the lifetime of new certificates, including those that the new root signs.
async fn set_expiry(client: &Client, text: &str) -> Result<()> {
    let mut cluster = cluster(client).await?;
    let read = parse_duration(text).map_err(|e| Error::Usage(format!("invalid --cert-expiry {e}")));
    cluster.spec.cert_expiry = read?;
    let violations = validate::cluster_spec(&cluster.spec);
    if !violations.is_empty() {
        return Err(Error::violations(&violations));
    }
    let (version, spec) = (cluster.meta.version, Some(cluster.spec.to_pb()));
    let request = pb::UpdateClusterRequest { version, spec, rotate_unlock_key: false };
    client.change(request, async |mut c, r| c.update_cluster(r).await).await.map(drop)
}

/// Waits until every node has a certificate of the new root and trusts no other root.
async fn follow(client: &Client, is_shown: bool) -> Result<Cluster> {
    let is_screen = std::io::stderr().is_terminal();
    let mut told: Vec<String> = Vec::new();
    let look = async || {
        let (cluster, nodes) = (cluster(client).await?, nodes(client).await?);
        let (lines, is_done) = progress(&cluster, &nodes);
        if is_shown && lines != told {
            // On a terminal, replace the previous lines.
            let back =
                if is_screen && !told.is_empty() { format!("\x1b[{}A\x1b[J", told.len()) } else { String::new() };
            let new: Vec<String> = lines.iter().filter(|line| is_screen || !told.contains(line)).cloned().collect();
            draw(&back);
            note(&format!("{}\n", new.join("\n")));
            told = lines;
        }
        Ok(if is_done {
            Look::Done(cluster)
        } else {
            Look::Pending("every node gets a certificate of the new root".into())
        })
    };
    watch::finish(None, look).await
}

/// Returns the progress of the nodes in Docker's words, and whether the rotation has finished. Names the nodes that are
/// not ready, because the rotation cannot finish without them.
fn progress(cluster: &Cluster, nodes: &[NodeView]) -> (Vec<String>, bool) {
    let next = roots::wanted(cluster).unwrap_or_default();
    let count = |has: &dyn Fn(&NodeView) -> bool| nodes.iter().filter(|view| has(view)).count();
    let of = |view: &NodeView| view.node.description.roots.clone().unwrap_or_default();
    let is_changing = cluster.signing_root() != &cluster.root;
    let certificates = count(&|view| of(view).signed_by == next.signed_by);
    // Nodes stop trusting the old root only after the last node has its new certificate.
    let trusts = if is_changing { 0 } else { count(&|view| of(view).trusted == next.trusted) };
    let mut lines = vec![
        format!("desired root digest: {}", next.signed_by),
        format!("  rotated TLS certificates:  {certificates}/{} nodes", nodes.len()),
        format!("  rotated CA certificates:   {trusts}/{} nodes", nodes.len()),
    ];
    let is_away = |view: &&NodeView| of(view) != next && view.node.status.state != NodeState::Ready;
    let away: Vec<String> = nodes.iter().filter(is_away).map(|view| view.node.display_name()).collect();
    if !away.is_empty() {
        let (named, rest) = away.split_at(away.len().min(NAMED_MAX));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        lines.push(format!("  waiting for {}{more}; gone for good? rswarm node rm --force NODE", named.join(", ")));
    }
    (lines, trusts == nodes.len())
}
