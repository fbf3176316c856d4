#!/bin/bash
# A leader. Of all who run this, one leads at a time. When it ends the next one leads at once, when it dies within 5 s.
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
    # A beat has 1 s and the work 1 s. So a leader that is cut off stops 3 s after it sent its last good beat, 2 s before its place is free.
    while round=$(timeout 1 "${cli[@]}" GROUP.BEAT leader "$me" "$token" 5000) && [ -n "$round" ]; do
        echo "$me leads with token $token" # a database can refuse lower tokens than the highest that it has seen
        sleep 1                            # the work
    done
    leave
done
