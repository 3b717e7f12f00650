#!/bin/sh
# Compiles the executable: `compile.sh BUN --outfile FILE [FLAG...]`, in the root of the sources. The flags go to `bun build`.
set -eu
bun=$1
shift

version=$(sed -n 's/^  "version": "\(.*\)",$/\1/p' package.json)
commit=
# Without .git here, git would name the commit of a repository that these sources were unpacked in.
if [ -e .git ] && commit=$(git rev-parse --short=7 HEAD 2>/dev/null); then
  [ -z "$(git status --porcelain)" ] || commit=$commit-dirty
fi

# With bytecode, a process does not parse the program when it starts.
# cli/dispatch.ts ends the JIT policy, and server/warm-up/ that of a member.
# No --splitting: beside the web pages, some chunks then cannot be found.
exec "$bun" build src/main.ts --compile --production --minify --sourcemap --bytecode --format=esm --compile-jit-policy 100 \
  --no-compile-autoload-dotenv --no-compile-autoload-bunfig \
  --define BUILD_VERSION="\"$version\"" --define BUILD_COMMIT="\"$commit\"" "$@"
