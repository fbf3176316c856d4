//! Leader discovery: determines a group's leader from what its servers and sentinels report. Does no I/O.
//!
//! The proxy never elects a leader. It only recognizes one, and prefers no leader to a wrong one. A recognized leader is kept until it
//! reports another role, becomes unreachable, or is silent while another server claims leadership. So a restarted old leader with an
//! outdated view cannot displace the new one.

use crate::protocol::resp::reply_scan::{array, bulk, integer};
use crate::topology::address::join_host_port;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    Leader {
        /// The number of connected replicas.
        replicas: usize,
    },
    Replica {
        /// Whether it is currently replicating from its leader.
        connected: bool,
    },
}

impl ServerRole {
    pub fn parse(reply: &[u8]) -> Option<Self> {
        let fields = array(reply)?;
        match bulk(fields.first()?)? {
            b"master" => {
                integer(fields.get(1)?)?;
                Some(Self::Leader { replicas: array(fields.get(2)?)?.len() })
            }
            b"slave" | b"replica" => Some(Self::Replica { connected: bulk(fields.get(3)?)? == b"connected" }),
            _ => None,
        }
    }
}

/// The server that a sentinel reports as the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedServer {
    /// `host:port`, as the sentinel reaches it.
    pub addr: String,
    /// The server's run ID, if the sentinel knows it.
    pub run: Option<String>,
}

impl NamedServer {
    /// Parses a sentinel's replies to `SENTINEL GET-MASTER-ADDR-BY-NAME` (`leads`) and `SENTINEL MASTER` (`known`).
    pub fn parse(leads: &[u8], known: &[u8]) -> Option<Self> {
        let [host, port] = &texts(leads)?[..] else { return None };
        let known = texts(known).unwrap_or_default();
        let value = |name: &str| known.as_chunks::<2>().0.iter().find(|pair| pair[0] == name).map(|pair| pair[1]);
        // During a failover, one reply may describe the new leader and the other the old one.
        let is_same = value("ip") == Some(host) && value("port") == Some(port);
        let run = value("runid").filter(|run| is_same && !run.is_empty());
        Some(Self { addr: join_host_port(host, port), run: run.map(str::to_owned) })
    }

    /// Whether this is the given server. The run ID identifies a server that is known under different addresses.
    pub fn means(&self, addr: &str, run: Option<&str>) -> bool {
        self.addr == addr || run.is_some() && self.run.as_deref() == run
    }
}

/// Extracts a server's unique run ID from the reply to `INFO server`.
pub fn run_of_info(reply: &[u8]) -> Option<String> {
    id_of_info(reply, "run_id:")
}

/// Extracts a server's replication ID from the reply to `INFO`.
pub fn history_of_info(reply: &[u8]) -> Option<String> {
    id_of_info(reply, "master_replid:")
}

fn id_of_info(reply: &[u8], field: &str) -> Option<String> {
    // In RESP3, the reply is a verbatim string.
    let text = std::str::from_utf8(reply).ok().filter(|text| text.starts_with(['$', '=']))?;
    let run = text.lines().find_map(|line| line.trim_end().strip_prefix(field))?;
    // Zeros identify no server.
    Some(run.to_owned()).filter(|run| run.bytes().any(|digit| digit != b'0'))
}

/// The strings of an array, or `None` if it contains anything else.
fn texts(reply: &[u8]) -> Option<Vec<&str>> {
    array(reply)?.into_iter().map(|text| std::str::from_utf8(bulk(text)?).ok()).collect()
}

/// What leader discovery knows about one server.
#[derive(Clone, Debug)]
pub struct Seen {
    pub server: usize,
    /// Its last reported role, if that is still valid.
    pub role: Option<ServerRole>,
    /// Whether it is connected but not responding.
    pub silent: bool,
    /// How many sentinels report it as the leader. `None` if there are no sentinels, or none has responded recently.
    pub votes: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    Leader(usize),
    None,
    /// Several servers claim leadership, and nothing breaks the tie.
    Several(Vec<usize>),
}

/// Chooses the leader of a group. `current` is the one that was chosen last.
pub fn choose(servers: &[Seen], current: Option<usize>) -> Choice {
    let claims = |seen: &&Seen| matches!(seen.role, Some(ServerRole::Leader { .. }));
    let claiming: Vec<&Seen> = servers.iter().filter(claims).collect();
    let heard: Vec<&Seen> = claiming.iter().copied().filter(|seen| !seen.silent).collect();
    if let Some(most) = servers.iter().filter_map(|seen| seen.votes).max() {
        let named = claiming.iter().filter(|seen| most > 0 && seen.votes == Some(most));
        let named: Vec<usize> = named.map(|seen| seen.server).collect();
        return match named[..] {
            [] => Choice::None,
            [leader] => Choice::Leader(leader),
            _ => current.filter(|current| named.contains(current)).map_or(Choice::Several(named), Choice::Leader),
        };
    }
    let stays = claiming.iter().find(|seen| Some(seen.server) == current);
    if let Some(stays) = stays
        && (!stays.silent || heard.is_empty())
    {
        return Choice::Leader(stays.server);
    }
    let followers = |seen: &Seen| match seen.role {
        Some(ServerRole::Leader { replicas }) => replicas,
        _ => 0,
    };
    let candidates = if heard.is_empty() { &claiming } else { &heard };
    let most = candidates.iter().map(|seen| followers(seen)).max();
    let most: Vec<usize> =
        candidates.iter().filter(|seen| Some(followers(seen)) == most).map(|seen| seen.server).collect();
    match most[..] {
        [] => Choice::None,
        [leader] => Choice::Leader(leader),
        _ => Choice::Several(most),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_read() {
        let leader = b"*3\r\n$6\r\nmaster\r\n:314\r\n*1\r\n*3\r\n$9\r\n127.0.0.1\r\n$4\r\n9001\r\n$3\r\n314\r\n";
        assert_eq!(ServerRole::parse(leader), Some(ServerRole::Leader { replicas: 1 }));
        let replica = |state: &str| {
            let text =
                format!("*5\r\n$5\r\nslave\r\n$9\r\n127.0.0.1\r\n:9000\r\n${}\r\n{state}\r\n:314\r\n", state.len());
            ServerRole::parse(text.as_bytes())
        };
        assert_eq!(replica("connected"), Some(ServerRole::Replica { connected: true }));
        assert_eq!(replica("connecting"), Some(ServerRole::Replica { connected: false }));
        for other in ["*2\r\n$8\r\nsentinel\r\n*0\r\n", "-NOAUTH no\r\n", "*0\r\n", "*1\r\n$6\r\nmaster\r\n", "+OK\r\n"]
        {
            assert_eq!(ServerRole::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn a_server_is_meant_by_its_address_or_by_its_run() {
        let array = |words: &[&str]| {
            let words = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
            format!("*{}\r\n{}", words.len(), words.collect::<String>()).into_bytes()
        };
        let named = |leads: &[&str], known: &[&str]| NamedServer::parse(&array(leads), &array(known));
        let known = ["name", "m", "ip", "10.0.0.1", "port", "7000", "runid", "abc"];
        let both = named(&["10.0.0.1", "7000"], &known).unwrap();
        assert_eq!((both.addr.as_str(), both.run.as_deref()), ("10.0.0.1:7000", Some("abc")));
        assert!(both.means("10.0.0.1:7000", None) && both.means("redis-a:7000", Some("abc")));
        assert!(!both.means("redis-a:7000", None) && !both.means("redis-a:7000", Some("def")));
        let next = named(&["10.0.0.2", "7000"], &known).unwrap();
        assert_eq!(next.run, None, "that is the old leader's");
        assert!(!next.means("redis-a:7000", None));
        assert_eq!(NamedServer::parse(&array(&["::1", "7"]), b"-ERR unknown command\r\n").unwrap().addr, "[::1]:7");
        assert_eq!(NamedServer::parse(b"*-1\r\n", b"-ERR No such master with that name\r\n"), None);
        let info = "# Server\r\nredis_version:7.0.15\r\nrun_id:abc\r\ntcp_port:7000\r\n";
        assert_eq!(run_of_info(format!("${}\r\n{info}\r\n", info.len()).as_bytes()).as_deref(), Some("abc"));
        assert_eq!(run_of_info(format!("={}\r\ntxt:{info}\r\n", info.len() + 4).as_bytes()).as_deref(), Some("abc"));
        assert_eq!(run_of_info(b"-NOPERM no\r\n"), None);
    }

    /// A server per word: `l2` leads two replicas, `r` is a replica, `?` is unknown; behind it `s` for silent, `v1` for votes.
    fn choice(words: &str, current: Option<usize>) -> Choice {
        let seen = words.split(' ').enumerate().map(|(server, word)| {
            let (word, votes) = word.split_once('v').map_or((word, None), |(word, votes)| (word, votes.parse().ok()));
            let silent = word.ends_with('s');
            let word = word.trim_end_matches('s');
            let role = match word.as_bytes()[0] {
                b'l' => Some(ServerRole::Leader { replicas: word[1..].parse().unwrap_or(0) }),
                b'r' => Some(ServerRole::Replica { connected: true }),
                _ => None,
            };
            Seen { server, role, silent, votes }
        });
        choose(&seen.collect::<Vec<_>>(), current)
    }

    #[test]
    fn one_that_leads_is_chosen_and_stays() {
        assert_eq!(choice("r l r", None), Choice::Leader(1));
        assert_eq!(choice("? r", None), Choice::None);
        assert_eq!(choice("l0 l2", None), Choice::Leader(1), "who has replicas");
        assert_eq!(choice("l0 l0 r", None), Choice::Several(vec![0, 1]), "nobody rather than a wrong one");
        assert_eq!(choice("l0 l2", Some(0)), Choice::Leader(0), "it leads still");
        assert_eq!(choice("? l0", Some(0)), Choice::Leader(1), "it is gone");
        assert_eq!(choice("l0s r", Some(0)), Choice::Leader(0), "slow is not gone");
        assert_eq!(choice("l0s l0", Some(0)), Choice::Leader(1), "it does not answer, and another one leads");
    }

    #[test]
    fn sentinels_name_one_that_must_lead_itself() {
        assert_eq!(choice("l0v0 l0v2", Some(0)), Choice::Leader(1));
        assert_eq!(choice("l0v0 rv2", Some(0)), Choice::None, "it does not know yet");
        assert_eq!(choice("l0v0 rv0", Some(0)), Choice::None, "they name somebody else");
        assert_eq!(choice("l0v1 l0v1", Some(0)), Choice::Leader(0));
        assert_eq!(choice("l0v1 l0v1", None), Choice::Several(vec![0, 1]));
    }
}
