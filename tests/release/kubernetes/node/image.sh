#!/bin/bash
# FOLDER/enter image.sh RELEASE NAME [FLAG...]: builds the Containerfile of an unpacked release, unless the node has the image NAME.
# The flags go to buildah. Nothing is pulled: the images that the Containerfile names are made of the files of prepare.sh.
set -euo pipefail
release=$1 name=$2
shift 2
export STORAGE_DRIVER=overlay BUILDAH_ISOLATION=chroot TMPDIR=$HOME/tmp XDG_RUNTIME_DIR=/run
policy=(--quiet --signature-policy "$FOLDER/tools/etc/containers/policy.json")
exec 9>"$TMPDIR/image.lock" && flock 9
has() { [ -n "$(ctr -n k8s.io images list --quiet "name==$1")" ]; }
load() {
  rm -f "$TMPDIR/image.tar"
  buildah push "${policy[@]}" "$1" "docker-archive:$TMPDIR/image.tar:$1"
  ctr -n k8s.io images import "$TMPDIR/image.tar"
}

if ! has localhost/pause:1; then
  base=$(buildah from "${policy[@]}" scratch)
  buildah add --quiet "$base" "$FOLDER/base.tar" /
  buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$base"
  buildah commit "${policy[@]}" --rm "$base" docker.io/library/debian:13-slim

  # The etcd of conda-forge is older than etcdutl, whose commands are still in etcdctl.
  etcd=$(buildah from "${policy[@]}" scratch)
  for program in etcdctl etcdutl; do buildah copy --quiet "$etcd" "$FOLDER/conda/bin/etcdctl" /usr/local/bin/$program; done
  buildah commit "${policy[@]}" --rm "$etcd" localhost/etcd:1

  pause=$(buildah from "${policy[@]}" scratch)
  buildah copy --quiet "$pause" "$FOLDER/tools/usr/bin/catatonit" /pause
  buildah config --entrypoint '["/pause", "-P"]' "$pause"
  buildah commit "${policy[@]}" --rm "$pause" localhost/pause:1
  load localhost/pause:1
fi

has "$name" && exit
buildah build "${policy[@]}" --pull-never --build-arg ETCD_IMAGE=localhost/etcd:1 "$@" -t "$name" -f "$release/Containerfile" "$release"
load "$name"
buildah rmi "$name"
