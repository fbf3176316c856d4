"""The rows that measure CPU time, grouped by the servers that they need."""

import itertools
from random import randrange

import lua
from clients import CLIENTS, Blocking, BullMq, Expiry, FanOut, Reconnecting
from datasets import (
    BOARD,
    DENSE,
    DOCUMENT,
    HASHES,
    INTEGER_SETS,
    LISTS,
    MANY_KEYS,
    PLACES,
    RATINGS,
    SETS,
    SHORT,
    SPARSE,
    STRINGS,
    VALUE,
    crowded,
    friends,
    keys,
    many_small,
    stream,
    strings,
    words,
)
from measure import Row, SlowLogRow
from servers import Setup

SERIAL = itertools.count(1)


def consume() -> str:
    """At depth 1, each client keeps to one stream, so its entry IDs arrive in order."""
    serial = next(SERIAL)
    key = f"k{serial % CLIENTS}"
    ids = [str(serial * 10 + i + 1) for i in range(10)]
    adds = ";".join(f"XADD {key} {entry_id} job {VALUE}" for entry_id in ids)
    return f"{adds};XREADGROUP GROUP g c COUNT 10 STREAMS {key} >;XACK {key} g {' '.join(ids)}"


def sliding_window() -> str:
    key = f"k{randrange(20)}"
    now = next(SERIAL)
    return f"MULTI;ZREMRANGEBYSCORE {key} 0 {now - 1000};ZADD {key} {now} r{now};ZCARD {key};EXPIRE {key} 600;EXEC"


def large_value_rows(kib: int, depth: int) -> list[Row]:
    count = 8192 // kib
    size = kib * 1024
    return [
        Row(f"GET {kib} KiB", lambda: f"GET k{randrange(count)}", strings(count, size), depth=depth),
        Row(f"SET {kib} KiB", lambda: f"SET k{randrange(count)} " + "v" * size, depth=depth),
    ]


def multi_key_rows(suffix: str = "") -> list[Row]:
    return [
        Row("MGET 10" + suffix, lambda: "MGET " + words(10, lambda _: f"k{randrange(20_000)}"), STRINGS, depth=8),
        Row("MGET 100" + suffix, lambda: "MGET " + words(100, lambda _: f"k{randrange(20_000)}"), STRINGS, depth=1),
        Row(
            "MSET 10" + suffix, lambda: "MSET " + words(10, lambda _: f"k{randrange(20_000)} {VALUE}"), STRINGS, depth=8
        ),
        Row(
            "MSET 100" + suffix,
            lambda: "MSET " + words(100, lambda _: f"k{randrange(20_000)} {VALUE}"),
            STRINGS,
            depth=1,
        ),
        Row("SCAN 100" + suffix, lambda: "SCAN 0 COUNT 100", STRINGS, depth=1),
    ]


ONE_SHARD = [
    Row("GET", lambda: f"GET k{randrange(20_000)}", STRINGS),
    Row("SET", lambda: f"SET k{randrange(20_000)} {VALUE}", STRINGS),
    Row("GET, no pipeline", lambda: f"GET k{randrange(20_000)}", STRINGS, depth=1),
    Row("SET, no pipeline", lambda: f"SET k{randrange(20_000)} {VALUE}", STRINGS, depth=1),
    SlowLogRow("SET, all in the slow log", lambda: f"SET k{randrange(20_000)} {VALUE}", STRINGS),
    Row(
        "9 GETs to 1 SET",
        lambda: f"GET k{randrange(20_000)}" if randrange(10) else f"SET k{randrange(20_000)} {VALUE}",
        STRINGS,
    ),
    Row("SET EX", lambda: f"SET k{randrange(20_000)} {VALUE} EX {600 + randrange(600)}", STRINGS),
    Row("SET PX, and its expiry", lambda: f"SET k{next(SERIAL)} {VALUE} PX 50", depth=128, clients=Expiry),
    Row("INCRBYFLOAT", lambda: f"INCRBYFLOAT k{randrange(1000)} 0.{randrange(100)}"),
    *large_value_rows(kib=1, depth=16),
    *large_value_rows(kib=16, depth=4),
    *large_value_rows(kib=256, depth=1),
    Row("HGETALL 50", lambda: f"HGETALL k{randrange(1000)}", HASHES),
    Row(
        "HGETALL 1000",
        lambda: f"HGETALL k{randrange(20)}",
        keys(20, "HSET", 1000, lambda i: f"field{i} {SHORT}"),
        depth=1,
    ),
    Row("HMGET 5 of 50", lambda: f"HMGET k{randrange(1000)} " + words(5, lambda _: f"field{randrange(50)}"), HASHES),
    Row("HSET 10, new key", lambda: f"HSET k{next(SERIAL)} " + words(10, lambda i: f"field{i} {SHORT}")),
    Row("HINCRBY", lambda: f"HINCRBY k{randrange(1000)} visits 1", HASHES),
    Row("LRANGE 100", lambda: f"LRANGE k{randrange(20)} 0 99", LISTS),
    Row("LRANGE 1000", lambda: f"LRANGE k{randrange(20)} 0 -1", LISTS, depth=1),
    Row("LPUSH, RPOP", lambda: f"LPUSH k0 {VALUE};RPOP k0", LISTS),
    Row("LPUSH, LTRIM", lambda: f"LPUSH k0 {VALUE};LTRIM k0 0 999", LISTS),
    Row("LPUSH, LREM", lambda: f"LPUSH k0 job{(n := next(SERIAL))};LREM k0 -1 job{n}", LISTS, depth=4),
    Row("BLPOP, RPUSH", lambda: f"RPUSH jobs {VALUE}", depth=1, clients=Blocking),
    Row("SMEMBERS 850", lambda: f"SMEMBERS k{randrange(10)}", SETS, depth=1),
    Row("SMEMBERS 90 integers", lambda: f"SMEMBERS k{randrange(100)}", INTEGER_SETS),
    Row("SINTER 850", lambda: f"SINTER k{randrange(5)} k{5 + randrange(5)}", SETS, depth=1),
    Row("SINTER 90 integers", lambda: f"SINTER k{randrange(50)} k{50 + randrange(50)}", INTEGER_SETS),
    Row(
        "SADD 100 integers, new key",
        lambda: f"SADD k{next(SERIAL)} " + words(100, lambda _: str(randrange(10**6))),
        depth=4,
    ),
    Row("ZADD", lambda: f"ZADD k0 {randrange(10**6)} player{randrange(100_000)}", BOARD),
    Row("ZRANK", lambda: f"ZRANK k0 player{randrange(100_000)}", BOARD),
    Row("ZRANGEBYSCORE 100", lambda: f"ZRANGEBYSCORE k0 {randrange(90)} +inf LIMIT 0 100", RATINGS),
    Row("ZRANGE 100 WITHSCORES, integers", lambda: "ZRANGE k0 0 99 REV WITHSCORES", BOARD, depth=4),
    Row("ZRANGE 100 WITHSCORES, fractions", lambda: f"ZRANGE k{randrange(10)} 0 99 WITHSCORES", RATINGS, depth=4),
    Row("ZUNIONSTORE 850", lambda: f"ZUNIONSTORE out 2 k{randrange(5)} k{5 + randrange(5)}", crowded(RATINGS), depth=1),
    Row("XADD", lambda: f"XADD k0 * user u1 event click page {SHORT}"),
    Row("XADD MAXLEN", lambda: f"XADD k0 MAXLEN ~ 5000 * user u1 event click page {SHORT}", stream),
    Row("XRANGE 100", lambda: f"XRANGE k0 {randrange(4900)} + COUNT 100", stream, depth=4),
    Row(
        "10 XADDs, XREADGROUP, XACK",
        consume,
        lambda: [f"XGROUP CREATE k{i} g $ MKSTREAM" for i in range(CLIENTS)],
        depth=1,
    ),
    Row("PFADD, dense", lambda: f"PFADD k{randrange(7)} user{randrange(10**9)}", DENSE),
    Row("PFADD, sparse", lambda: f"PFADD k{randrange(200)} user{randrange(600)}", SPARSE),
    Row("PFCOUNT", lambda: f"PFCOUNT k{randrange(7)}", DENSE),
    Row("PFCOUNT of 7 keys", lambda: "PFCOUNT k0 k1 k2 k3 k4 k5 k6", DENSE, depth=1),
    Row("PFMERGE of 3 keys", lambda: "PFMERGE out k0 k1 k2", DENSE, depth=1),
    Row(
        "GEOSEARCH",
        lambda: (
            f"GEOSEARCH k0 FROMLONLAT 13.{randrange(10, 90)} 52.{randrange(10, 90)} BYRADIUS 3 km ASC COUNT 20 WITHDIST"
        ),
        PLACES,
        depth=4,
    ),
    Row("BITCOUNT 128 KiB", lambda: f"BITCOUNT k{randrange(4)}", strings(4, 1 << 17), depth=4),
    Row("BITOP 128 KiB", lambda: "BITOP AND out k0 k1 k2", crowded(strings(4, 1 << 17)), depth=1),
    Row("PUBLISH to 50", lambda: f"PUBLISH news {VALUE}", depth=4, clients=FanOut),
    Row("MULTI: INCR, EXPIRE", lambda: f"MULTI;INCR k{(k := randrange(1000))};EXPIRE k{k} 600;EXEC", depth=8),
    Row("MULTI: sliding window", sliding_window, depth=8),
    Row("Lua: counter", lambda: f"{lua.COUNTER} 1 k{randrange(1000)}"),
    Row("Lua: token bucket", lambda: f"{lua.BUCKET} 1 k{randrange(1000)} {next(SERIAL)}"),
    Row("Lua: one ZADD", lambda: f"{lua.ONE_ZADD} 1 k0 {randrange(10**6)} player{randrange(100_000)}", BOARD),
    Row("Lua: 50 HGETs", lambda: f"{lua.CALLS} 1 k{randrange(1000)}", HASHES, depth=4),
    Row("Lua: arithmetic", lambda: f"{lua.ARITHMETIC} 1 k0", depth=1),
    Row("Lua: tables", lambda: f"{lua.TABLES} 1 k0", depth=1),
    Row("Lua: strings", lambda: f"{lua.TEXTS} 1 k0", depth=1),
    Row("Lua: cjson", lambda: f"{lua.CJSON} 1 k0 {DOCUMENT}", depth=4),
    Row("Lua: cmsgpack", lambda: f"{lua.CMSGPACK} 1 k0", depth=4),
    Row("BullMQ job", clients=BullMq),
    Row("new connection", lambda: "GET k0", depth=1, clients=Reconnecting),
]

SMALL_HASHES = many_small("HSET", lambda i: f"field{i} {SHORT}")
SMALL_COLLECTIONS = [
    Row("HGET, a million keys", lambda: f"HGET k{randrange(MANY_KEYS)} field{randrange(5)}", SMALL_HASHES),
    Row(
        "HSET, a million keys",
        lambda: f"HSET k{randrange(MANY_KEYS)} field{randrange(5)} {randrange(10**9, 10**10)}",
        SMALL_HASHES,
    ),
    Row(
        "SADD, a million keys",
        lambda: f"SADD k{randrange(MANY_KEYS)} member{randrange(10)}",
        many_small("SADD", lambda i: f"member{i}"),
    ),
    Row(
        "ZADD, a million keys",
        lambda: f"ZADD k{randrange(MANY_KEYS)} {randrange(10**6)} member{randrange(5)}",
        many_small("ZADD", lambda i: f"{i * 200_000} member{i}"),
    ),
    Row("LPUSH, a million keys", lambda: f"LPUSH k{randrange(MANY_KEYS)} {SHORT}", many_small("RPUSH", lambda _: SHORT)),
]

EIGHT_SHARDS = [
    *multi_key_rows(", 8 shards"),
    Row(
        "MULTI of two keys, 8 shards",
        lambda: f"MULTI;SADD queues q{(k := randrange(4))};LPUSH queue:q{k} {VALUE};EXEC",
        depth=1,
    ),
    Row(
        "MULTI of 10 SETs, 8 shards",
        lambda: "MULTI;" + words(10, lambda _: f"SET k{randrange(20_000)} {VALUE};") + "EXEC",
        depth=1,
    ),
    Row("SINTER 850, 8 shards", lambda: f"SINTER k{randrange(5)} k{5 + randrange(5)}", SETS, depth=1),
    Row(
        "ZINTERSTORE 20 of 20,000, 8 shards",
        lambda: f"ZINTERSTORE out{randrange(1000)} 2 friends{randrange(100)} k0",
        friends,
        depth=1,
    ),
    Row("PFCOUNT of 7 keys, 8 shards", lambda: "PFCOUNT k0 k1 k2 k3 k4 k5 k6", DENSE, depth=1),
    Row("BullMQ job, 8 shards", clients=BullMq),
]

EVICTING = [
    Row("SET 1 KiB, evicting", lambda: f"SET new{next(SERIAL)} " + "v" * 1024, strings(20_000, 1024)),
]

TLS = [
    Row("TLS: GET", lambda: f"GET k{randrange(20_000)}", STRINGS),
    Row("TLS: GET 16 KiB", lambda: f"GET k{randrange(512)}", strings(512, 16384), depth=4),
    Row("TLS: new connection", lambda: "GET k0", depth=1, clients=Reconnecting),
]

CPU_GROUPS = [
    (Setup(), ONE_SHARD),
    (Setup(), multi_key_rows()),
    (Setup(), SMALL_COLLECTIONS),
    (Setup(shards=8), EIGHT_SHARDS),
    (Setup(memory_limit="16mb"), EVICTING),
    (Setup(tls=True), TLS),
]
