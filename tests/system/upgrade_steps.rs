//! Follows the changelog's upgrade steps on a cluster of the latest release with default flags, while two clients on another machine work.

use std::fs;
use std::process::{Output, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redis::cluster::ClusterClient;
use redis::{ConnectionLike, RedisResult};

use crate::network;
use crate::releases;
use crate::strangers::Machine;
use crate::support::cli::json_of;
use crate::support::{Process, Stop, await_text, printed, program, until, until_true};

const CONFIG: &str = "version = 1
node = [
  { name = 'n1', addr = '10.77.0.1:7001' },
  { name = 'n2', addr = '10.77.0.2:7001' },
  { name = 'n3', addr = '10.77.0.3:7001' },
]
[placement]
shards = 4
replicas = 3
";
/// What the steps add for the proxy of each machine. The last one serves the plain client.
const PROXY_FLAGS: [&str; 3] = ["--cluster-enabled", "--cluster-enabled", "--cluster-clients off"];

/// The bold words of each step in the newest entry.
fn steps_in_changelog() -> Vec<&'static str> {
    let (_, section) = include_str!("../../CHANGELOG.md").split_once("### Before you upgrade").unwrap();
    let lines = section.lines().take_while(|line| !line.starts_with('#'));
    lines
        .filter(|line| line.starts_with(|first: char| first.is_ascii_digit()))
        .map(|line| line.split("**").nth(1).unwrap())
        .collect()
}

/// A client that writes and reads without a pause, and fails the test at any error reply.
#[derive(Default)]
struct Application {
    is_cluster_client: bool,
    /// The part of its URL before the host. It reconnects when this changes.
    login: Mutex<String>,
    rounds: AtomicU64,
    has_ended: AtomicBool,
}

impl Application {
    fn connect(&self, login: &str) -> RedisResult<Box<dyn ConnectionLike>> {
        let url = |host: u8| format!("redis://{login}10.77.0.{host}:6379");
        Ok(if self.is_cluster_client {
            Box::new(ClusterClient::new([url(1), url(2)])?.get_connection()?)
        } else {
            Box::new(redis::Client::open(url(3))?.get_connection()?)
        })
    }

    fn work(&self, stop: &AtomicBool) {
        let _ended = Stop(&self.has_ended);
        while !stop.load(Ordering::Relaxed) {
            let login = self.login.lock().unwrap().clone();
            let mut connection = until("a connection", || self.connect(&login).map_err(unless_a_reply));
            while !stop.load(Ordering::Relaxed)
                && *self.login.lock().unwrap() == login
                && self.round(&mut *connection).map_err(unless_a_reply).is_ok()
            {}
        }
    }

    fn round(&self, connection: &mut dyn ConnectionLike) -> RedisResult<()> {
        let round = self.rounds.load(Ordering::Relaxed);
        let key = |round: u64| format!("{}:{round}", self.is_cluster_client);
        redis::cmd("SET").arg(key(round)).arg(round).exec(connection)?;
        let earlier = round / 2;
        assert_eq!(redis::cmd("GET").arg(key(earlier)).query::<Option<u64>>(connection)?, Some(earlier));
        self.rounds.store(round + 1, Ordering::Relaxed);
        Ok(())
    }

    fn await_progress(&self) {
        let goal = self.rounds.load(Ordering::Relaxed) + 50;
        until_true("the application's progress", || {
            assert!(!self.has_ended.load(Ordering::Relaxed), "the application has failed");
            self.rounds.load(Ordering::Relaxed) >= goal
        });
    }
}

/// Accepts only the loss of a connection.
fn unless_a_reply(error: redis::RedisError) -> String {
    let is_lost = error.is_io_error() || error.kind() == redis::ErrorKind::ClusterConnectionNotFound;
    assert!(is_lost && error.code().is_none(), "{error:?}");
    error.to_string()
}

fn succeed(machine: &Machine, line: &str) -> Output {
    let output = machine.run(line);
    assert!(output.status.success(), "{line}: {}", printed(&output));
    output
}

fn await_success(machine: &Machine, line: &str) {
    until(line, || {
        let output = machine.run(line);
        if output.status.success() { Ok(()) } else { Err(printed(&output)) }
    });
}

fn stop(process: &mut Process) {
    process.signal("TERM");
    process.wait();
}

#[test]
fn clients_only_reconnect_while_an_operator_follows_the_upgrade_steps() {
    // Its first build downloads crates, which is not possible from the namespace.
    let old = releases::latest();
    network::enter();
    let servers = [1, 2, 3].map(|number| Machine::with_config(number, CONFIG));
    let operator = Machine::with_config(4, CONFIG);
    let start_node =
        |at: usize, release: &str| servers[at].start(release, &format!("node --name n{} --data data", at + 1));
    let proxy_line = |at: usize| format!("proxy --listen {}:6379", servers[at].host.address);
    let start_backup = |release: &str| {
        Process::spawn(operator.command(release, "backup backup --follow").stdout(Stdio::null()).stderr(Stdio::null()))
    };
    let run_old = |line: &str| printed(&operator.command(&old, line).output().unwrap());
    let mut nodes = [0, 1, 2].map(|at| start_node(at, &old));
    await_text(&["created cluster"], || run_old("init"));
    let mut proxies = [0, 1, 2].map(|at| servers[at].start(&old, &proxy_line(at)));
    let mut backup = start_backup(&old);

    let applications = [false, true].map(|is_cluster_client| Application { is_cluster_client, ..Default::default() });
    let await_progress = || applications.iter().for_each(Application::await_progress);
    let mut steps = steps_in_changelog().into_iter();
    let mut begin = |step: &str| {
        await_progress();
        assert_eq!(steps.next(), Some(step));
    };
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for application in &applications {
            scope.spawn(|| application.work(&is_over));
        }
        begin("Check the feature level.");
        await_text(&["level 8"], || run_old("upgrade"));

        begin("Install this release where you run commands.");
        await_success(&operator, "status");

        begin("Distribute a secret.");
        succeed(&operator, "secret");
        for server in &servers {
            fs::copy(operator.secret(), server.secret()).unwrap();
        }

        begin("Give each application a login.");
        for (number, application) in applications.iter().enumerate() {
            let added = json_of(&succeed(&operator, &format!("user add app{number} ~* --json")));
            *application.login.lock().unwrap() = format!("app{number}:{}@", added["password"].as_str().unwrap());
        }
        await_progress();
        succeed(&operator, "user set default off");

        begin("Restart the nodes with this release");
        for (at, node) in nodes.iter_mut().enumerate() {
            await_success(&operator, &format!("may-stop n{}", at + 1));
            stop(node);
            *node = start_node(at, program());
            await_progress();
        }

        begin("Restart the proxies with this release");
        for (at, proxy) in proxies.iter_mut().enumerate() {
            stop(proxy);
            *proxy = servers[at].start(program(), &format!("{} {}", proxy_line(at), PROXY_FLAGS[at]));
            await_progress();
        }

        begin("Restart the other processes with this release");
        stop(&mut backup);
        backup = start_backup(program());

        begin("Finish the upgrade");
        await_success(&operator, "upgrade --finish");
        await_progress();
    });
    assert_eq!(steps.next(), None);
    assert_eq!(json_of(&operator.run("status --json"))["level"], 9);
    assert!(backup.ended().is_none());
    succeed(&operator, "verify");
}
