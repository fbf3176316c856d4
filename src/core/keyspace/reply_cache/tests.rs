//! Which replies are cached and for how long. A dropped write must never be mistaken for a new one.

use super::*;

fn identity(session: u128, sequence: u64, low: u64, born: u64) -> Identity {
    Identity { id: WriteId { session: SessionId(session), sequence }, low, born: LogTime(born) }
}

fn keep(reply_cache: &mut ReplyCache, session: u128, sequence: u64, reply: &[u8], now: u64) {
    let id = WriteId { session: SessionId(session), sequence };
    reply_cache.keep(id, Some(Slot::of_key(b"k")), CachedAnswer::Reply(Reply::new(reply)), LogTime(now), Ceiling::NONE);
}

fn answered(reply: &[u8]) -> CacheLookup {
    CacheLookup::Answered(CachedAnswer::Reply(Reply::new(reply)))
}

#[test]
fn a_reply_is_kept_until_its_session_has_it() {
    let mut reply_cache = ReplyCache::default();
    for sequence in 1..=3 {
        let identity = identity(1, sequence, 1, 100);
        reply_cache.hear(identity, LogTime(100));
        assert_eq!(reply_cache.judge(identity, LogTime(100)), CacheLookup::New);
        keep(&mut reply_cache, 1, sequence, b":1\r\n", 100);
        assert_eq!(reply_cache.judge(identity, LogTime(100)), answered(b":1\r\n"));
    }
    keep(&mut reply_cache, 2, 1, b"+OK\r\n", 100);
    reply_cache.hear(identity(1, 4, 3, 100), LogTime(101));
    assert_eq!(reply_cache.usage().replies, 2, "the third, and that of another session");
    for (sequence, verdict) in [(2, CacheLookup::Forgotten), (3, answered(b":1\r\n")), (4, CacheLookup::New)] {
        assert_eq!(reply_cache.judge(identity(1, sequence, 1, 100), LogTime(101)), verdict);
    }
    reply_cache.hear(identity(1, 2, 1, 100), LogTime(102));
    assert_eq!(reply_cache.judge(identity(1, 2, 1, 100), LogTime(102)), CacheLookup::Forgotten, "low never falls");
}

#[test]
fn a_session_that_is_silent_leaves_nothing_and_its_late_frames_give_themselves_away() {
    let mut reply_cache = ReplyCache::default();
    for sequence in 0..5000 {
        reply_cache.hear(identity(1, sequence, 0, 1000), LogTime(1000));
        keep(&mut reply_cache, 1, sequence, b":1\r\n", 1000);
    }
    let end = LogTime(1000 + SILENT_MS);
    assert!(!reply_cache.has_old(end));
    let mut entries = 0;
    let later = LogTime(end.get() + 1);
    while reply_cache.has_old(later) {
        for sequence in [0, 4999] {
            assert_ne!(reply_cache.judge(identity(1, sequence, 0, 1000), later), CacheLookup::New);
        }
        reply_cache.drop_old(later);
        entries += 1;
    }
    assert!((2..100).contains(&entries), "a little with each entry: {entries}");
    assert_eq!(reply_cache.usage(), ReplyCacheUsage::default());
    assert!(reply_cache.by_age.is_empty() && reply_cache.loaded.is_empty());
    assert_eq!(reply_cache.judge(identity(1, 1, 0, 1000), later), CacheLookup::Forgotten);
}

#[test]
fn a_write_is_refused_long_before_its_record_could_be_gone() {
    let mut reply_cache = ReplyCache::default();
    let late = identity(1, 1, 0, 10_000);
    assert_eq!(reply_cache.judge(late, LogTime(10_000 + BORN_MS)), CacheLookup::New);
    assert_eq!(reply_cache.judge(late, LogTime(10_001 + BORN_MS)), CacheLookup::Forgotten);
    reply_cache.hear(identity(1, 7, 0, 20_000), LogTime(10_000 + BORN_MS));
    assert_eq!(
        reply_cache.judge(late, LogTime(10_001 + BORN_MS)),
        CacheLookup::Forgotten,
        "of a known session as well"
    );
    const { assert!(BORN_MS + 2 * NEWS_AHEAD_MS < SILENT_MS) };
}

#[test]
fn replies_are_bounded_and_evicted_writes_are_not_executed_again() {
    let mut reply_cache = ReplyCache::default();
    keep(&mut reply_cache, 9, 1, b"+OK\r\n", 5_000);
    for sequence in 0..REPLIES_MAX as u64 + 9 {
        keep(&mut reply_cache, 1, sequence, b"+OK\r\n", 100_000);
    }
    assert_eq!(reply_cache.usage().replies, REPLIES_MAX as u64);
    let judged = |reply_cache: &ReplyCache, session, sequence| {
        reply_cache.judge(identity(session, sequence, 0, 100_000), LogTime(100_000))
    };
    assert_eq!(
        judged(&reply_cache, 9, 1),
        CacheLookup::Forgotten,
        "the session that was silent for longest went first"
    );
    assert_eq!(judged(&reply_cache, 1, 9), answered(b"+OK\r\n"));
    assert_eq!(judged(&reply_cache, 1, 8), CacheLookup::Forgotten);
    let large = vec![b'x'; 1 << 20];
    for sequence in 0..300 {
        keep(&mut reply_cache, 2, sequence, &large, 200_000);
    }
    let usage = reply_cache.usage();
    assert!(usage.bytes <= REPLIES_BYTES_MAX && usage.replies >= 100, "{usage:?}");
    let huge = vec![b'x'; REPLIES_BYTES_MAX as usize + 1];
    keep(&mut reply_cache, 3, 1, &huge, 300_000);
    assert_eq!(
        (reply_cache.usage().replies, reply_cache.has(WriteId { session: SessionId(3), sequence: 1 })),
        (1, true)
    );
}

#[test]
fn sessions_are_bounded_and_evicted_ones_are_not_mistaken_for_new() {
    let mut reply_cache = ReplyCache::default();
    for session in 0..SESSIONS_MAX as u128 + 100 {
        let now = 1_000_000 + session as u64;
        reply_cache.hear(identity(session, 1, 0, now), LogTime(now));
        keep(&mut reply_cache, session, 1, b"+OK\r\n", now);
        reply_cache.drop_old(LogTime(now));
    }
    let now = LogTime(1_000_000 + SESSIONS_MAX as u64 + 100);
    assert!(reply_cache.usage().sessions <= SESSIONS_MAX as u64);
    assert_eq!(reply_cache.judge(identity(3, 1, 0, 1_000_003), now), CacheLookup::Forgotten);
    assert_eq!(reply_cache.judge(identity(u128::MAX, 1, 0, now.get()), now), CacheLookup::New, "a new one is one");
}

#[test]
fn a_frozen_copy_is_stable_and_loads_to_the_same_state() {
    let mut reply_cache = ReplyCache::default();
    for number in 0..3000_u64 {
        let session = u128::from(number % 7) << 64 | u128::from(number % 300);
        keep(
            &mut reply_cache,
            session,
            number,
            format!(":{number}\r\n").repeat(1 + number as usize % 5).as_bytes(),
            number,
        );
    }
    reply_cache.load_forgotten_until(LogTime(77));
    let frozen = reply_cache.freeze();
    let usage = reply_cache.usage();
    for number in 0..300_u32 {
        reply_cache.hear(identity(u128::from(number), 9000, 8000, 9000), LogTime(9000));
    }
    let (mut loaded, mut cursor) = (ReplyCache::default(), Cursor::default());
    loaded.load_forgotten_until(frozen.forgotten_until());
    while let Some(item) = frozen.next(&mut cursor) {
        match item {
            CacheItem::Session(id, session) => loaded.load_session(id, session.low, session.heard, session.born),
            CacheItem::Reply(id, kept) => loaded.load_reply(id, kept.clone()).unwrap(),
        }
    }
    assert_eq!((loaded.usage(), loaded.forgotten_until), (usage, LogTime(77)));
    let (mut one, mut other) = (Cursor::default(), Cursor::default());
    let again = loaded.freeze();
    loop {
        let items = (frozen.next(&mut one), again.next(&mut other));
        match items {
            (None, None) => break,
            (Some(CacheItem::Session(id, a)), Some(CacheItem::Session(other, b))) => {
                assert_eq!((id, a.low, a.heard, a.born, a.len()), (other, b.low, b.heard, b.born, b.len()));
            }
            (Some(CacheItem::Reply(id, a)), Some(CacheItem::Reply(other, b))) => assert_eq!((id, a), (other, b)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn replies_that_the_ceiling_allows_for_cause_no_eviction() {
    let answer = CachedAnswer::Reply(Reply::new(&vec![b'+'; 50 << 20]));
    for (reply_bytes, expected) in [(u64::MAX, 2), (Ceiling::OFFERED_REPLY_BYTES_MAX, 2), (150 << 20, 3)] {
        let mut reply_cache = ReplyCache::default();
        for sequence in 0..3 {
            let id = WriteId { session: SessionId(1), sequence };
            reply_cache.keep(id, None, answer.clone(), LogTime(1), Ceiling { reply_bytes, ..Ceiling::NONE });
        }
        assert_eq!(reply_cache.usage().replies, expected, "{reply_bytes}");
    }
}
