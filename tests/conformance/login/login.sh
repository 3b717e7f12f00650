# Logs in with etcdctl: see ../logins.ts.
flags="--endpoints=https://localhost:$1 --cacert=ca.crt --cert=tls.crt --key=tls.key ${2:+--user=$2:$3}"
etcdctl $flags put alice/etcdctl hello >/dev/null
etcdctl $flags get alice/etcdctl --print-value-only
etcdctl $flags lock alice/lock echo hello
etcdctl $flags get other 2>&1 | tail -n 1
