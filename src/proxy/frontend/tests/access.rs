//! Each guard, before a backend that shows what got through.

use std::sync::Arc;
use std::time::Duration;

use crate::net::Moment;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::reports::users::UsersReport;
use crate::proxy::clients::{Outbox, Session};
use crate::proxy::frontend::Frontend;
use crate::proxy::frontend::scripted::{Scripted, parts};
use crate::proxy::process::access::audit;
use crate::proxy::process::{AccessControl, AclLog, ClientId, WorkerLimits};
use crate::topology::config::UserList;
use crate::topology::password::PasswordHash;
use crate::topology::{Level, LogTime, ShardsFile};

pub(super) const OPEN: &str = "on nopass ~* &* +@all";
const NO_AUTH: &str = "-NOAUTH Authentication required.";

pub(super) struct Side(pub Frontend<Scripted>);

/// The users `default`, `admin` and `shop`. In the last one's table, `$1` and `$2` are the hashes of `one` and `two`.
pub(super) fn users(default: &str, shop: &str) -> UserList {
    let hash = |password: &[u8]| format!("#{}", PasswordHash::of(password).reveal());
    let text = format!(
        "version = 1\nshard = [{{ name = 'a', kind = 'redis', servers = ['h:1'] }}]\n\
         user = [{{ name = 'default', rules = '{default}' }}, {{ name = 'admin', rules = '{OPEN}' }}, {{ name = 'shop', rules = {shop} }}]"
    );
    ShardsFile::parse(&text.replace("$1", &hash(b"one")).replace("$2", &hash(b"two")), "f").unwrap().users().clone()
}

impl Side {
    fn awaiting(filed: &UserList) -> Self {
        Self::with(AccessControl::awaiting(filed, false))
    }

    pub fn with(access: AccessControl) -> Self {
        let (settings, mut shared) = parts(WorkerLimits::default());
        Arc::get_mut(&mut shared.process).unwrap().access = access;
        Self(Frontend::new(settings, shared, Moment::default()))
    }

    fn new(default: &str, shop: &str) -> Self {
        let mut side = Self::awaiting(&UserList::default());
        side.edit(default, shop);
        side
    }

    fn edit(&mut self, default: &str, shop: &str) {
        self.0.follow_users(self.0.core().guard.users().version + 1, Level::NEWEST, || Some(users(default, shop)));
        self.0.run_deferred();
    }

    /// Connects from a new address of this machine.
    pub fn connect(&mut self) -> ClientId {
        self.connect_from(127)
    }

    pub fn connect_from(&mut self, network: u8) -> ClientId {
        let id = self.0.core().env.stats().connections_taken.get() + 1;
        self.0.client_opened(
            Session::new(id, ReadLevel::Session, self.0.core().env.now()),
            Some(([network, 0, 0, id as u8], 1).into()),
            None,
        )
    }

    fn log_in(&mut self, words: &str) -> ClientId {
        let client = self.connect();
        assert_eq!(self.ask(client, &format!("AUTH {words}")), "+OK");
        client
    }

    fn allow_certificate_logins(&self) {
        self.0.core().env.server_state().parameters.preset(&"tls-auth-clients-user=cn".parse().unwrap(), true).unwrap();
    }

    fn connect_as(&mut self, common_name: &str) -> ClientId {
        let client = self.connect();
        self.0.client_certified(client, true, || Some(common_name.to_owned()));
        client
    }

    /// Sends requests that `;` divides. What reaches a shard is answered by `+shard`.
    pub fn ask(&mut self, client: ClientId, requests: &str) -> String {
        self.0.client_data(client, format!("{}\r\n", requests.replace(';', "\r\n")).as_bytes());
        self.heard(client)
    }

    fn heard(&mut self, client: ClientId) -> String {
        std::mem::take(&mut self.0.router.backend.enqueued)
            .into_iter()
            .for_each(|request| self.0.answer(request, b"+shard\r\n", None));
        let bytes = self.0.client_output(client).and_then(Outbox::contiguous).unwrap_or_default().to_vec();
        self.0.client_sent(client, bytes.len());
        self.0.run_deferred();
        String::from_utf8(bytes).unwrap().trim_end().replace("\r\n", " ")
    }

    fn pass(&mut self, ms: u64) {
        self.0.tick(self.0.core().env.now() + Duration::from_millis(ms), LogTime(1));
        self.0.run_deferred();
    }

    pub fn are_connected<const N: usize>(&self, clients: [ClientId; N]) -> [bool; N] {
        clients.map(|client| self.0.core().clients.get(client).is_some())
    }

    pub fn report(&self) -> UsersReport {
        self.0.core().env.process().access.report(self.0.core().env.now())
    }
}

#[test]
fn no_command_is_taken_without_a_login() {
    let mut side = Side::new("off", "'on $1 ~* +@all'");
    let client = side.connect();
    let specs = crate::protocol::command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    // Sentinel clients find their server before they log in. They learn only the address that they have connected to.
    let discovery =
        "get-master-addr-by-name get-primary-addr-by-name master masters primaries primary replicas sentinels slaves";
    let mut open = Vec::from_iter(discovery.split(' ').map(|name| format!("sentinel|{name}")));
    open.extend(["auth", "quit", "reset"].map(String::from));
    for spec in specs.filter(|spec| spec.subcommands.is_empty() && !open.iter().any(|name| name == spec.name)) {
        let words: Vec<&str> = spec.name.split('|').chain(["1"; 16]).take(spec.arity.unsigned_abs().into()).collect();
        assert!(side.ask(client, &words.join(" ")).contains("NOAUTH "), "{words:?}");
    }
    for wrong in ["AUTH shop two", "AUTH one", "AUTH SHOP one", "AUTH shop \"\"", "HELLO 3 AUTH shop two"] {
        assert_eq!(side.ask(client, wrong), "-WRONGPASS invalid username-password pair or user is disabled.");
        assert_eq!(side.ask(client, "GET k"), NO_AUTH);
    }
    assert!(side.ask(client, "HELLO 3 AUTH shop one").starts_with("%7"));
    assert!(side.ask(client, "AUTH shop two;ACL WHOAMI;GET k").ends_with("disabled. $4 shop +shard"));
    assert_eq!(side.ask(client, "RESET;GET k"), format!("+RESET {NO_AUTH}"));
}

#[test]
fn before_a_login_requests_and_replies_are_small() {
    let mut side = Side::new("off", "'on $1 ~* +@all'");
    for (start, error) in
        [("*11", "unauthenticated multibulk"), ("*1;$16385", "unauthenticated bulk"), ("*x", "invalid multibulk")]
    {
        let client = side.connect();
        assert_eq!(side.ask(client, start), format!("-ERR Protocol error: {error} length"));
        assert_eq!(side.are_connected([client]), [false]);
    }
    let (client, deaf) = (side.connect(), side.connect());
    assert_eq!(side.ask(client, &format!("AUTH shop one;*3;$3;SET;$1;k;$20000;{}", "x".repeat(20_000))), "+OK +shard");
    side.0.client_data(deaf, &b"PING\r\n".repeat(2000));
    assert!(!side.0.wants_input(deaf) && side.0.client_output(deaf).unwrap().waiting_bytes() < 17 * 1024);
    assert_eq!((0..5).map(|_| side.heard(deaf).matches(NO_AUTH).count()).sum::<usize>(), 2000);
}

#[test]
fn nothing_reaches_a_shard_while_the_users_are_not_known() {
    for (filed, ping) in [(UserList::default(), "+PONG"), (users(OPEN, "'off'"), "-UNAVAILABLE")] {
        let mut side = Side::awaiting(&filed);
        let client = side.connect();
        assert!(side.ask(client, "PING").starts_with(ping));
        for request in ["GET k", "AUTH shop one", "HELLO 2 AUTH shop one", "CLIENT PAUSE 100"] {
            assert!(side.ask(client, request).starts_with("-UNAVAILABLE"), "{request}");
        }
        side.0.follow_users(1, Level::NEWEST, || None);
        assert_eq!(side.ask(client, "GET k"), NO_AUTH, "users that cannot be read open nothing");
    }
}

#[test]
fn a_connection_lives_as_long_as_its_password_counts() {
    let mut side = Side::new(OPEN, "'on $1 +@all'");
    let (unnamed, fresh, early, old) =
        (side.connect(), side.connect(), side.log_in("default two"), side.log_in("shop one"));
    side.ask(unnamed, "PING");
    side.pass(7_200_000);
    assert_eq!(side.report().without_login, [([127, 0, 0, 1].into(), 0)].into(), "it is still here");
    side.edit(OPEN, "'on $1 $2 +@all'");
    let new = side.log_in("shop two");
    assert_eq!((side.report().usage["shop"].connections, side.report().usage["shop"].old_password), (2, 1));
    side.edit("on $2 ~* +@all", "'on $2 +@all'");
    assert_eq!(side.are_connected([unnamed, fresh, early, old, new]), [false, true, true, false, true]);
    assert_eq!(side.ask(fresh, "AUTH two"), "+OK");
    side.edit("off", "'off $2 +@all'");
    assert_eq!((side.0.client_count(), side.report().usage.len()), (0, 0));
}

#[test]
fn new_rules_hold_at_once_also_for_what_is_queued_or_blocked() {
    let mut side = Side::new("off", "'on $1 ~* &* +@all'");
    let [client, allowed, denied] = [(); 3].map(|()| side.log_in("shop one"));
    side.ask(client, "MULTI;PING");
    side.edit("off", "'on $1 $2 ~* &* +@all'");
    assert_eq!(side.ask(client, "EXEC;MULTI;SET b v"), "*1 +PONG +OK +QUEUED", "a new password breaks nothing");
    side.0.client_data(allowed, b"BLPOP a 0\r\n");
    side.0.client_data(denied, b"BLPOP b 0\r\n");
    side.edit("off", "'on $1 ~a +@all'");
    assert_eq!(side.are_connected([allowed, denied]), [true, false]);
    assert!(side.ask(client, "EXEC").starts_with("-EXECABORT"));
    assert!(
        side.ask(client, "GET a;MULTI;GET b;EXEC")
            .starts_with("+shard +OK -NOPERM No permissions to access a key -EXECABORT")
    );
}

#[test]
fn a_user_has_so_many_connections() {
    let mut side = Side::new("off", "'on $1 +@all', connections = 1");
    let (first, second) = (side.log_in("shop one"), side.connect());
    assert_eq!(side.ask(second, "AUTH shop one;PING"), format!("-ERR max number of clients reached {NO_AUTH}"));
    assert_eq!(side.ask(first, "AUTH shop one"), "+OK");
    side.0.client_broke(first);
    assert_eq!(side.ask(second, "AUTH shop one"), "+OK");
    assert_eq!(side.report().usage["shop"].rejected, 1);
}

#[test]
fn connections_share_their_users_rate_and_get_no_errors() {
    let mut side = Side::new("off", "'on $1 ~* &* +@all', requests_per_second = 100");
    let (clients, admin) = ([side.log_in("shop one"), side.log_in("shop one")], side.log_in("admin x"));
    let mut heard = clients.map(|client| side.ask(client, &"PING;".repeat(1000)));
    for _ in 0..100 {
        side.pass(20);
        heard.iter_mut().zip(clients).for_each(|(heard, client)| *heard += &side.heard(client));
        assert_eq!(side.ask(admin, "PING"), "+PONG");
    }
    assert_eq!(heard.map(|heard| heard.matches("+PONG").count()), [121, 100], "a burst, then half each for 2 s");
    side.edit("off", "'on $1 ~* &* +@all'");
    assert_eq!(side.heard(clients[1]).matches("+PONG").count(), 900);
}

#[test]
fn logins_that_fail_in_a_row_wait_and_nobody_else_does() {
    let mut side = Side::new("off", "'on $1'");
    let guesser = side.connect();
    let guesses: Vec<String> = (0..5000).map(|number| format!("AUTH u{number} x")).collect();
    side.ask(guesser, &guesses.join(";"));
    while !side.heard(guesser).is_empty() {}
    let failed = |side: &Side| side.0.core().env.process().access.log.total("auth");
    assert_eq!((failed(&side), side.0.core().env.process().access.log.newest(1000).len()), (402, 128));
    side.log_in("shop one");
    side.pass(20);
    assert_eq!(failed(&side), 442);
}

#[test]
fn the_audit_log_gets_few_lines_of_many_incidents() {
    let log = AclLog::default();
    let is_told = |key: u32, ms| {
        log.push(audit::Incident::new("key", "multi", &key.to_le_bytes(), b"u"), "", LogTime(ms), 128).is_some()
    };
    assert_eq!((1..=500).filter(|_| is_told(0, 0)).collect::<Vec<_>>(), [1, 10, 100]);
    assert_eq!([is_told(0, 40_000), is_told(0, 80_000)], [false, true]);
    assert_eq!((1..500).filter(|key| is_told(*key, 90_000)).count(), 20);
}

#[test]
fn administrators_see_who_was_refused_and_no_password() {
    let mut side = Side::new("off", "'on $1 ~a +get'");
    let (admin, shop) = (side.log_in("admin x"), side.log_in("shop one"));
    side.ask(admin, "CONFIG SET slowlog-log-slower-than 0");
    side.ask(shop, "AUTH shop hunter2;HELLO 2 AUTH shop hunter2;GET b;GET b");
    assert_eq!(
        side.ask(admin, "ACL SETUSER u >hunter2;ACL DRYRUN shop AUTH hunter2"),
        "-ERR users are kept in shards.toml +OK"
    );
    let log = side.ask(admin, "ACL LOG;SLOWLOG GET;INFO stats;CLIENT LIST");
    assert!(
        log.starts_with(
            "*3 *20 $5 count :2 $6 reason $3 key $7 context $8 toplevel $6 object $1 b $8 username $4 shop"
        ),
        "{log}"
    );
    assert!(!log.contains("hunter2") && log.contains("acl_access_denied_auth:2") && log.contains("user=shop"), "{log}");
    assert_eq!(side.ask(admin, "ACL LOG RESET;ACL LOG;CLIENT KILL USER shop;CLIENT KILL USER default"), "+OK *0 :1 :0");
    assert_ne!(side.ask(admin, "ACL GENPASS"), side.ask(admin, "ACL GENPASS"));
    assert!(side.ask(admin, "ACL GENPASS 5").starts_with("$2 "));
}

#[test]
fn a_certificate_logs_in_only_an_enabled_user_and_only_if_that_is_turned_on() {
    let mut side = Side::new("off", "'on $1 ~shop:* +@all'");
    let early = side.connect_as("shop");
    side.allow_certificate_logins();
    assert_eq!(side.ask(early, "GET shop:1"), NO_AUTH);
    for name in ["default", "nobody", "SHOP", "shop\0.example", ""] {
        let client = side.connect_as(name);
        assert_eq!(side.ask(client, "GET shop:1;AUTH shop one"), format!("{NO_AUTH} +OK"), "{name}");
    }
    let client = side.connect_as("shop");
    assert!(side.ask(client, "ACL WHOAMI;GET shop:1;GET other").starts_with("$4 shop +shard -NOPERM"));
    assert!(side.ask(client, "INFO stats").contains("acl_access_denied_tls_cert:5"));
    assert_eq!(side.ask(client, "RESET;GET shop:1"), format!("+RESET {NO_AUTH}"));
}

#[test]
fn a_certificate_login_outlives_passwords_but_not_its_user() {
    let mut side = Side::new(OPEN, "'on $1 +@all', connections = 1");
    side.allow_certificate_logins();
    let [client, surplus] = ["shop"; 2].map(|name| side.connect_as(name));
    assert_eq!(side.ask(surplus, "GET k"), "-ERR max number of clients reached");
    side.edit(OPEN, "'on $2 +@all'");
    side.pass(60_000);
    assert_eq!(side.are_connected([client, surplus]), [true, false]);
    assert_eq!(side.report().usage["shop"].by_certificate, 1);
    assert_eq!(side.report().usage["shop"].old_password, 0);
    assert!(side.report().without_login.is_empty());
    side.edit(OPEN, "'off $2 +@all'");
    assert_eq!(side.are_connected([client]), [false]);
}

#[test]
fn a_certificate_that_arrives_before_the_users_counts_once_they_are_known() {
    let mut side = Side::awaiting(&users("off", "'on ~* +@all'"));
    side.allow_certificate_logins();
    let [known, unknown] = ["shop", "nobody"].map(|name| side.connect_as(name));
    assert!(side.ask(known, &format!("*3;$3;SET;$1;k;$20000;{}", "x".repeat(20_000))).starts_with("-UNAVAILABLE"));
    side.edit("off", "'on ~* +@all'");
    assert_eq!([known, unknown].map(|client| side.ask(client, "GET k")), ["+shard", NO_AUTH]);
}
