#!/bin/bash
# Leader election: one instance of this script leads at a time. The next takes over immediately when the leader exits,
# or within 5 s if it dies.
#
#   leader.sh NAME
me=${1:?usage: leader.sh NAME}
cli=(redis-cli -e -u "${REDIS_URL:-redis://127.0.0.1}")

leave() {
    [ -n "$token" ] && echo "$me stops" && timeout 1 "${cli[@]}" GROUP.LEAVE leader "$me" "$token" >/dev/null
    token=
}
trap leave EXIT
trap exit INT TERM

while true; do
    token=$("${cli[@]}" GROUP.JOIN leader "$me" 5000 MAX 1 BLOCK 1000) || { token=; sleep 1; }
    [ -n "$token" ] || continue
    # A heartbeat and the work each get 1 s. So a partitioned leader stops 3 s after sending its last good heartbeat, 2
    # s before its lease expires.
    while round=$(timeout 1 "${cli[@]}" GROUP.BEAT leader "$me" "$token" 5000) && [ -n "$round" ]; do
        echo "$me leads with token $token" # a database can refuse lower tokens than the highest that it has seen
        sleep 1                            # the work
    done
    leave
done
