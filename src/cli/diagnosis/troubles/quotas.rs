//! Databases that are near their quotas.

use super::Trouble;
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::status::databases::{AllowanceUse, DatabaseStatus};
use crate::protocol::prose::size;
use crate::protocol::reports::vitals::TroubleKind;

const WARNING_PERCENT: u64 = 90;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    DatabaseStatus::all(facts.gathered).iter().filter_map(quota_fills).collect()
}

fn quota_fills(database: &DatabaseStatus) -> Option<Trouble> {
    let AllowanceUse { shard, bytes, allowance_bytes } =
        database.fullest.as_ref().filter(|it| it.percent() >= WARNING_PERCENT)?;
    let about = format!("database {}", database.number);
    let part = if database.shard.is_some() { "its quota".to_owned() } else { format!("its quota in shard {shard}") };
    let used = format!("{} of {}", size(*bytes), size(*allowance_bytes));
    let says = if bytes >= allowance_bytes {
        format!("{about} has reached {part}, {used}: writes that add data are refused")
    } else {
        format!("{about} is near {part}, {used}")
    };
    let advice = "delete some of its keys, or raise its `quota` in [memory]; recovery is automatic";
    Some(Trouble::new(TroubleKind::QuotaFills, about, says, advice))
}
