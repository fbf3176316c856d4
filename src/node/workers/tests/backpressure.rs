//! Connections that send faster than an engine works, or read slower than it answers.

use super::*;

const BACKLOG_BYTES: usize = 64 << 20;

#[test]
fn the_requests_of_a_clogged_connection_wait_in_order_while_others_pass() {
    let mut cluster = single(1);
    let mut slow = Proxy::connect(cluster.nodes[0].engines());
    let waiting = [1, 2, 3].map(|count| {
        let (id, payload) = cluster.request(&["INCR", "k"], |head| head.kind = WRITE);
        slow.put(&payload);
        slow.send(cluster.time());
        Heard::Reply(id, format!(":{}\r\n", count + 1))
    });
    slow.outlet.append([&mut vec![0; BACKLOG_BYTES + 1]], false);
    let other = cluster.write(0, &["INCR", "k"]);
    cluster.ticks(4);
    assert_eq!((cluster.reply(other), slow.router.wants_input()), (Some(":1\r\n"), false));
    let mut unread = Vec::new();
    slow.outlet.take(&mut unread);
    slow.outlet.sent(unread.len());
    assert_eq!((slow.outlet.unsent_bytes(), slow.router.wants_input()), (0, true));
    cluster.ticks(1);
    assert_eq!(slow.receive(), waiting);
}

#[test]
fn reading_pauses_while_an_engine_is_far_behind_and_resumes_when_it_has_taken_some() {
    let mut cluster = single(1);
    let mut proxy = Proxy::connect(cluster.nodes[0].engines());
    let (_, payload) = cluster.request(&["SET", "k", &"v".repeat(200_000)], |head| head.kind = WRITE);
    let mut read_bytes = 0;
    while proxy.router.wants_input() && read_bytes < 2 * BACKLOG_BYTES {
        proxy.put(&payload);
        proxy.send(cluster.time());
        read_bytes += payload.len();
    }
    assert!(read_bytes.abs_diff(BACKLOG_BYTES) <= payload.len(), "{read_bytes}");
    assert!(!is_woken(&proxy.outlet));
    cluster.turn(0, A);
    assert!(is_woken(&proxy.outlet) && proxy.router.wants_input());
    assert_eq!(proxy.receive(), [], "no reply has woken it");
    let engines = cluster.nodes[0].engines();
    assert!(engines.inbox(engines.index_of(A)).has_mail(), "the engine comes back for the rest");
    assert_eq!(cluster.replica(0, A).waiting().0, 2, "a turn takes only so much");
}

#[test]
fn deadlines_count_from_the_arrival_of_a_request() {
    let mut cluster = single(1);
    cluster.nodes[0].stall(A);
    let [late, timely] =
        [200, 300].map(|ms| cluster.ask(0, &["INCR", "k"], |head| (head.kind, head.remaining_ms) = (WRITE, ms)));
    cluster.read_socket(0);
    cluster.ticks(8);
    cluster.nodes[0].resume();
    cluster.exchange();
    assert_eq!((cluster.refusal(late), cluster.reply(timely)), (Some(RefusalReason::DeadlinePassed), Some(":1\r\n")));
}

#[test]
fn a_closed_connection_has_its_requests_executed_and_is_then_forgotten() {
    let mut cluster = single(1);
    let mut proxy = Proxy::connect(cluster.nodes[0].engines());
    proxy.put(&cluster.request(&["INCR", "k"], |head| head.kind = WRITE).1);
    proxy.send(cluster.time());
    let outlet = Arc::clone(&proxy.outlet);
    outlet.append([&mut vec![0; BACKLOG_BYTES + 1]], false);
    cluster.ticks(1);
    cluster.nodes[0].engines().close(&outlet);
    drop(proxy);
    cluster.ticks(8);
    assert_eq!((cluster.replica(0, A).machine().usage().keys, Arc::strong_count(&outlet)), (1, 1));
}
