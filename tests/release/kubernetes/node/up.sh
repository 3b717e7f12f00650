#!/bin/bash
# up.sh FOLDER: runs a Kubernetes node until SIGTERM. Needs root, cgroup v1, prepare.sh, and FOLDER/bin/raftkv as the store.
# The node's root is an unprivileged user of the machine, so it can change no machine-wide setting.
# FOLDER/enter runs a command inside the node. FOLDER/client runs one with the node's network and DNS, but the machine's files.
set -euo pipefail
export FOLDER=$(realpath "$1") HERE=$(dirname "$(realpath "$0")")
owner=1000000 groups=() node=
[ -d /sys/fs/cgroup/memory ] || { echo "the node needs cgroup v1" >&2; exit 1; }
exec 9>"$FOLDER/lock"
flock --nonblock 9 || { echo "a node is already running in $FOLDER" >&2; exit 1; }
finish() {
  set +e
  [ -z "$node" ] || { kill -9 "$node"; wait "$node"; } 2>/dev/null
  for group in "${groups[@]}"; do
    for _ in {1..60}; do find "$group" -depth -type d -delete 2>/dev/null && break; sleep 0.5; done
  done
  mkdir -p "$FOLDER/logs/node" && cp "$FOLDER"/state/logs/* "$FOLDER/logs/node"
  rm -rf --one-file-system "$FOLDER"/{state,enter,client,bin}
}
trap finish EXIT
rm -rf --one-file-system "$FOLDER/state"
# The node's user may be unable to read the checkout.
install -m 755 "${HERE}/inside.sh" "$FOLDER/bin"
install -d -o $owner -g $owner "$FOLDER/state"

# New cgroups below the caller's, whose limits therefore still apply.
while IFS=: read -r _ controller path; do
  name=${controller#name=}
  group=/sys/fs/cgroup/${name:-unified}${path%/}/test-node-$$
  mkdir "$group" && groups+=("$group")
  [ "$name" != cpuset ] || for file in cpus mems; do cat "$group/../cpuset.$file" >"$group/cpuset.$file"; done
  chown -R $owner:$owner "$group"
done </proc/self/cgroup

tools=$FOLDER/tools libraries=lib/$(uname -m)-linux-gnu
variables=(FOLDER="$FOLDER" HOME="$FOLDER/state" KUBECONFIG="$FOLDER/state/super-admin.conf"
  PATH="$FOLDER/bin:$tools/usr/bin:$tools/usr/sbin:$FOLDER/conda/bin:/usr/sbin:/usr/bin:/sbin:/bin"
  LD_LIBRARY_PATH="$tools/usr/$libraries:$tools/$libraries" XTABLES_LIBDIR="$tools/usr/$libraries/xtables")
(
  for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
  exec env -i "${variables[@]}" unshare --user --keep-caps bash -c 'until grep -q . /proc/self/gid_map; do sleep 0.1; done
    exec setpriv --reuid 0 --regid 0 --clear-groups unshare -n -m -p -C -u -i -f --mount-proc --kill-child inside.sh' 9>&-
) &
node=$!
while [ "$(readlink /proc/$node/ns/user)" = "$(readlink /proc/$$/ns/user)" ]; do sleep 0.1; done
for map in uid_map gid_map; do echo "0 $owner 65536" >/proc/$node/$map; done
until first=$(pgrep -P $node -x inside.sh); do kill -0 $node; sleep 0.1; done
cat >"$FOLDER/enter" <<END
#!/bin/bash
for group in ${groups[*]}; do echo \$\$ >\$group/cgroup.procs; done
exec env -i ${variables[*]@Q} nsenter -t $first -U -n -m -p -C -u -i -w "\$@"
END
echo "nameserver 10.244.0.1
search cluster.local
options ndots:4" >"$FOLDER/state/resolv.conf"
cat >"$FOLDER/client" <<END
#!/bin/bash
exec env -i HOME="$FOLDER/state/client" KUBECONFIG="$FOLDER/state/super-admin.conf" PATH="$FOLDER/conda/bin:\$PATH" TMPDIR="$(dirname "$FOLDER")" \\
  nsenter -t $first -n unshare -m sh -c 'mount --bind "$FOLDER/state/resolv.conf" /etc/resolv.conf && exec "\$@"' - "\$@"
END
chmod +x "$FOLDER"/{enter,client}
wait $node
