#!/bin/bash
# Measures the CPU time of scripts in a whole `pontoon dev`, proxy and nodes included. Needs redis-cli and
# redis-benchmark.
#
#   benches/cluster/scripts.sh cost     a lock and a rate limiter beside a durable SET: 64 clients, three replicas, rounds that alternate
#   benches/cluster/scripts.sh budget   how long one replica takes to stop an endless loop over each kind of command
#
#   PONTOON=target/release/pontoon PORT=6390 ROUNDS=5 REQUESTS=100000
set -eu
: "${PONTOON:=target/release/pontoon}" "${PORT:=6390}" "${ROUNDS:=5}" "${REQUESTS:=100000}"
if [[ $("$PONTOON" --version) = *unoptimized* ]]; then
    echo "$PONTOON is an unoptimized build: run \`cargo build --release\`, and measure that program" >&2
    exit 2
fi

cli() { redis-cli -p "$PORT" "$@"; }
spent_us() { awk -v hz="$(getconf CLK_TCK)" '{ printf "%.0f", ($14 + $15) * 1e6 / hz }' "/proc/$pid/stat"; }

start() {
    data=$(mktemp -d)
    "$PONTOON" dev --shards 1 --replicas "$1" --listen "127.0.0.1:$PORT" --data "$data" >/dev/null &
    pid=$!
    trap 'kill $pid; wait $pid; rm -r "$data"' EXIT
    until [ "$(cli EVAL 'return 1' 0 2>&1)" = 1 ]; do kill -0 $pid; sleep 0.2; done
}

load_us() {
    local before=$(spent_us)
    redis-benchmark -p "$PORT" -c 64 -n "$REQUESTS" -r 10000 -q "$@" >/dev/null
    echo $(($(spent_us) - before))
}

cost() {
    start 3
    lock=$(cli SCRIPT LOAD "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
        return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', 600000)")
    limiter=$(cli SCRIPT LOAD "local count = redis.call('incr', KEYS[1])
        if count == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return {count, redis.call('pttl', KEYS[1])}")
    for _ in $(seq "$ROUNDS"); do
        echo "$(load_us SET key:__rand_int__ "$(printf %0100d 0)") $(load_us EVALSHA "$lock" 1 lock:__rand_int__ token)" \
            "$(load_us EVALSHA "$limiter" 1 limit:__rand_int__ 600000)" |
            awk -v n="$REQUESTS" '{ printf "SET %.1f us, lock %.2f times that, limiter %.2f\n", $1 / n, $2 / $1, $3 / $1 }'
    done
}

budget() {
    start 1
    for fill in "'set', 'k' .. i, i" "'rpush', 'list', i" "'sadd', 'set', 'm' .. i" "'hset', 'hash', i, i" "'zadd', 'zset', i, 'm' .. i"; do
        cli EVAL "for i = 1, 30000 do redis.call($fill) end" 0 >/dev/null
    done
    cli EVAL "redis.call('mset', 'long', ('x'):rep(1e6), 'short', ('ab'):rep(200), 'float', '1e4000')" 0 >/dev/null
    cli EVAL "redis.call('json.set', 'floats', '.', '[' .. ('1.5,'):rep(2000) .. '0]') redis.call('bf.reserve', 'small', 0.01, 1e4)
        redis.call('bf.reserve', 'large', 0.01, 4e7) redis.call('bf.reserve', 'precise', '1e-300', 3e5)" 0 >/dev/null
    while read -r command; do
        before=$(spent_us)
        reply=$(cli EVAL "local dump = redis.call('dump', 'zset') for i = 1, 1e9 do redis.pcall($command) end" 0)
        printf '%5d ms  %-70s %.28s\n' $((($(spent_us) - before) / 1000)) "$command" "$reply"
    done <<'COMMANDS'
'ping'
'get', 'k' .. i
'set', 'new' .. i, i, 'px', 1e6 + i
'hset', 'hash', i, 'other'
'hpexpire', 'hash', 1e6 + i, 'fields', 1, i % 30000
'zadd', 'zset', -i / 3, 'm' .. i % 30000
'zrange', 'zset', 0, -1, 'withscores'
'zrangebyscore', 'zset', 0, 'inf', 'limit', 29000, 1
'zrangestore', 'to', 'zset', 0, -1
'zunionstore', 'to', 2, 'zset', 'set'
'sinterstore', 'to', 'set', 'set'
'srandmember', 'set', -1000
'lrem', 'list', 0, 'none'
'copy', 'list', 'to', 'replace') redis.call('ltrim', 'to', 1, 2
'copy', 'set', 'to', 'replace') redis.call('spop', 'to', 20000
'sort', 'set', 'alpha', 'limit', 0, 1
'restore', 'to', 0, dump, 'replace'
'setrange', 'new' .. i, 1e6, 'x'
'setbit', 'long', i, 1
'bitcount', 'long'
'bitop', 'not', 'to', 'long'
'lcs', 'short', 'short'
'incrbyfloat', 'float', '1e-4000'
'incrbyfloat', 'k1', 0.1
'json.get', 'floats', '$[?@>2.5]'
'json.numincrby', 'floats', '$[*]', 0.1
'bf.add', 'small', i
'bf.add', 'large', i
'bf.exists', 'large', i
'bf.insert', 'precise', 'items', i
'keys', '*none'
'scan', 0, 'match', 'none', 'count', 1000
'hscan', 'hash', 0, 'match', 'none', 'count', 1000
'randomkey'
'dbsize'
'flushall'
COMMANDS
}

case "${1:-}" in
cost | budget) "$1" ;;
*) echo "usage: $0 cost|budget" >&2; exit 2 ;;
esac
