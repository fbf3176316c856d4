//! The problems of a Tarantool group, for `pontoon status`.

use super::troubles::Trouble;
use crate::protocol::reports::vitals::TroubleKind;
use crate::status::groups::GroupStatus;

pub fn troubles_of(group: &GroupStatus) -> Vec<Trouble> {
    let name = &group.share.name;
    let mut troubles = Vec::new();
    for server in &group.servers_seen {
        let Some(problem) = &server.problem else { continue };
        let advice = match server.role {
            None => "if it is down, start it as read-only. The user in [tarantool] needs `execute` on box.info",
            Some(_) if group.leader.is_some() => "check its box.info.replication, and its address in the file",
            Some(_) => continue,
        };
        let says = format!("server {} of shard {name} is not used: {problem}", server.addr);
        troubles.push(Trouble::new(TroubleKind::ProcessGone, &server.addr, says, advice));
    }
    if let Some(problem) = &group.problem {
        let advice = "wait for the election, if the group has elections; otherwise make exactly one server writable";
        troubles.push(Trouble::new(TroubleKind::ShardWithoutLeader, name, format!("shard {name}: {problem}"), advice));
    } else if group.servers_seen.len() > 1
        && group.servers_seen.iter().filter(|server| server.problem.is_none()).count() == 1
    {
        let says = format!("one more failure stops shard {name}: no replica follows its leader");
        troubles.push(Trouble::new(TroubleKind::OneFailureLeft, name, says, "start or repair its replicas"));
    }
    troubles
}
