#!/bin/sh
# Compiles the executable: `compile.sh BUN COMPILER --outfile FILE [FLAG...]`, in the root of the sources. The flags go to `bun build`.
#
#   aot        machine code for this platform, compiled ahead of time
#   jit        bytecode, which a just-in-time compiler translates while it runs; for any platform
#   hardened   as aot, but half as fast: it aborts where an assumption of the compiler is wrong. For tests
set -eu
bun=$1
compiler=$2
shift 2

case $compiler in
aot) flags="--aot --aot-harden=bounds-checks" ;;
hardened) flags="--aot --aot-harden=proof-checks,bounds-checks" ;;
# No --splitting: beside the web pages, some chunks then cannot be found.
jit) flags="--minify --sourcemap --bytecode --format=esm" ;;
*) echo "RAFTKV_COMPILER must be aot, jit or hardened, not \"$compiler\"" >&2 && exit 2 ;;
esac
[ "$compiler" = jit ] || echo "Compiling ahead of time takes up to a minute. RAFTKV_COMPILER=jit builds a slower executable in seconds." >&2

version=$(sed -n 's/^  "version": "\(.*\)",$/\1/p' package.json)
commit=
# Without .git here, git would name the commit of a repository that these sources were unpacked in.
if [ -e .git ] && commit=$(git rev-parse --short=7 HEAD 2>/dev/null); then
  [ -z "$(git status --porcelain)" ] || commit=$commit-dirty
fi

"$bun" build src/main.ts --compile --production $flags \
  --no-compile-autoload-dotenv --no-compile-autoload-bunfig \
  --define BUILD_VERSION="\"$version\"" --define BUILD_COMMIT="\"$commit\"" --define BUILD_COMPILER="\"$compiler\"" "$@"

while [ "$1" != --outfile ]; do shift; done
"$bun" src/release/keep-file-limit.ts "$2"
