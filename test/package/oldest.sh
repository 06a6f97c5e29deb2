#!/usr/bin/env bash
# Runs the tests of each adapter and driver in a copy of the sources, with the lowest package versions that
# docs/runtimes.md lists. Requires PostgreSQL, NATS, RabbitMQ and nginx.
# Usage: test/package/oldest.sh
set -euo pipefail

root=$(realpath "$(dirname "$0")/../..")
copy=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-oldest.XXXXXX")
trap 'rm -rf "$copy"' EXIT

cd "$root"
lowest=$(node --import tsx test/package/lowest-versions.ts)
mapfile -t packages <<< "$lowest"
# The OpenTelemetry SDK must load the same copy of the API as the tests.
for name in @opentelemetry/{context-async-hooks,sdk-trace-base}; do
  packages+=("$name@$(node -p "require('./node_modules/$name/package.json').version")")
done
# A shallow installation keeps their dependencies from replacing the project's own. It also gives each NATS package its
# own copy of @nats-io/nats-core, as users get when the two versions differ.
echo '{ "private": true }' > "$copy/package.json"
npm install --prefix "$copy" --no-audit --no-fund --ignore-scripts --legacy-peer-deps --install-strategy=shallow \
  "${packages[@]}"
for path in node_modules/[!@]* node_modules/@*/*; do
  [ -e "$copy/$path" ] || { mkdir -p "$copy/${path%/*}" && ln -s "$root/$path" "$copy/$path"; }
done
cp -r bench build docs examples lib simulation test package.json tsconfig.json .taprc "$copy"

# Some tests build the previous release from the git history.
GIT_DIR=$(git rev-parse --absolute-git-dir)
export GIT_DIR
cd "$copy"
status=0
run() { node --import tsx test/runner/run.ts --complete "$@" || status=1; }
# Socket.IO's long tests are left out, because they run the previous release, which requires Socket.IO 4.8.2.
run test/queue/{lmdb,amqp,postgres,jetstream}/engine.long.test.ts \
  test/queue/jetstream/{codes,reconnects}.long.test.ts test/queue/postgres/{open,stores}.long.test.ts \
  test/peer/serving/{fastify.long,user-server.long,user-server,mount}.test.ts \
  test/socketio test/store-adapters test/work/tracing.test.ts
TAP_GREP='/rate limit/' run test/examples.long.test.ts
timeout 120 node --import tsx test/package/fixtures/koa.mjs || { echo 'failed: Koa' && status=1; }
exit "$status"
