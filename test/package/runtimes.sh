#!/usr/bin/env bash
# Installs a packed tarball and runs fixtures/features.mjs on one runtime or installer, which must be on the path.
# docs/runtimes.md has the results. `windows` takes the path of node.exe.
# Usage: test/package/runtimes.sh <tarball> node|permission|pnpm|pnp|bun|deno|windows [node.exe]
set -euo pipefail

tarball=$(realpath "$1")
top=$(realpath "$(dirname "$0")/../..")
project=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-runtime.XXXXXX")
trap 'rm -rf "$project"' EXIT

cd "$project"
cp -r "$top/test/package/fixtures/features.mjs" "$top/test/fixtures/tls" .
echo '{ "name": "runtimes", "private": true }' > package.json
mkdir tmp
others=()
for name in lmdb socket.io socket.io-adapter socket.io-client; do
  others+=("$name@$(node -p 'require(process.argv[1]).version' "$top/node_modules/$name/package.json")")
done
install() {
  npm install --silent --no-audit --no-fund --prefer-offline --ignore-scripts "$tarball" "${others[@]}" "$@"
}

case $2 in
  node)
    install
    node features.mjs
    ;;
  permission)
    install
    TMPDIR=$project/tmp node --no-warnings --permission --allow-net --allow-child-process --allow-addons \
      --allow-fs-read='*' --allow-fs-write="$project" features.mjs
    ;;
  pnpm)
    pnpm add "$tarball"
    # lmdb has an install script, for which pnpm would fail
    pnpm add --ignore-scripts "${others[@]}"
    node features.mjs
    ;;
  pnp)
    touch yarn.lock
    YARN_ENABLE_TELEMETRY=0 YARN_ENABLE_SCRIPTS=0 YARN_ENABLE_IMMUTABLE_INSTALLS=0 YARN_NODE_LINKER=pnp \
      yarn add "telepathine@$tarball" "${others[@]}"
    yarn node features.mjs
    ;;
  bun)
    install
    DO_NOT_TRACK=1 bun --no-install features.mjs
    ;;
  deno)
    install
    DENO_NO_UPDATE_CHECK=1 deno run --allow-all features.mjs
    ;;
  windows)
    install --os=win32
    export WINEPREFIX=$project/wine WINEDEBUG=-all
    trap 'wineserver --kill --wait || true; rm -rf "$project"' EXIT
    wine winecfg -v win10 > wine.txt 2>&1
    # Node.js cannot write to a pipe of Linux there, and LMDB cannot open a folder.
    wine "$3" features.mjs durable > output.txt 2>&1 || code=$?
    cat output.txt
    exit "${code:-0}"
    ;;
  *)
    echo "the runtime must be node, permission, pnpm, pnp, bun, deno or windows, got $2" >&2
    exit 2
    ;;
esac
