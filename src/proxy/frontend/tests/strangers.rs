//! Clients on other machines need a password or a certificate.

use super::access::{OPEN, Side, users};
use crate::proxy::process::{AccessControl, ClientId};
use crate::topology::Level;
use crate::topology::config::UserList;

const SHOP: &str = "'on $1 ~* +@all'";

impl Side {
    fn exposed(is_open: bool) -> Self {
        let mut access = AccessControl::awaiting(&UserList::default(), true);
        access.is_open = is_open;
        Self::with(access)
    }

    fn follow(&mut self, level: u32, list: UserList) {
        self.0.follow_users(1, Level(level as _), || Some(list));
        self.0.run_deferred();
    }

    fn connect_stranger(&mut self) -> ClientId {
        self.connect_from(10)
    }
}

#[test]
fn every_command_is_denied_with_or_without_a_list_of_users() {
    for list in [UserList::default(), users(OPEN, SHOP)] {
        let mut side = Side::exposed(false);
        side.follow(9, list);
        let stranger = side.connect_stranger();
        let specs = crate::protocol::command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let is_exempt =
            |name: &str| name.starts_with("sentinel|") || ["auth", "hello", "quit", "reset"].contains(&name);
        for spec in specs.filter(|spec| spec.subcommands.is_empty() && !is_exempt(spec.name)) {
            let words = Vec::from_iter(spec.name.split('|').chain(["1"; 16]).take(spec.arity.unsigned_abs().into()));
            assert!(side.ask(stranger, &words.join(" ")).contains("DENIED "), "{words:?}");
        }
        for request in ["HELLO 3", "HELLO 3 AUTH default any", "AUTH any", "AUTH default \"\""] {
            assert!(side.ask(stranger, request).starts_with("-DENIED "), "{request}");
        }
        let reply = side.ask(stranger, "RESET;GET k");
        assert!(reply.starts_with("+RESET -DENIED ") && reply.contains("pontoon user"), "{reply}");
        // A request that is too large for a client without a login gets the same advice.
        assert!(side.ask(stranger, "*11").starts_with("-DENIED "));
        let local = side.connect();
        assert_eq!(side.ask(local, "GET k"), "+shard");
    }
}

#[test]
fn a_password_or_a_certificate_admits_a_stranger_but_nopass_does_not() {
    let mut side = Side::exposed(false);
    side.follow(9, users(OPEN, SHOP));
    let [by_password, certified, only_encrypted] = [(); 3].map(|()| side.connect_stranger());
    assert!(side.ask(by_password, "AUTH admin any").starts_with("-DENIED "));
    assert_eq!(side.ask(by_password, "AUTH shop one;GET k"), "+OK +shard");
    assert!(side.ask(by_password, "AUTH admin any;ACL WHOAMI").ends_with("$4 shop"));
    assert!(side.ask(by_password, "RESET;GET k").starts_with("+RESET -DENIED "));
    side.0.client_certified(certified, true, || None);
    assert_eq!(side.ask(certified, "GET k"), "+shard");
    side.0.client_certified(only_encrypted, false, || None);
    assert!(side.ask(only_encrypted, "GET k").starts_with("-DENIED "));
    assert!(side.ask(certified, "ACL LOG").contains("no-password"));
}

#[test]
fn raising_the_level_disconnects_the_strangers_that_were_reported() {
    let mut side = Side::exposed(false);
    side.follow(8, users(OPEN, SHOP));
    let [anonymous, by_nopass, by_password] = [(); 3].map(|()| side.connect_stranger());
    let local = side.connect();
    for (client, request) in
        [(anonymous, "PING"), (by_nopass, "AUTH admin any"), (by_password, "AUTH shop one"), (local, "PING")]
    {
        assert!(side.ask(client, request).starts_with('+'));
    }
    assert_eq!(side.report().strangers, [([10, 0, 0, 1].into(), 0), ([10, 0, 0, 2].into(), 0)].into());
    side.follow(9, users(OPEN, SHOP));
    assert_eq!(side.are_connected([anonymous, by_nopass, by_password, local]), [false, false, true, true]);
}

#[test]
fn open_admits_strangers_unless_the_file_demands_a_login() {
    for (default, reply) in [(OPEN, "+shard"), ("off", "-NOAUTH Authentication required.")] {
        let mut side = Side::exposed(true);
        side.follow(9, users(default, SHOP));
        let stranger = side.connect_stranger();
        assert_eq!(side.ask(stranger, "GET k"), reply);
    }
}

#[test]
fn a_client_that_connects_before_the_catalog_is_known_is_judged_by_it() {
    let mut side = Side::exposed(false);
    let stranger = side.connect_stranger();
    assert!(side.ask(stranger, "GET k").starts_with("-UNAVAILABLE"));
    side.follow(9, UserList::default());
    assert!(side.ask(stranger, "GET k").starts_with("-DENIED "));
}
