#!/bin/bash
# The first process of the node's namespaces. up.sh starts it.
set -euo pipefail
[ $$ = 1 ] || { echo "use up.sh" >&2; exit 1; }
cd "$FOLDER/state" && mkdir -p logs pids stopped cni var/{lib,log,tmp,cache} tmp volumes && ln -s /run var/run
address=10.244.0.1
# Keeps a program running, unless the file stopped/NAME exists.
start() {
  while true; do
    [ -e "stopped/$1" ] || (echo $BASHPID >"pids/$1" && exec "$@") || true
    sleep 1
  done &>"logs/$1.log" &
}
retry() { for _ in {1..180}; do "$@" &>/dev/null && return; sleep 1; done; "$@"; }

hostname node
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
while IFS=: read -r _ controller _; do
  [ -z "$controller" ] || mount --mkdir -t cgroup -o "${controller/name=/none,name=}" cgroup "/sys/fs/cgroup/${controller#name=}"
done </proc/self/cgroup
mount -t tmpfs tmpfs /run
mount --bind var /var
libraries=/usr/lib/$(uname -m)-linux-gnu # buildah starts itself again without LD_LIBRARY_PATH.
mount -t overlay -o "lowerdir=$libraries:$FOLDER/tools$libraries" overlay $libraries
mount --make-rshared /
export TMPDIR=$PWD/tmp

ip link set lo up
ip link add cni0 address 02:00:00:00:00:01 type bridge
ip address add $address/24 dev cni0
ip link set cni0 up
ip route add default dev cni0 # The bridge leads to the pods only.
cat >cni/pods.conflist <<END
{ "cniVersion": "0.4.0", "name": "pods", "plugins": [{ "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": { "type": "host-local", "subnet": "10.244.0.0/24" } }] }
END

cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_apparmor = true
restrict_oom_score_adj = true
disable_hugetlb_controller = true
cni = { bin_dir = "$FOLDER/tools/usr/lib/cni", conf_dir = "$PWD/cni" }
END
start containerd --config containerd.toml

version=$(kubeadm version -o short)
for phase in "certs all" "kubeconfig super-admin --kubeconfig-dir $PWD"; do
  kubeadm init phase $phase --cert-dir "$PWD/pki" --apiserver-advertise-address $address --kubernetes-version "$version" &>>logs/kubeadm.log
done
start raftkv etcd --data-dir store
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address --service-cluster-ip-range 10.96.0.0/24 \
  --authorization-mode RBAC --client-ca-file pki/ca.crt --tls-cert-file pki/apiserver.crt --tls-private-key-file pki/apiserver.key \
  --kubelet-client-certificate pki/apiserver-kubelet-client.crt --kubelet-client-key pki/apiserver-kubelet-client.key \
  --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
  --service-account-key-file pki/sa.pub --service-account-signing-key-file pki/sa.key
retry kubectl get --raw /readyz
start kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file pki/ca.crt \
  --service-account-private-key-file pki/sa.key --flex-volume-plugin-dir /var/lib/flex --pvclaimbinder-sync-period 5s
start kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0

cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: { KubeletInUserNamespace: true }
authentication: { x509: { clientCAFile: $PWD/pki/ca.crt } }
authorization: { mode: AlwaysAllow }
cgroupDriver: cgroupfs
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/flex
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: 1Gi }
END
start kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip $address
start kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 \
  --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0

# As with kubeadm, names of the cluster are not cached.
cat >Corefile <<END
. {
  bind $address
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $KUBECONFIG
    ttl 30
  }
}
END
start coredns

retry kubectl wait --for condition=Ready node/node
touch ready
wait
