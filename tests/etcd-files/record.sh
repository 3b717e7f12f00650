#!/bin/bash
# Packs files that a real etcd has written. The ports are fixed, so give it a network of its own:
#
#   unshare -rn tests/etcd-files/record.sh DIRECTORY_WITH_ETCD_ETCDCTL_AND_ETCDUTL
#
#   snapshot.db   history from revision 6 on, leases, users and roles; answers.jsonl has all keys at each of its revisions
#   a, b, c       the members that had this data, stopped one after the other. The learner d was added, and never started
#   behind        c before the last writes
#   restored      made of snapshot.db; from 3.5 on with a bump of 1000
#   killed        a cluster of one, with a write that only its log has; killed-wal is its --wal-dir
set -euo pipefail
PATH=$(realpath "$1"):$PATH
out=$(realpath "$(dirname "$0")")/$(etcd --version | awk 'NR == 1 { print $3 }').tar.gz
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
ip link set lo up
declare -A port=([a]=1 [b]=2 [c]=3 [killed]=5) pid

start() {
  local peer=http://127.0.0.1:2380${port[$1]} client=http://127.0.0.1:2379${port[$1]}
  etcd --name "$1" --data-dir "$1" --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --listen-client-urls "$client" \
    --advertise-client-urls "$client" --bcrypt-cost 4 --strict-reconfig-check=false --heartbeat-interval 30 --election-timeout 300 \
    "${@:2}" 2>/dev/null &
  pid[$1]=$!
}
stop() { kill "${2:--TERM}" "${pid[$1]}"; wait "${pid[$1]}" || true; }
ctl() { etcdctl --endpoints "${at:-127.0.0.1:23791}" "$@"; }
ready() { until ctl get ready 2>/dev/null; do sleep 0.2; done; }

for name in a b c; do
  start $name --initial-cluster a=http://127.0.0.1:23801,b=http://127.0.0.1:23802,c=http://127.0.0.1:23803
done
ready
{
  ctl put old 1; ctl put gone 1; ctl put old 2; ctl del gone; ctl del old; ctl put old 3; ctl put empty ""
  ctl put $'\xff\xfe' $'\x80\x01'
  ctl put large "$(seq 5000 | tr -d '\n')"
  ctl put leased 1 --lease "$(ctl lease grant 9000 | awk '{ print $2 }')"
  ctl lease grant 7000
  { echo; for n in $(seq 100); do echo "put many/$n $n-of-a-hundred-keys-in-one-revision"; done; echo; echo; } | ctl txn
  ctl del --prefix many/1
  ctl compact 6 --physical
  at=127.0.0.1:23793 ready
  stop c; cp -r c behind; start c
  ctl put old 4
  ctl member add d --learner --peer-urls http://127.0.0.1:23804
  ctl user add root:secret; ctl user grant-role root root; ctl user add ann:pässword; ctl user add robot --no-password
  ctl role add reader; ctl user grant-role ann reader
  ctl role grant-permission reader read many/ --prefix; ctl role grant-permission reader readwrite old
  ctl role grant-permission reader write x --from-key
} >/dev/null
for revision in $(seq 6 14); do ctl get "" --from-key --rev "$revision" -w json; done >answers.jsonl
ctl auth enable
at=127.0.0.1:23793 ctl --user root:secret get old --command-timeout 20s >/dev/null
ctl --user root:secret snapshot save snapshot.db
for name in a b c; do stop $name; sleep 1; done

if command -v etcdutl >/dev/null; then
  etcdutl snapshot restore snapshot.db --data-dir restored --bump-revision 1000 --mark-compacted
else
  etcdctl snapshot restore snapshot.db --data-dir restored
fi

start killed --initial-cluster killed=http://127.0.0.1:23805 --wal-dir killed-wal --backend-batch-interval 1h
at=127.0.0.1:23795 ready
at=127.0.0.1:23795 ctl put acknowledged 1
stop killed -KILL

# etcd allocates 64 MB for a log file and 16 MB for a database, and uses only their beginnings here.
find . -name '*.tmp' -delete
find . -name '*.wal' -exec truncate -s '<64K' {} +
find . -name db -exec truncate -s '<256K' {} +
tar -czf "$out" --owner 0 --group 0 -- *
