#!/usr/bin/env bash
# Runs Keyv's own test suite on the adapter of a packed tarball, with Keyv 5 and 6. It tests a folder and memory, and
# PostgreSQL if QUEUE has its URL.
# Usage: test/package/keyv.sh <tarball>
set -euo pipefail

tarball=$(realpath "$1")
fixtures=$(realpath "$(dirname "$0")/fixtures")
project=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-keyv.XXXXXX")
trap 'rm -rf "$project"' EXIT

cd "$project"
cp "$fixtures/keyv.mjs" keyv.test.mjs
echo '{ "name": "keyv-suite", "private": true }' > package.json
npm install --no-audit --no-fund --ignore-scripts "$tarball" lmdb pg keyv@5 keyv6@npm:keyv@6 @keyv/test-suite@2 vitest@4
npx --no-install -- vitest run --testTimeout 60000 --hookTimeout 60000
