//! A node's data directory: its owner, and the few facts that must be durable before anything else.
//!
//! Invariants: only one process has it open (the lock ends with the process). The incarnation is generated once, when the
//! directory is created or [given up](DataDir::give_up), and never changes otherwise. The cluster is set once. A "bootstrapped" mark is removed only when the cluster has
//! permanently removed its replica. A directory that holds other files, or another node's data, is rejected and left unchanged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::disk::{Disk, DiskLock, temporary_path};
use super::document::{read_document, write_document};
use super::error::StorageError;
use crate::topology::Level;
use crate::topology::ids::{ClusterId, Incarnation, NodeName, ReplicaId, ShardId};

/// The format of a directory that was never raised above the first feature level.
const FORMAT_FIRST: u32 = 1;
/// The format at later feature levels.
const FORMAT_LEVELS: u32 = 2;
const IDENTITY_FILE: &str = "identity";
const LOCK_FILE: &str = "LOCK";
/// The identity of a directory that is being emptied for a new incarnation.
const FORMER_FILE: &str = "former-identity";
/// The start of the name of a folder with a former incarnation's files.
const FORMER_PREFIX: &str = "removed-";

/// A node's data directory, locked for as long as this lives.
#[derive(Debug)]
pub struct DataDir {
    disk: Disk,
    path: PathBuf,
    identity: DirectoryIdentity,
    _lock: DiskLock,
}

/// The identity stored in a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryIdentity {
    format: u32,
    /// The node that the directory belongs to.
    pub node: NodeName,
    /// Generated when the directory is created. A node that lost its disk returns with a new one.
    pub incarnation: Incarnation,
    /// The cluster that the node has joined, if any.
    pub cluster: Option<ClusterId>,
    /// The highest cluster feature level that the node has seen. It is stored before any data of that feature level.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The replicas that were bootstrapped here as initial members of a shard. That never happens twice, even if their data is lost.
    pub bootstrapped: BTreeSet<(ShardId, ReplicaId)>,
}

/// The format version, which is read before the rest of the document is parsed.
#[derive(Deserialize)]
struct Format {
    format: u32,
}

impl DataDir {
    /// Opens this node's directory. A missing or empty directory is initialized with the random incarnation `fresh`.
    pub fn open(disk: &Disk, path: &Path, node: &NodeName, fresh: Incarnation) -> Result<Self, StorageError> {
        // Check before taking the lock, so that a foreign directory is left unchanged.
        inspect(disk, path, node)?;
        disk.create_dir(path)?;
        let lock = disk.lock(&path.join(LOCK_FILE)).map_err(|error| match error {
            StorageError::InUse { .. } => StorageError::InUse { path: path.to_path_buf() },
            error => error,
        })?;
        let identity = match inspect(disk, path, node)? {
            Some(identity) => identity,
            None => {
                move_former_aside(disk, path)?;
                let identity = DirectoryIdentity {
                    format: FORMAT_LEVELS,
                    node: node.clone(),
                    incarnation: fresh,
                    cluster: None,
                    level: Level::OLDEST,
                    bootstrapped: BTreeSet::new(),
                };
                write_document(disk, &path.join(IDENTITY_FILE), &identity)?;
                identity
            }
        };
        // With this file left, a lost identity would look like a directory that was given up.
        if read_document::<Format>(disk, &path.join(FORMER_FILE))?.is_some() {
            disk.remove(&path.join(FORMER_FILE))?;
            disk.sync_dir(path)?;
        }
        Ok(Self { disk: disk.clone(), path: path.to_path_buf(), identity, _lock: lock })
    }

    /// The feature level of a directory, if it has a readable identity. This changes nothing, and needs no lock.
    pub fn stored_level(disk: &Disk, path: &Path) -> Option<Level> {
        read_document::<DirectoryIdentity>(disk, &path.join(IDENTITY_FILE)).ok()?.map(|identity| identity.level)
    }

    /// Makes the next `open` move all files into a folder, and begin a new incarnation. Nothing is deleted.
    pub fn give_up(self) -> Result<(), StorageError> {
        self.disk.rename(&self.path.join(IDENTITY_FILE), &self.path.join(FORMER_FILE))?;
        self.disk.sync_dir(&self.path)
    }

    pub fn identity(&self) -> &DirectoryIdentity {
        &self.identity
    }

    /// Durably sets the cluster. Once it is set, any other cluster is rejected.
    pub fn join_cluster(&mut self, cluster: ClusterId) -> Result<(), StorageError> {
        match self.identity.cluster {
            Some(present) if present == cluster => Ok(()),
            Some(present) => {
                let why = format!("the data directory belongs to cluster {present}, not to {cluster}");
                Err(StorageError::Foreign { path: self.path.clone(), why })
            }
            None => self.replace(DirectoryIdentity { cluster: Some(cluster), ..self.identity.clone() }),
        }
    }

    /// Durably records the cluster's feature level. From then on, earlier releases refuse to open the directory.
    pub fn raise_level(&mut self, level: Level) -> Result<(), StorageError> {
        if level <= self.identity.level {
            return Ok(());
        }
        self.replace(DirectoryIdentity { format: FORMAT_LEVELS, level, ..self.identity.clone() })
    }

    /// Durably records that this replica was bootstrapped here as an initial member of its shard.
    pub fn mark_bootstrapped(&mut self, shard: ShardId, replica: ReplicaId) -> Result<(), StorageError> {
        if self.is_bootstrapped(shard, replica) {
            return Ok(());
        }
        let mut identity = self.identity.clone();
        identity.bootstrapped.insert((shard, replica));
        self.replace(identity)
    }

    /// Durably clears a shard's bootstrap marks. The cluster has removed those replicas, and never reuses their IDs.
    pub fn unmark_bootstrapped(&mut self, shard: ShardId) -> Result<(), StorageError> {
        let mut identity = self.identity.clone();
        identity.bootstrapped.retain(|(of, _)| *of != shard);
        if identity.bootstrapped.len() == self.identity.bootstrapped.len() {
            return Ok(());
        }
        self.replace(identity)
    }

    /// Whether this replica was ever bootstrapped here.
    pub fn is_bootstrapped(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.identity.bootstrapped.contains(&(shard, replica))
    }

    /// Reads a document. `None` if it does not exist.
    pub fn read_document<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StorageError> {
        read_document(&self.disk, &self.path.join(name))
    }

    /// Durably replaces a document.
    pub fn write_document<T: Serialize>(&self, name: &str, value: &T) -> Result<(), StorageError> {
        write_document(&self.disk, &self.path.join(name), value)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn identity_path(&self) -> PathBuf {
        self.path.join(IDENTITY_FILE)
    }

    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    pub fn snapshot_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    pub fn birth(&self, name: &str) -> Option<super::disk::FileBirth> {
        self.disk.birth(&self.path.join(name))
    }

    /// Durably replaces a document with one that holds its own [birth](Self::birth).
    pub fn write_birth(&self, name: &str) -> Result<(), StorageError> {
        self.disk.replace_with(&self.path.join(name), |draft| super::document::encode(&self.disk.birth(draft)))
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    fn replace(&mut self, identity: DirectoryIdentity) -> Result<(), StorageError> {
        write_document(&self.disk, &self.path.join(IDENTITY_FILE), &identity)?;
        self.identity = identity;
        Ok(())
    }
}

/// Empties a directory that was given up. It can be repeated after a crash.
fn move_former_aside(disk: &Disk, path: &Path) -> Result<(), StorageError> {
    let Some(former): Option<DirectoryIdentity> = read_document(disk, &path.join(FORMER_FILE))? else { return Ok(()) };
    let aside = path.join(format!("{FORMER_PREFIX}{}", former.incarnation));
    disk.create_dir(&aside)?;
    for name in disk.list_dir(path)?.unwrap_or_default() {
        if ![LOCK_FILE, FORMER_FILE].contains(&name.as_str()) && !name.starts_with(FORMER_PREFIX) {
            disk.rename(&path.join(&name), &aside.join(&name))?;
        }
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(path)
}

/// Reads a directory's identity and checks that it is this node's. `None` if the directory is unclaimed.
fn inspect(disk: &Disk, path: &Path, node: &NodeName) -> Result<Option<DirectoryIdentity>, StorageError> {
    let foreign = |why: String| Err(StorageError::Foreign { path: path.to_path_buf(), why });
    let names = disk.list_dir(path)?.unwrap_or_default();
    let document = path.join(IDENTITY_FILE);
    if !names.iter().any(|name| name == IDENTITY_FILE) {
        if names.iter().any(|name| name == FORMER_FILE) {
            return Ok(None);
        }
        // Allow what a crash during initialization leaves behind.
        let unfinished = temporary_path(Path::new(IDENTITY_FILE));
        let ours = |name: &String| name == LOCK_FILE || unfinished == Path::new(name);
        return match names.iter().find(|name| !ours(name)) {
            Some(name) => foreign(format!("not a data directory: it holds `{name}` and no `{IDENTITY_FILE}`")),
            None => Ok(None),
        };
    }
    let Some(Format { format }) = read_document(disk, &document)? else { return Ok(None) };
    if ![FORMAT_FIRST, FORMAT_LEVELS].contains(&format) {
        return Err(StorageError::Version { path: document, found: format, known: FORMAT_LEVELS });
    }
    let identity: Option<DirectoryIdentity> = read_document(disk, &document)?;
    match identity {
        Some(identity) if identity.node != *node => {
            foreign(format!("the data directory of node `{}`, not of `{node}`", identity.node))
        }
        Some(identity) if identity.level > Level::NEWEST => {
            let (level, known) = (identity.level, Level::NEWEST);
            foreign(format!(
                "its node belongs to a cluster at level {level}, and this release knows {known}: run a newer one"
            ))
        }
        identity => Ok(identity),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::simulated::SimulatedDisk;

    const DIR: &str = "/data/n1";

    fn open(machine: &SimulatedDisk, name: &str, fresh: u128) -> Result<DataDir, StorageError> {
        DataDir::open(&machine.disk(), Path::new(DIR), &NodeName::new(name), Incarnation(fresh))
    }

    #[test]
    fn what_it_was_told_is_there_after_a_crash() {
        let machine = SimulatedDisk::new(1);
        let mut dir = open(&machine, "n1", 7).unwrap();
        dir.join_cluster(ClusterId(9)).unwrap();
        dir.mark_bootstrapped(ShardId(3), ReplicaId(4)).unwrap();
        dir.write_document("catalog", &vec![1, 2]).unwrap();
        machine.crash();
        let mut dir = open(&machine, "n1", 8).unwrap();
        assert_eq!((dir.identity().incarnation, dir.identity().cluster), (Incarnation(7), Some(ClusterId(9))));
        assert!(dir.is_bootstrapped(ShardId(3), ReplicaId(4)) && !dir.is_bootstrapped(ShardId(3), ReplicaId(5)));
        assert_eq!(dir.read_document("catalog").unwrap(), Some(vec![1, 2]));
        let error = dir.join_cluster(ClusterId(10)).unwrap_err().to_string();
        assert!(error.contains("belongs to cluster 00000000000000000000000000000009, not to"), "{error}");
    }

    #[test]
    fn a_level_is_in_a_format_that_earlier_releases_refuse() {
        let machine = SimulatedDisk::new(1);
        let format = || {
            let document: Option<Format> = read_document(&machine.disk(), &Path::new(DIR).join(IDENTITY_FILE)).unwrap();
            document.unwrap().format
        };
        let mut dir = open(&machine, "n1", 7).unwrap();
        dir.raise_level(Level::NEWEST).unwrap();
        assert_eq!(format(), 2);
        drop(dir);
        machine.crash();
        let mut dir = open(&machine, "n1", 8).unwrap();
        dir.raise_level(Level::OLDEST).unwrap();
        assert_eq!((dir.identity().level, dir.identity().incarnation), (Level::NEWEST, Incarnation(7)));
        dir.raise_level(Level(Level::NEWEST.0 + 1)).unwrap();
        drop(dir);
        let error = open(&machine, "n1", 8).unwrap_err().to_string();
        assert!(error.contains("run a newer one"), "{error}");
    }

    #[test]
    fn a_crash_while_it_is_made_leaves_a_directory_that_can_be_made_again() {
        for seed in 0..100 {
            let machine = SimulatedDisk::new(seed);
            machine.stop(1 + seed % 10);
            let first = open(&machine, "n1", 7).map(|dir| dir.identity().incarnation);
            machine.crash();
            let second = open(&machine, "n1", 8).unwrap().identity().incarnation;
            assert!(second == Incarnation(7) || first.is_err(), "seed {seed}");
        }
    }

    #[test]
    fn a_directory_of_others_is_refused_and_left_alone() {
        let machine = SimulatedDisk::new(1);
        drop(open(&machine, "n1", 7).unwrap());
        let before = machine.operations();
        let error = open(&machine, "n2", 8).unwrap_err().to_string();
        assert_eq!(error, "/data/n1: the data directory of node `n1`, not of `n2`");
        assert_eq!(machine.operations(), before);

        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        disk.create_dir(Path::new(DIR)).unwrap();
        disk.create(&Path::new(DIR).join("photo.jpg")).unwrap();
        let before = machine.operations();
        let error = open(&machine, "n1", 7).unwrap_err().to_string();
        assert_eq!(error, "/data/n1: not a data directory: it holds `photo.jpg` and no `identity`");
        assert_eq!(machine.operations(), before);
    }

    #[test]
    fn a_new_directory_may_hold_what_a_file_server_adds() {
        let machine = SimulatedDisk::new(1);
        for name in [".snapshot", ".zfs", "lost+found", "@eaDir", "#recycle", ".DS_Store", ".nfs0001", "$Recycle.Bin"] {
            machine.disk().create_dir(&Path::new(DIR).join(name)).unwrap();
        }
        assert_eq!(open(&machine, "n1", 7).unwrap().identity().incarnation, Incarnation(7));
    }

    #[test]
    fn it_has_one_owner_at_a_time() {
        let machine = SimulatedDisk::new(1);
        let held = open(&machine, "n1", 7).unwrap();
        let error = open(&machine, "n1", 7).unwrap_err().to_string();
        assert_eq!(error, "/data/n1: in use by another process");
        drop(held);
        open(&machine, "n1", 7).unwrap();
    }

    #[test]
    fn on_the_real_disk_it_is_for_its_owner_alone() {
        use std::os::unix::fs::PermissionsExt;
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("new/n1");
        let open = || DataDir::open(&Disk::system(), &path, &NodeName::new("n1"), Incarnation(7));
        let held = open().unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        assert!(matches!(open(), Err(StorageError::InUse { .. })));
        drop(held);
        std::fs::write(path.join("identity"), "{}").unwrap();
        let error = open().unwrap_err().to_string();
        assert!(error.ends_with("n1/identity: damaged at byte 0: the checksum of the document"), "{error}");
    }
}
