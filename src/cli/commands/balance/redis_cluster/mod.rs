//! `pontoon balance --redis-cluster HOST:PORT`: spreads the masters of a real Redis Cluster over its hosts.
//!
//! A master can only swap roles with one of its replicas, through `CLUSTER FAILOVER` on the replica: the master pauses its clients, the
//! replica catches up and is elected, and the old master becomes its replica. Failovers run one at a time. The next one is planned once
//! all instances know of the previous one. The command stops at the first failover that fails.
//!
//! No master is moved while slots are migrating, because a failover would abort the migration.

mod migrations;
mod view;

use std::time::Duration;

use super::conclude;
use crate::cli::args::BalanceArgs;
use crate::cli::print;
use crate::cli::status::balance::{BalanceView, TransferOutcome, TransferView};
use crate::cluster::security::tls_client;
use crate::net::resp_client::{Endpoint, Limits, RespConnection, reason};
use crate::net::{Clock, concurrently};
use crate::storage::text_file::read_password;
use crate::topology::HostPort;
use crate::topology::balance::{Placement, Situation, Transfer, Weigh};
use view::{ClusterView, InstanceReport, parse_nodes, parse_replication};

/// The polling interval during a failover.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// By this time a replica has abandoned an unsuccessful failover, so the command is retried.
const ASK_AGAIN: Duration = Duration::from_secs(6);
const LIMITS: Limits = Limits {
    connect: Duration::from_secs(1),
    silence: Duration::from_secs(5),
    reply_time: Duration::from_secs(5),
    // Many times the size of `CLUSTER NODES` for a thousand instances.
    reply_bytes: 16 << 20,
};

/// Spreads masters.
pub async fn run(args: &BalanceArgs, seed: &HostPort) -> anyhow::Result<()> {
    let saved = args.password_file.as_deref().map(read_password).transpose().map_err(anyhow::Error::msg)?;
    let password = saved.or_else(|| args.password.clone().map(Vec::from));
    let login =
        password.into_iter().flat_map(|password| args.username.clone().map(Vec::from).into_iter().chain([password]));
    let address = seed.to_string();
    let tls = args.redis_tls.as_deref().map(|directory| tls_client(&address, Some(directory))).transpose()?;
    let seed = Endpoint { address, login: login.collect(), tls, limits: LIMITS };
    let failover = Failovers { seed, timeout: Duration::from_millis(args.timeout_ms), clock: Clock::system() };
    let plan = failover.look().await.map_err(anyhow::Error::msg)?;
    let mut shown = BalanceView::of(&plan.situation, &plan.placement, Weigh::Leaders);
    if !args.output.json {
        print(&shown.text())?;
    }
    let stopped = if args.dry_run {
        None
    } else {
        shown.transfers.clear();
        failover.carry_out(plan, &mut shown.transfers, args.output.json).await?
    };
    conclude(args, &shown, stopped, "masters")
}

/// The observed cluster state and the transfers planned from it.
struct Plan {
    situation: Situation,
    ids: Vec<String>,
    placement: Placement,
}

struct Failovers {
    seed: Endpoint,
    timeout: Duration,
    clock: Clock,
}

impl Failovers {
    async fn look(&self) -> Result<Plan, String> {
        let view = self.view().await?;
        let (situation, ids) = view.situation();
        let placement = Placement::of(&situation, Weigh::Leaders);
        Ok(Plan { situation, ids, placement })
    }

    /// Discovers all instances through the seed, then queries each of them.
    async fn view(&self) -> Result<ClusterView, String> {
        let first = ask(self.seed.clone()).await.map_err(|error| format!("{}: {error}", self.seed.address))?;
        let others =
            concurrently(first.nodes.iter().map(|instance| ask(self.seed.at(&instance.addr()))).collect()).await;
        // An instance that does not answer is shown as silent.
        Ok(ClusterView::of([first].into_iter().chain(others.into_iter().flatten()).collect()))
    }

    /// Executes the failovers one at a time. Returns the reason if it stopped early.
    async fn carry_out(
        &self,
        mut plan: Plan,
        done: &mut Vec<TransferView>,
        is_quiet: bool,
    ) -> anyhow::Result<Option<String>> {
        let planned = plan.placement.transfers.len();
        while let Some(transfer) = plan.placement.transfers.first().copied() {
            // Needing more transfers than planned means that something else is undoing them.
            if done.len() >= planned {
                return Ok(Some("masters are changing unexpectedly: is another tool running failovers?".to_owned()));
            }
            let began = self.clock.now();
            let mut shown = TransferView::planned(&plan.situation, transfer);
            let failed = self.fail_over(&plan, transfer).await.err();
            shown.took_ms = Some(self.clock.now().since(began).as_millis() as u64);
            shown.outcome = failed.clone().map_or(TransferOutcome::Done, TransferOutcome::Failed);
            if !is_quiet {
                print(&shown.text())?;
            }
            done.push(shown.clone());
            if let Some(reason) = failed {
                return Ok(Some(format!("the failover of {} to {}: {reason}", shown.from, shown.to)));
            }
            plan = self.look().await.map_err(anyhow::Error::msg)?;
        }
        Ok(super::unknown_leader(&plan.situation))
    }

    /// Swaps a master with its replica, and waits until all instances agree.
    async fn fail_over(&self, plan: &Plan, transfer: Transfer) -> Result<(), String> {
        let (old, new) = (&plan.ids[transfer.from], &plan.ids[transfer.to]);
        let replica = self.seed.at(&plan.situation.candidates[transfer.to].name);
        let request = || replica.clone().run(|connection| connection.ask(&["CLUSTER", "FAILOVER"]));
        request().await.map_err(|error| reason(&error))?;
        let began = self.clock.now();
        let mut asked = began;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.clock.now().since(asked) >= ASK_AGAIN {
                // Voters that voted recently refuse to vote again, and the replica gives up. If it is the master by now, the retry fails.
                asked = self.clock.now();
                let _ = request().await;
            }
            let missing = match self.view().await {
                Ok(view) => view.missing(old, new),
                Err(error) => Some(error),
            };
            match missing {
                None => return Ok(()),
                Some(reason) if self.clock.now().since(began) >= self.timeout => {
                    return Err(format!("{reason} after {} ms", self.timeout.as_millis()));
                }
                Some(_) => {}
            }
        }
    }
}

async fn ask(instance: Endpoint) -> Result<InstanceReport, String> {
    let address = instance.address.clone();
    let query = move |connection: &mut RespConnection| {
        let nodes = connection.ask(&["CLUSTER", "NODES"])?.into_text()?;
        let nodes = parse_nodes(&nodes, &address).map_err(anyhow::Error::msg)?;
        let replication = parse_replication(&connection.ask(&["INFO", "replication"])?.into_text()?);
        let mut raw = |words: &[&str]| {
            connection.push(words);
            connection.flush().and_then(|()| connection.raw_reply())
        };
        let (info, valkey) = (raw(&["CLUSTER", "INFO"])?, raw(&["CLUSTER", "GETSLOTMIGRATIONS"])?);
        let redis = raw(&["CLUSTER", "MIGRATION", "STATUS", "ALL"])?;
        Ok(InstanceReport { nodes, replication, moves: migrations::moving(&info, &[&valkey, &redis]) })
    };
    instance.run(query).await.map_err(|error| match reason(&error) {
        refusal if ["NOAUTH", "WRONGPASS", "NOPERM"].iter().any(|code| refusal.starts_with(code)) => {
            format!("{refusal} (log in with --password or PONTOON_REDIS_PASSWORD, and --username)")
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// The host of an instance. Each host has two.
    fn host(at: usize) -> std::net::Ipv4Addr {
        std::net::Ipv4Addr::new(127, 0, 0, (at / 2) as u8)
    }

    /// Starts a mock cluster. `answers` has its replies to commands other than `CLUSTER NODES` and `INFO replication`.
    fn cluster(answers: Vec<(&'static str, &'static str)>) -> Failovers {
        let listeners: Vec<TcpListener> = (2..6).map(|at| TcpListener::bind((host(at), 0)).unwrap()).collect();
        let ports: Vec<u16> = listeners.iter().map(|listener| listener.local_addr().unwrap().port()).collect();
        for (me, listener) in listeners.into_iter().enumerate() {
            let (ports, answers) = (ports.clone(), answers.clone());
            std::thread::spawn(move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok);
                    while let Some(count) = lines.next() {
                        let count: usize = count[1..].parse().unwrap();
                        let words: Vec<String> = (0..count).filter_map(|_| lines.nth(1)).collect();
                        let reply = answer(&words.join(" "), me, &ports, &answers);
                        (&stream).write_all(reply.as_bytes()).unwrap();
                    }
                }
            });
        }
        let timeout = Duration::from_secs(60);
        let limits = Limits { connect: timeout, silence: timeout, reply_time: timeout, ..LIMITS };
        let seed = Endpoint { address: format!("127.0.0.1:{}", ports[0]), login: Vec::new(), tls: None, limits };
        Failovers { seed, timeout, clock: Clock::system() }
    }

    /// Both masters are on the first host, and their replicas on the second.
    fn answer(line: &str, me: usize, ports: &[u16], answers: &[(&str, &str)]) -> String {
        let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
        let nodes = [("a", 1, "-", " 0-8191"), ("b", 1, "-", " 8192-16383"), ("c", 2, "a", ""), ("d", 2, "b", "")];
        let node = |(at, (id, host, master, slots)): (usize, &(&str, u8, &str, &str))| {
            let (myself, role) =
                (if at == me { "myself," } else { "" }, if *master == "-" { "master" } else { "slave" });
            let port = ports[at];
            format!("{id} 127.0.0.{host}:{port}@1 {myself}{role} {master} 0 0 1 connected{slots}\n")
        };
        match line {
            "CLUSTER NODES" => bulk(&nodes.iter().enumerate().map(node).collect::<String>()),
            "INFO replication" if me < 2 => bulk("role:master\r\nmaster_repl_offset:7\r\n"),
            "INFO replication" => {
                bulk("role:slave\r\nmaster_link_status:up\r\nmaster_sync_in_progress:0\r\nslave_repl_offset:7\r\n")
            }
            _ => match answers.iter().find(|(asked, _)| *asked == line) {
                Some((_, reply)) => (*reply).to_owned(),
                None => "-ERR unknown subcommand. Try CLUSTER HELP.\r\n".to_owned(),
            },
        }
    }

    #[tokio::test]
    async fn masters_stay_while_slots_move_in_the_ways_of_newer_clusters() {
        let planned = async |answers| {
            let plan = cluster(answers).look().await.unwrap();
            (plan.placement.transfers.len(), plan.situation.shards[1].held.clone().unwrap_or_default())
        };
        assert_eq!(planned(vec![]).await, (1, String::new()));
        let idle = "$37\r\ncluster_slot_migration_active_tasks:0\r\n";
        let done = "*1\r\n*4\r\n$5\r\nstate\r\n$7\r\nsuccess\r\n$8\r\ncow_size\r\n:0\r\n";
        assert_eq!(planned(vec![("CLUSTER GETSLOTMIGRATIONS", done), ("CLUSTER INFO", idle)]).await.0, 1);
        let valkey = "*1\r\n*4\r\n$8\r\ncow_size\r\n:0\r\n$5\r\nstate\r\n$12\r\nsnapshotting\r\n";
        assert_eq!(planned(vec![("CLUSTER GETSLOTMIGRATIONS", valkey)]).await, (0, "slots are moving".to_owned()));
    }
}
