#!/usr/bin/env bash
# Installs the last commit by its git URL, for which npm has to build the package itself. The same must come out as is in
# the tarball, which consumer.sh tries.
# Usage: test/package/giturl.sh <tarball>
set -euo pipefail

tarball=$(realpath "$1")
top=$(realpath "$(dirname "$0")/../..")
project=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-giturl.XXXXXX")
trap 'rm -rf "$project"' EXIT

cd "$project"
cp "$top/test/package/fixtures/doors.mjs" .
echo '{ "name": "giturl", "private": true }' > package.json
npm install --no-audit --no-fund --prefer-offline "git+file://$top#$(git -C "$top" rev-parse HEAD)"
node doors.mjs
(cd "$top" && TELEPATHINE_PAGES=README.md TELEPATHINE_INSTALLED=$project node --import tsx test/docs.long.test.ts)
mkdir packed
tar -xzf "$tarball" -C packed
diff -r packed/package node_modules/telepathine
echo 'a git URL and the tarball install the same files'
