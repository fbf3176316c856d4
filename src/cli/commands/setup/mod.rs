//! `pontoon setup`: writes the folder of a new cluster that requires the secret, TLS and a login. `--renew` renews its certificate.
//!
//! Invariants: setup replaces no file. The passwords are only printed, and the CA's key is never inside the folder.

mod certificates;
mod folder;

use std::fmt::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use rcgen::KeyPair;
use serde_json::json;

use self::certificates::{Authority, names_in};
use self::folder::{NewFiles, is_inside};
use super::user::change::{APPLICATION, PASSWORD_BITS};
use crate::cli::flags::keys::TLS_DIRECTORY;
use crate::cli::flags::output::OutputFlag;
use crate::net::Entropy;
use crate::net::tls::{CERTIFICATE_FILES, new_secret};
use crate::protocol::prose::joined;
use crate::storage::replacement::Replacement;
use crate::storage::small_file::read_small;
use crate::storage::text_file::decode_text;
use crate::topology::address::join_host_port;
use crate::topology::config::{REPLICAS_SAFE, SHARDS_MAX};
use crate::topology::flag_values::{name, node_name};
use crate::topology::password::PasswordHash;
use crate::topology::{HostPort, NodeName, ShardsConfig};

const NODE_PORT: u16 = 7001;
const BACKUP_KEY_BITS: usize = 256;
/// So that a client on a proxy's own machine can verify it.
const LOCAL_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];

/// `pontoon setup`.
#[derive(Clone, Debug, Args)]
pub struct SetupArgs {
    /// The nodes, like n1=10.0.0.11 or n1=db1.example.com:7001
    #[arg(value_name = "NAME=HOST[:PORT]", value_parser = node, required_unless_present = "renew")]
    nodes: Vec<(NodeName, HostPort)>,
    /// A host name or address by which clients reach the proxies, such as a load balancer's. Repeat the flag, or separate several by
    /// commas. The certificate also covers the nodes' hosts and localhost
    #[arg(long = "name", value_name = "HOST", value_delimiter = ',', value_parser = certified_name)]
    names: Vec<String>,
    /// The zone of each node, in the same order, like eu-1a,eu-1b,eu-1c
    #[arg(long, value_delimiter = ',', value_parser = |text: &str| name(text).map(str::to_owned))]
    zones: Vec<String>,
    /// Number of shards
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=SHARDS_MAX as i64))]
    shards: u16,
    /// The folder to copy to the machines, which is created if it is missing
    #[arg(long, value_name = "DIR", default_value = "pontoon-cluster")]
    dir: PathBuf,
    /// File for the CA's key, outside that folder. Only --renew needs it
    #[arg(long, value_name = "FILE", default_value = "pontoon-ca.key")]
    ca_key: PathBuf,
    /// Replace the certificate in the folder with one that is valid for another year, and also for any further --name
    #[arg(long, conflicts_with_all = ["nodes", "zones", "shards"])]
    renew: bool,
    #[command(flatten)]
    output: OutputFlag,
}

pub fn run(args: &SetupArgs) -> Result<()> {
    if args.renew { renew(args) } else { create(args) }
}

fn create(args: &SetupArgs) -> Result<()> {
    let entropy = Entropy::system();
    let [admin, app] = [(); 2].map(|()| entropy.hex(PASSWORD_BITS));
    let text = config_text(args, &admin, &app)?;
    ShardsConfig::parse(&text, "").map_err(|error| anyhow!("nothing was written: {}", error.rule))?;
    let hosts = args.nodes.iter().map(|(_, addr)| addr.host());
    let names = distinct(args.names.iter().cloned().chain(hosts).chain(LOCAL_NAMES.map(str::to_owned)));
    let authority = Authority::generate()?;
    let key = KeyPair::generate()?;
    let issued = authority.issue(&names, &key)?;

    let mut files = NewFiles::default();
    files.directory(&args.dir)?;
    ensure!(
        !is_inside(&args.ca_key, &args.dir)?,
        "nothing was written, because the CA's key would be copied to the machines with {}: name a file outside it with --ca-key",
        args.dir.display()
    );
    files.subdirectory(&args.dir, TLS_DIRECTORY)?;
    let [chain_path, key_path, authority_path] = certificate_paths(&args.dir);
    files.write(&[
        (args.ca_key.clone(), authority.key_pem()),
        (authority_path, authority.certificate()?),
        (key_path, key.serialize_pem()),
        (chain_path, issued.pem),
        (args.dir.join("backup.key"), entropy.hex(BACKUP_KEY_BITS)),
        (args.dir.join("shards.secret"), new_secret(&entropy)),
        // Last, so that a folder with this file is complete.
        (args.dir.join("shards.toml"), text),
    ])?;
    let expires = issued.expires.to_string();
    let result = json!({
        "dir": args.dir.display().to_string(), "ca_key": args.ca_key.display().to_string(), "names": names, "expires": expires,
        "passwords": { "admin": admin, "app": app },
    });
    // Without the passwords, the folder would be of no use.
    args.output.show(&result, &instructions(args, &names, &expires, &admin, &app))?;
    files.keep();
    Ok(())
}

fn config_text(args: &SetupArgs, admin: &str, app: &str) -> Result<String> {
    let count = args.nodes.len();
    ensure!(
        args.zones.is_empty() || args.zones.len() == count,
        "--zones needs one zone for each node, in the same order: there are {count} nodes, and it has {}",
        args.zones.len()
    );
    let mut text = format!(
        "# Raise this with every edit, and submit the edit with `pontoon apply`.\nversion = 1\n\n\
         [placement]\nshards = {}\nreplicas = {}\n\n[access]\nclients = \"tls\"\nlinks = \"secret\"\n",
        args.shards,
        count.min(REPLICAS_SAFE)
    );
    for (at, (name, addr)) in args.nodes.iter().enumerate() {
        write!(text, "\n[[node]]\nname = \"{name}\"\naddr = \"{addr}\"\n")?;
        if let Some(zone) = args.zones.get(at) {
            writeln!(text, "zone = \"{zone}\"")?;
        }
    }
    let hash = |password: &str| PasswordHash::of(password.as_bytes()).reveal();
    for (name, rules) in [
        ("default", "off".to_owned()),
        ("admin", format!("on +@all ~* &* #{}", hash(admin))),
        ("app", format!("{APPLICATION} ~* &* #{}", hash(app))),
    ] {
        write!(text, "\n[[user]]\nname = \"{name}\"\nrules = \"{rules}\"\n")?;
    }
    Ok(text)
}

fn instructions(args: &SetupArgs, names: &[String], expires: &str, admin: &str, app: &str) -> String {
    let dir = args.dir.display();
    let ca_key = args.ca_key.display();
    let nodes: String = args
        .nodes
        .iter()
        .map(|(name, addr)| {
            format!("     on {}: pontoon node --name {name} --data /var/lib/pontoon/{name}\n", addr.host())
        })
        .collect();
    let host = names.iter().find(|name| !name.starts_with('*')).expect("localhost is one");
    let address = join_host_port(host, 6379);
    let warning = match args.nodes.len() {
        REPLICAS_SAFE.. => "",
        _ => "warning: with fewer than three nodes, the cluster stops if one fails\n",
    };
    format!(
        "wrote {dir} with shards.toml, shards.secret, backup.key and {TLS_DIRECTORY}/, and the CA's key to {ca_key}\n\
         the certificate is valid until {expires} for {}; `pontoon setup --renew` renews it\n{warning}\n\
         The passwords are shown only this once:\n  admin  {admin}\n  app    {app}\n\n\
         Store them in your password manager, with {ca_key} and backup.key. Without backup.key, no backup can be restored.\n\n\
         Copy {dir} to every machine, and run these commands in it:\n\
         1. Start the nodes.\n{nodes}\
         2. Create the cluster, from any machine.\n     pontoon init\n\
         3. Start one or more proxies.\n     pontoon proxy --listen 0.0.0.0:6379\n\
         4. Connect. Applications need {TLS_DIRECTORY}/ca.crt and the URL rediss://app:PASSWORD@{address}\n     \
         redis-cli -h {host} --tls --cacert {TLS_DIRECTORY}/ca.crt --user app --askpass\n\
         5. Start the backup.\n     pontoon backup DESTINATION --follow --key-file backup.key",
        joined(names)
    )
}

/// The key stays, so that one atomic replacement is the whole renewal.
fn renew(args: &SetupArgs) -> Result<()> {
    let [chain_path, key_path, authority_path] = certificate_paths(&args.dir);
    let advice = "name the folder with --dir, and the CA's key with --ca-key";
    let read = |path: &Path| {
        let found = read_small(path);
        let bytes = found.bytes().map_err(|reason| anyhow!("{}: {reason}; {advice}", path.display()))?;
        let text = decode_text(bytes).map_err(|reason| anyhow!("{}: {reason}", path.display()))?;
        anyhow::Ok((text, bytes.to_vec()))
    };
    let (chain, stored) = read(&chain_path)?;
    let authority = Authority::read(&read(&args.ca_key)?.0, &read(&authority_path)?.0)
        .with_context(|| format!("{} and {}", args.ca_key.display(), authority_path.display()))?;
    let key = KeyPair::from_pem(&read(&key_path)?.0).with_context(|| key_path.display().to_string())?;
    let known = names_in(&chain).with_context(|| chain_path.display().to_string())?;
    let names = distinct(known.into_iter().chain(args.names.iter().cloned()));
    let issued = authority.issue(&names, &key)?;
    Replacement::prepare(&chain_path, &stored, &issued.pem)?.finish()?;
    let (file, expires) = (chain_path.display().to_string(), issued.expires.to_string());
    let text = format!(
        "{file} is valid until {expires} for {}\ncopy it to every proxy, which uses it without a restart",
        joined(&names)
    );
    args.output.show(&json!({ "file": file, "names": names, "expires": expires }), &text)
}

fn certificate_paths(dir: &Path) -> [PathBuf; 3] {
    CERTIFICATE_FILES.map(|name| dir.join(TLS_DIRECTORY).join(name))
}

fn distinct(names: impl Iterator<Item = String>) -> Vec<String> {
    names.fold(Vec::new(), |mut all, name| {
        if !all.contains(&name) {
            all.push(name);
        }
        all
    })
}

fn node(text: &str) -> Result<(NodeName, HostPort), String> {
    let (name, address) = text.split_once('=').ok_or("a node is NAME=HOST, like n1=10.0.0.11")?;
    let has_port = address.contains(':') && !address.ends_with(']') && address.parse::<IpAddr>().is_err();
    let address =
        if has_port { address.to_owned() } else { join_host_port(address.trim_matches(['[', ']']), NODE_PORT) };
    Ok((node_name(name)?, address.parse().map_err(|error| format!("{error}"))?))
}

fn certified_name(text: &str) -> Result<String, &'static str> {
    let (wildcard, host) = text.strip_prefix("*.").map_or(("", text), |rest| ("*.", rest));
    match join_host_port(host, NODE_PORT).parse::<HostPort>() {
        Ok(address) => Ok(format!("{wildcard}{}", address.host().trim_end_matches('.'))),
        Err(_) => Err("expected a host name or an IP address without a port, like redis.example.com"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_the_default_port_and_a_name_has_none() {
        let address = |text: &str| node(text).map(|(_, address)| address.to_string());
        assert_eq!(address("n1=10.0.0.11").unwrap(), "10.0.0.11:7001");
        assert_eq!(address("n1=db.example.com:7002").unwrap(), "db.example.com:7002");
        assert_eq!(
            ["n=fd00::1", "n=[fd00::1]", "n=[fd00::1]:7001"].map(|it| address(it).unwrap()),
            ["[fd00::1]:7001"; 3]
        );
        assert!(["10.0.0.11", "n1=", "n 1=h", "n1=0.0.0.0", "n1=h:0", "n1=h\""].iter().all(|text| node(text).is_err()));
        assert_eq!(["*.Example.com", "fd00::1"].map(|it| certified_name(it).unwrap()), ["*.example.com", "fd00::1"]);
        assert!(["", "h:6379", "redis://h", "a b"].iter().all(|text| certified_name(text).is_err()));
    }
}
