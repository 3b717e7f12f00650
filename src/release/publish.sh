#!/bin/sh
# Publishes the files that each platform has built: `publish.sh FOLDER VERSION IMAGE PLATFORM...`. Use `make publish`.
# It compiles nothing, so that users get the bytes that were tested.
set -eu
cd "$1"
version=$2
image=$3
shift 3

fail() {
  echo "$1" >&2
  exit 1
}

case $image in
*[.:]*/*) ;;
*) fail "IMAGE must begin with a registry, as in registry.example.com/raftkv, not \"$image\"" ;;
esac

chart=raftkv-$version.tgz
files="$chart raftkv-client-$version.tgz"
reports=
for platform; do
  files="$files raftkv-$version-$platform.tar.gz"
  reports="$reports raftkv-$version-$platform.tested"
done
for file in $files $reports image-x64.tar image-arm64.tar image-etcd-x64.tar image-etcd-arm64.tar; do
  [ -s "$file" ] || fail "$PWD/$file is missing: nothing was published"
done
shasum -a 256 $files >SHA256SUMS
cat $reports >TESTED.txt

for suffix in "" -etcd; do
  list=localhost/raftkv-publish-$$
  podman manifest create $list
  for cpu in x64 arm64; do podman manifest add $list "docker-archive:$PWD/image$suffix-$cpu.tar"; done
  podman manifest push --all --rm $list "docker://$image$suffix:$version"
done
helm push "$chart" "oci://$image/charts"

# This step comes last, because only it cannot be repeated, and it announces the others.
gh release create "v$version" --verify-tag --title "RaftKV $version" $files SHA256SUMS TESTED.txt --notes \
  "Images: \`$image:$version\` and \`$image-etcd:$version\`. Chart: \`helm install raftkv oci://$image/charts/raftkv --version $version\`."
