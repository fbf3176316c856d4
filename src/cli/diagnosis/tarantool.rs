//! The problems of a Tarantool group, for `pontoon status`.

use super::troubles::Trouble;
use crate::cli::status::groups::GroupStatus;
use crate::protocol::reports::vitals::TroubleKind;

const IF_STARTING: &str = "wait until it has started. If that does not end, check that the application's file returns";

pub fn troubles_of(group: &GroupStatus) -> Vec<Trouble> {
    let name = &group.share.name;
    let elections = || group.servers_seen.iter().filter_map(|server| server.election.as_ref());
    let has_elections = elections().any(|election| election.is_enabled && !election.is_foreign);
    let leads_alone = group.leader.is_some() && elections().any(|election| election.is_alone && !election.is_foreign);
    let how_to_start = if leads_alone {
        "after checking that the leader has the group's data, because the leader's replica set has no other member"
    } else if has_elections {
        "with its usual configuration"
    } else if group.servers_seen.iter().any(|server| server.role.is_some()) {
        "as read-only"
    } else {
        "again, but make only one server writable if the group has no elections"
    };
    let if_silent =
        format!("if it is down, start it {how_to_start}. The user in [tarantool] needs `execute` on box.info");
    let mut troubles = Vec::new();
    for server in &group.servers_seen {
        let Some(problem) = &server.problem else { continue };
        let advice = match server.role {
            None => &if_silent,
            Some(_) if server.election.as_ref().is_some_and(|election| election.is_foreign) => {
                "check which servers have the group's data. Remove the others from the file, or let them join those as new replicas"
            }
            Some(_) if server.election.as_ref().is_some_and(|election| election.is_starting) => IF_STARTING,
            Some(_) if group.leader.is_some() => "check its box.info.replication, and its address in the file",
            Some(_) => continue,
        };
        let says = format!("server {} of shard {name} is not used: {problem}", server.addr);
        troubles.push(Trouble::new(TroubleKind::ProcessGone, &server.addr, says, advice));
    }
    if let Some(problem) = &group.problem {
        let advice = if elections().any(|election| election.is_tied) {
            "find the servers with the group's data, and remove the others from the file"
        } else if elections().any(|election| election.is_starting) {
            IF_STARTING
        } else if has_elections {
            "wait for the election, which needs a majority of the servers. If its winner has `read_only` set, turn that off"
        } else {
            "wait for the election, if the group has elections; otherwise make exactly one server writable"
        };
        troubles.push(Trouble::new(TroubleKind::ShardWithoutLeader, name, format!("shard {name}: {problem}"), advice));
    } else if group.servers_seen.len() > 1
        && group.servers_seen.iter().filter(|server| server.problem.is_none()).count() == 1
    {
        let says = format!("one more failure stops shard {name}: no replica follows its leader");
        troubles.push(Trouble::new(TroubleKind::OneFailureLeft, name, says, "start or repair its replicas"));
    }
    troubles
}
