#!/bin/bash
# Packs the data directories that a real etcd has after each kind of membership change. It needs a network of its own:
#
#   unshare -rn tests/etcd-files/record-members.sh DIRECTORY_WITH_ETCD_ETCDCTL_AND_ETCDUTL
#
#   log/STAGE/NAME        the stopped member NAME; Raft has never taken a snapshot
#   mixed/STAGE/NAME      the last change is in the log, and the earlier ones are in a snapshot
#   snapshot/STAGE/NAME   all changes are in a snapshot
#   */STAGE/members       what "etcdctl member list" printed
#   snapshot.db           saved after the stage "refused"; "restored" is made of it, and has never run
set -euo pipefail
PATH=$(realpath "$1"):$PATH
out=$(realpath "$(dirname "$0")")/members-$(etcd --version | awk 'NR == 1 { print $3 }').tar.zst
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
ip link set lo up
declare -A port pid

peer() { echo "http://127.0.0.1:2380${port[$1]}"; }
cluster() { for name in "$@"; do echo "$name=$(peer "$name")"; done | paste -sd,; }
ctl() { etcdctl --endpoints "127.0.0.1:2379${port[${at:-a}]}" --command-timeout 2s "$@"; }
retry() { until "$@" >/dev/null 2>&1; do sleep 0.2; done; }
id_of() { ctl member list | grep -F "$(peer "$1")" | cut -d, -f1; }
start() {
  local client=http://127.0.0.1:2379${port[$1]}
  etcd --name "$1" --data-dir "live/$1" --listen-peer-urls "$(peer "$1")" --initial-advertise-peer-urls "$(peer "$1")" \
    --listen-client-urls "$client" --advertise-client-urls "$client" --initial-cluster "$(cluster "$1")" \
    --strict-reconfig-check=false --heartbeat-interval 30 --election-timeout 300 "${@:2}" 2>/dev/null &
  pid[$1]=$!
}
join() { start "$1" --initial-cluster-state existing --initial-cluster "$(cluster "${!pid[@]}" "$1")"; }
has_key() { [ -n "$(at=$1 ctl get "$2" --consistency s)" ]; }
settle() {
  local key=$RANDOM$RANDOM
  # A member serves when it has published its name.
  for name in "${!pid[@]}"; do at=$name retry ctl get any --consistency s; done
  retry ctl put "$key" 1
  for name in "${!pid[@]}"; do retry has_key "$name" "$key"; done
}
stop() { kill "${pid[@]}"; wait; }
restart() { for name in "${!pid[@]}"; do start "$name" "$@"; done; settle; }
keep() {
  settle
  mkdir -p "$1"
  ctl member list >"$1/members"
  stop
  for name in "${!pid[@]}"; do cp -r --sparse=always "live/$name" "$1"; done
  trim "$1"
}
# etcd allocates 64 MB for a log file and 16 MB for a database, and uses only their beginnings here.
trim() {
  find "$1" -name '*.tmp' -delete
  find "$1" -name '*.wal' -exec truncate -s '<32K' {} +
  find "$1" -name db -exec truncate -s '<64K' {} +
}
stage() {
  keep "$mode/$1"
  if [ "$mode" = mixed ]; then restart --snapshot-count 1 --max-snapshots 1; settle; keep "snapshot/$1"; fi
  restart
}

for mode in log mixed; do
  rm -rf live
  port=([a]=1 [b]=2 [c]=3 [d]=4 [e]=5 [f]=6) pid=()
  start a; stage 0-alone
  ctl member add b --peer-urls "$(peer b)"; join b; stage 1-added
  ctl member add c --learner --peer-urls "$(peer c)"; join c; stage 2-learner
  retry ctl member promote "$(id_of c)"; stage 3-promoted
  id=$(id_of c); port[c]=7
  ctl member update "$id" --peer-urls "$(peer c)"; kill "${pid[c]}"; wait "${pid[c]}" || true; start c; stage 4-updated
  # etcd refuses these three when it applies them, so they are in its log.
  ctl member add e --learner --peer-urls "$(peer e)"
  ctl member add f --learner --peer-urls "$(peer f)" || true
  ctl member add f --peer-urls "$(peer b)" || true
  # 3.7.4 applies a refused update at its next start.
  [[ $out = *3.7.4* ]] || ctl member update "$(id_of c)" --peer-urls "$(peer b)" || true
  stage 5-refused
  ctl snapshot save snapshot.db
  ctl member remove "$(id_of e)"
  ctl member add d --peer-urls "$(peer d)"; stage 6-unstarted
  ctl member remove "$(id_of d)"
  ctl member remove "$(id_of b)" || true; kill "${pid[b]}" || true; wait "${pid[b]}" || true; unset 'pid[b]'; stage 7-removed
  stop; unset 'pid[c]'; start a --force-new-cluster; stage 8-forced
  stop
done >/dev/null

rm -rf live
for name in d e f; do
  "$(command -v etcdutl || echo etcdctl)" snapshot restore snapshot.db --name $name --data-dir live/$name \
    --initial-cluster "$(cluster d e f)" --initial-advertise-peer-urls "$(peer $name)"
done
cp -r live restored; trim restored
pid=([d]=0 [e]=0 [f]=0) at=d
restart; keep mixed/9-restored
rm -rf live
tar -c --owner 0 --group 0 --sort name -- * | zstd -19 --long=27 -fo "$out"
