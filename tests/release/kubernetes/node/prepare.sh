#!/bin/bash
# prepare.sh FOLDER: unpacks the tools of a node, and a minimal Debian 13, into FOLDER. Installs nothing, and starts no service.
set -euo pipefail
umask 022
mkdir -p "$1"
[ -O "$1" ] && [ ! -L "$1" ] || { echo "$1 belongs to another user" >&2; exit 1; }
cd "$1"
[ ! -f prepared ] || exit 0

mkdir -p debs/partial tools
apt-get update -qq || true # The lists may be current even if one source fails.
apt-get install -qq --download-only --reinstall --no-install-recommends -o Dir::Cache::archives="$PWD/debs" -o Debug::NoLocking=1 \
  containerd runc containernetworking-plugins buildah golang-github-containers-common iptables conntrack catatonit debootstrap
for package in debs/*.deb; do dpkg -x "$package" tools; done
for name in {iptables,ip6tables}{,-save,-restore}; do ln -sf xtables-nft-multi "tools/usr/sbin/$name"; done

micromamba create -q -y -p "$PWD/conda" -c conda-forge kubernetes-{client,node,server}=1.34 kubernetes-helm coredns etcd &
rm -rf --one-file-system base
DEBOOTSTRAP_DIR=$PWD/tools/usr/share/debootstrap unshare -m -p -f --mount-proc tools/usr/sbin/debootstrap --variant=minbase trixie base >/dev/null
tar -C base --exclude='./dev/*' --exclude='./var/cache/apt/*' --exclude='./var/lib/apt/lists/*' --exclude='./usr/share/locale' -cf base.tar .
wait $!
rm -rf --one-file-system base debs
touch prepared
