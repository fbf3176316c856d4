//! Edits of a file with `[placement]`, in which a shard may have no table, and conversions to and from such a file.

use toml_edit::{ArrayOfTables, Item, Table};

use super::edit::{Document, EditError, set};
use super::placement::{PlacementConfig, REPAIR_AFTER_MS_DEFAULT};
use super::{CATALOG_NAME, ShardConfig, ShardSettings, ShardsConfig};
use crate::topology::{Catalog, NodeName, ShardName};

const PLACEMENT: &str = "placement";

impl Document {
    pub(super) fn set_placement(&mut self, key: &str, number: usize) -> Result<(), EditError> {
        match self.0.get_mut(PLACEMENT) {
            Some(Item::Table(table)) => set(table, key, (number as i64).into()),
            Some(_) => return Err(EditError::Form(PLACEMENT)),
            None => return Err(EditError::Missing("table", "[placement]".to_owned())),
        }
        Ok(())
    }

    /// Gives a shard that only the catalog knows a table.
    pub(super) fn list(
        &mut self,
        file: &ShardsConfig,
        catalog: Option<&Catalog>,
        name: &ShardName,
    ) -> Result<(), EditError> {
        if !unlisted(file, catalog).any(|other| other == name) {
            return Ok(());
        }
        self.add_shard(&ShardConfig { name: name.clone(), nodes: Vec::new(), settings: ShardSettings::of_weight(1) })?;
        // The cluster may have added shards. `shards` must count all tables, and show that there are others.
        let needed = open_count(file, catalog).min(self.shard_tables()?.len() + 1);
        if needed > file.shard_count() { self.set_placement("shards", needed) } else { Ok(()) }
    }

    pub(super) fn add_counted(
        &mut self,
        file: &ShardsConfig,
        catalog: Option<&Catalog>,
        shard: &ShardConfig,
    ) -> Result<(), EditError> {
        let count = open_count(file, catalog) + 1;
        if max_shards(file).is_some_and(|most| most < count) {
            self.set_placement("max_shards", count)?;
        }
        self.set_placement("shards", file.shard_count() + 1)?;
        self.add_shard(shard)
    }

    pub(super) fn remove_counted(
        &mut self,
        file: &ShardsConfig,
        catalog: Option<&Catalog>,
        name: &ShardName,
    ) -> Result<(), EditError> {
        let mut later = unlisted(file, catalog).skip_while(|other| *other != name);
        if later.next().is_none() {
            self.remove("shard", name.as_str())?;
        }
        let count = open_count(file, catalog) - 1;
        let mut counted = file.shard_count();
        // A lower count closes the newest shard without a table, so all newer ones get tables.
        for newer in later {
            self.list(file, catalog, newer)?;
            counted = counted.max(self.shard_tables()?.len() + 1);
        }
        // Only `max_shards` closes a shard above `shards`.
        if max_shards(file).is_some() {
            catalog.ok_or(EditError::NoCluster)?;
            self.set_placement("max_shards", count)?;
        }
        self.set_placement("shards", counted.min(count))
    }

    /// Writes down where these groups are now. Without names, it does so for all, and removes the keys of automatic placement
    /// if `unpin` would restore them.
    pub(super) fn pin(
        &mut self,
        file: &ShardsConfig,
        catalog: Option<&Catalog>,
        names: &[ShardName],
    ) -> Result<(), EditError> {
        let known = catalog.ok_or(EditError::NoCluster)?;
        let all = known.shards.iter().filter(|shard| !shard.closing).map(|shard| &shard.name);
        for name in names.iter().chain(all.filter(|_| names.is_empty())) {
            let shard = known.shard_named(name).ok_or_else(|| EditError::Missing("shard", name.to_string()))?;
            if shard.settings.automatic_voters.is_some() {
                let nodes: Vec<NodeName> = shard.replicas.iter().map(|replica| replica.node.clone()).collect();
                self.list(file, catalog, name)?;
                self.set_nodes(name.as_str(), &nodes)?;
            }
        }
        if names.is_empty() && has_only_defaults(file, known) {
            self.0.remove(PLACEMENT);
            self.tables("node")?.iter_mut().for_each(|node| drop(node.remove("capacity")));
        }
        Ok(())
    }

    /// Leaves these groups to the cluster, each with its number of replicas. Without names, it does so for all.
    pub(super) fn unpin(
        &mut self,
        file: &ShardsConfig,
        catalog: Option<&Catalog>,
        names: &[ShardName],
    ) -> Result<(), EditError> {
        let is_known = |name: &ShardName| {
            name.as_str() == CATALOG_NAME || file.shard(name).is_some() || unlisted(file, catalog).any(|it| it == name)
        };
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(EditError::Missing("shard", name.to_string()));
        }
        let is_named = |name: &str| names.is_empty() || names.iter().any(|other| other.as_str() == name);
        let replicas = file
            .placement
            .map_or_else(|| most_usual(file.shards.iter().map(|it| it.nodes.len())), |placement| placement.replicas);
        if file.placement.is_none() {
            let mut table = Table::new();
            // Before all other tables.
            table.set_position(Some(0));
            self.0.insert(PLACEMENT, Item::Table(table));
            self.set_placement("shards", file.shards.len())?;
            self.set_placement("replicas", replicas)?;
        }
        for shard in file.shards.iter().filter(|shard| !shard.nodes.is_empty() && is_named(shard.name.as_str())) {
            let table = self.table("shard", shard.name.as_str())?;
            table.remove("nodes");
            if shard.nodes.len() != replicas {
                set(table, "replicas", (shard.nodes.len() as i64).into());
            }
            // A cluster that has yet to be created would give a shard without a table another name.
            if table.len() == 1 && catalog.is_some() {
                self.remove("shard", shard.name.as_str())?;
            }
        }
        if is_named(CATALOG_NAME) {
            self.0.remove(CATALOG_NAME);
        } else if let (None, None, Some(known)) = (file.placement, &file.catalog_nodes, catalog) {
            self.set_nodes(CATALOG_NAME, &known.catalog_nodes(file))?;
        }
        Ok(())
    }

    /// The `[[shard]]` tables, of which a file with `[placement]` may have none yet.
    pub(super) fn shard_tables(&mut self) -> Result<&mut ArrayOfTables, EditError> {
        self.0.entry("shard").or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
        self.tables("shard")
    }
}

/// The open shards without a table, oldest first.
pub(super) fn unlisted<'a>(
    file: &'a ShardsConfig,
    catalog: Option<&'a Catalog>,
) -> impl Iterator<Item = &'a ShardName> {
    let shards = catalog.filter(|_| file.placement.is_some()).into_iter().flat_map(Catalog::data_shards);
    shards.filter(|shard| !shard.closing && file.shard(&shard.name).is_none()).map(|shard| &shard.name)
}

fn max_shards(file: &ShardsConfig) -> Option<usize> {
    file.placement?.max_shards
}

/// The number of shards that the file stands for, with those that the cluster has added.
fn open_count(file: &ShardsConfig, catalog: Option<&Catalog>) -> usize {
    catalog.map_or_else(|| file.shard_count(), |catalog| catalog.wanted_shards(file).len())
}

/// Whether the file's keys of automatic placement say nothing beyond their defaults and the present replicas.
fn has_only_defaults(file: &ShardsConfig, catalog: &Catalog) -> bool {
    let replicas = most_usual(catalog.data_shards().iter().filter(|it| !it.closing).map(|it| it.replicas.len()));
    let is_default = |it: PlacementConfig| {
        !it.is_measured() && it.replicas == replicas && it.repair_after_ms == Some(REPAIR_AFTER_MS_DEFAULT)
    };
    file.placement.is_none_or(is_default) && file.nodes.iter().all(|node| node.capacity == 1)
}

/// The number of replicas that most shards have.
fn most_usual(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max_by_key(|count| (counts.clone().filter(|other| other == count).count(), *count)).unwrap_or(1)
}
