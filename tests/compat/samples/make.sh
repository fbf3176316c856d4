# Shared by the samples' `make` scripts. Sourcing it moves the script to its own network namespace and a temporary directory.
set -euo pipefail
# The nodes' addresses are stored in the data, and may be taken outside.
[ -n "${ALONE:-}" ] || ALONE=1 exec unshare --net "$0"
ip link set lo up

here=$(realpath "$(dirname "$0")")
pontoon=$(realpath "${PONTOON:-target/release/pontoon}")
work=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; rm -r "$work"' EXIT
cd "$work"
node_flags=()

unpack() { tar -xJf "$here/../$1/data.tar.xz" --wildcards 'shards.*' n1 n2 n3; }
patiently() {
  for _ in $(seq 1000); do "$@" >said 2>&1 && return || sleep 0.3; done
  cat said >&2
  return 1
}
answers() { [ "$(redis-cli "${@:2}")" = "$1" ]; }
say() { redis-cli -e -n "$database" "$@" >said || { cat said >&2; return 1; }; }
# Records a request and its current reply.
ask() {
  local words reply
  words=$(printf '"%s", ' "$@")
  reply=$(redis-cli -e -2 --json -n "$database" "$@")
  echo "{\"command\": [${words%, }], \"reply\": $reply}" >>expected
}
use() { database=$1 && ask SELECT "$1"; }

start_nodes() {
  nodes=()
  for name in n1 n2 n3; do
    "$pontoon" node --name $name --data $name --admin-listen 127.0.0.1:910${name#n} "${node_flags[@]}" "$@" 2>$name.log &
    nodes+=($!)
  done
  patiently answers 0 EXISTS nothing
}
restart_nodes() {
  kill "${nodes[@]}"
  wait "${nodes[@]}"
  start_nodes "$@"
}
snapshots() { printf '%s\n' n?/snapshots/*; }
# Logs entries that are not writes. Succeeds once the catalog and all shards have a new snapshot.
renewed() {
  "$pontoon" verify
  "$pontoon" autopilot pause
  ! snapshots | grep -Fxf before
}
# Starts the backup. With these limits, no further snapshot is due, unless entries are slow to apply. What follows is in the log alone.
begin_log() {
  restart_nodes --log-segment-bytes 8388608 --snapshot-entries 1000000
  "$pontoon" backup backup --follow --every 1s >backup.log 2>&1 &
  backup=$!
  patiently "$pontoon" backup backup --check
}
# Kills all processes and writes the sample. Fails if there is a snapshot that the file `before` does not list.
finish() {
  use 0
  kill $backup
  wait $backup

  kill -9 $(jobs -p)
  wait 2>/dev/null
  if ls n?/snapshots/* | grep -Fvxf before; then
    echo "these snapshots cover entries that must be in the log alone: use a release build on an idle machine" >&2
    exit 1
  fi
  tar -cJf "$here/data.tar.xz" shards.* n1 n2 n3 backup
  { echo '['; sed '$!s/$/,/' expected; echo ']'; } >"$here/expected.json"
}
decisions() { "$pontoon" autopilot log | grep -c " $1 " || true; }
has_decided() { (($(decisions "$1") > $2)); }
