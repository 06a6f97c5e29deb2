#!/usr/bin/env bash
# Uses a packed tarball with the newest bundlers, the newest Jest and compiler, and the newest dependencies it allows.
# Usage: test/package/bundlers.sh <tarball>
set -euo pipefail

tarball=$(realpath "$1")
fixtures=$(realpath "$(dirname "$0")/fixtures")
project=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-bundlers.XXXXXX")
alone=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-alone.XXXXXX")
trap 'rm -rf "$project" "$alone"' EXIT

cd "$project"
cp "$fixtures"/* .
echo '{ "name": "bundlers", "private": true }' > package.json
npm install --no-audit --no-fund "$tarball" rollup @rollup/plugin-node-resolve @rollup/plugin-commonjs webpack jest \
  typescript
npm ls
node doors.mjs
node doors.cjs

# Rollup and webpack find no `require` in ES modules. Their bundles run where no packages are.
npx --no-install -- rollup page.mjs --silent --plugin 'node-resolve={preferBuiltins:true}' --plugin commonjs \
  --dir "$alone" --entryFileNames '[name].mjs' --chunkFileNames '[name].mjs'
node "$alone/page.mjs"
node -e '
  const options = { mode: "production", target: "node", entry: "./page.mjs", output: { path: process.argv[1] } }
  require("webpack")(options, (error, stats) => {
    if (error || stats.hasErrors()) throw error ?? new Error(stats.toString("errors-only"))
  })' "$alone/webpack"
node "$alone/webpack/main.js"

NODE_OPTIONS=--experimental-vm-modules npx --no-install -- jest peer.test.js
for types in 20 latest; do
  npm install --no-audit --no-fund "@types/node@$types"
  npx --no-install -- tsc --noEmit --strict --exactOptionalPropertyTypes --target es2023 \
    --lib es2023,esnext.disposable --types node --module nodenext esm.mts commonjs.cts
done
