//! Loads the TLS files that a file of Redis shards names, and reloads them when they change. New connections use the new files.

use std::collections::BTreeMap;

use super::tls_client;
use crate::net::tls::{CERTIFICATE_FILES, Keyring};
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::GroupsConfig;
use crate::topology::config::ServerTls;

/// Publishes a proxy's TLS settings for Redis servers in its keyring.
pub struct ServerCertificates {
    keyring: Keyring,
    /// The contents from which the published settings were made.
    contents: BTreeMap<ServerTls, Option<[FileRead; 3]>>,
    logged: Option<String>,
}

impl ServerCertificates {
    pub const fn new(keyring: Keyring) -> Self {
        Self { keyring, contents: BTreeMap::new(), logged: None }
    }

    /// Loads and publishes all settings of a file. After an error, the previous ones stay.
    pub fn load(&mut self, config: &GroupsConfig) -> Result<(), String> {
        let published = self.keyring.load();
        let (mut clients, mut contents) = (BTreeMap::new(), BTreeMap::new());
        for shard in &config.shards {
            for tls in shard.tls.iter().chain(shard.sentinels.iter().flat_map(|sentinels| &sentinels.tls)) {
                if clients.contains_key(tls) {
                    continue;
                }
                let directory = tls.directory.as_deref();
                let found = directory.map(|directory| CERTIFICATE_FILES.map(|name| read_small(&directory.join(name))));
                let client = match published.servers.get(tls).filter(|_| self.contents.get(tls) == Some(&found)) {
                    Some(unchanged) => unchanged.clone(),
                    None => tls_client(&shard.servers[0].to_string(), directory)
                        .map_err(|error| format!("TLS for shard `{}`: {error:#}", shard.name))?,
                };
                clients.insert(tls.clone(), client);
                contents.insert(tls.clone(), found);
            }
        }
        if contents != self.contents {
            self.contents = contents;
            self.keyring.update(|credentials| credentials.servers = clients);
        }
        Ok(())
    }

    /// Like [`Self::load`], but logs an error, once.
    pub fn refresh(&mut self, config: &GroupsConfig) {
        let problem = self.load(config).err();
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.logged) {
            tracing::warn!("keeping the previous certificates: {problem}");
        }
        self.logged = problem;
    }
}
