#!/usr/bin/env bash
# Uses a packed tarball as a stranger would: looks at it, installs it in an empty project, imports it, requires it, does
# what the documents say, compiles against its types, runs its command. Each package has the version of our own
# lock file; bundlers.sh tries the newest ones.
# Usage: test/package/consumer.sh <tarball> [page]…
# Without a page, it follows all documents.
set -euo pipefail

tarball=$(realpath "$1")
fixtures=$(realpath "$(dirname "$0")/fixtures")
top=$(realpath "$(dirname "$0")/../..")
project=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-consumer.XXXXXX")
trap 'rm -rf "$project"' EXIT
# for the ledgers of received files
export XDG_STATE_HOME=$project/.state

cd "$top"
npx --no-install -- publint --strict "$tarball"
# `require()` loads the ES modules themselves, with declarations that count as CommonJS (see build/declarations.ts).
npx --no-install -- attw "$tarball" --profile esm-only --ignore-rules false-cjs

cd "$project"
cp "$fixtures"/* .

node "$top/test/package/pinned.mjs" "$top/package-lock.json" > package.json
locked() {
  echo "$1@$(node -p 'require(process.argv[1]).version' "$top/node_modules/$1/package.json")"
}
npm install --no-audit --no-fund --prefer-offline "$tarball"
npm ls --all
node dependencies.mjs
(cd "$top" && node --import tsx test/package/links.ts "$project/node_modules/telepathine")

node doors.mjs
node doors.cjs
node page.mjs
# Bundled with its dependencies, as docs/runtimes.md says.
bundle=("$top/node_modules/.bin/esbuild" page.mjs --bundle --platform=node --log-level=warning)
"${bundle[@]}" --format=cjs --outfile=bundles/page.cjs
"${bundle[@]}" --format=esm --outfile=bundles/page.mjs \
  --banner:js="import { createRequire as requireFrom } from 'node:module'; const require = requireFrom(import.meta.url)"
node bundles/page.cjs
node bundles/page.mjs
# The log works in bundles too. A peer without HTTP needs no banner.
echo "import { Telepathine } from 'telepathine'; new Telepathine(0).start().ready().then((peer) => peer.stop())" >log.mjs
"${bundle[0]}" log.mjs "${bundle[@]:2}" --format=esm --outfile=bundles/log.mjs
for program in log.mjs bundles/log.mjs bundles/page.cjs; do
  DEBUG='telepathine:*' node "$program" 2>&1 | grep -c ' telepathine:peer '
done
# The engines of durable work are not installed with it: one that is missing is named, one that is there works.
node engines.mjs
npm install --no-audit --no-fund --prefer-offline --save-exact "$(locked lmdb)"
# The guides skip a block if the packages that it needs aren't installed in this project.
if [ $# -eq 1 ] || [[ " ${*:2} " == *' docs/recipes.md '* ]]; then
  npm install --no-audit --no-fund --prefer-offline --save-exact "$(locked graphql)" "$(locked graphql-yoga)"
fi
(cd "$top" && export TELEPATHINE_PAGES="${*:2}" &&
  TELEPATHINE_INSTALLED=$project node --import tsx test/runner/run.ts test/docs.long.test.ts)

# Nothing but the compiler and Node's types: a declaration that leans on our devDependencies fails here.
npm install --no-audit --no-fund --prefer-offline --save-dev --save-exact \
  "$(locked typescript)" "$(locked @types/node)"
# The tests of the types too, all but those that need validators.
mkdir types
cp "$top"/test/package/types/{expect,shop,peer,work,plain,options}.ts types
echo '{ "type": "module" }' > types/package.json
strict=(--noEmit --strict --exactOptionalPropertyTypes --target es2023 --lib 'es2023,esnext.disposable' --types node)
# `preserve` implies `moduleResolution: bundler`, `node20` implies `node16`
for module in nodenext node20 node16 preserve; do
  node_modules/.bin/tsc "${strict[@]}" --module "$module" esm.mts commonjs.cts types/*.ts
  echo "types: ESM and CommonJS consumers compile with module $module"
done
# As in NestJS 10: TypeScript 5 resolves `module: commonjs` without `exports`, and ts-jest converts the package.
node -p 'Object.keys(require("telepathine/package.json").exports).filter((key) => key !== "./package.json")
  .map((key, i) => "export * as path" + i + " from " + JSON.stringify("telepathine" + key.slice(1))).join(";")' >all.ts
node_modules/.bin/tsc --noEmit --strict --skipLibCheck --target es2021 --types node --module commonjs \
  --moduleResolution node10 --ignoreDeprecations 6.0 all.ts commonjs.cts
node converted.cjs

npx --no-install -- telepathine --help
if node_modules/.bin/telepathine no-such-command 2> refused.txt; then
  echo 'an unknown command exits with 0' >&2
  exit 1
fi
[ "$(wc -l < refused.txt)" -eq 1 ] || { echo 'an unknown command should say one line:'; cat refused.txt; exit 1; } >&2
timeout 600 npx --no-install -- telepathine demo
npx --no-install -- telepathine simulate converge --peers 20 --json > converge.json
npx --no-install -- telepathine simulate chaos --peers 4 --steps 50 --beside node_modules/telepathine
node -e 'if (JSON.parse(fs.readFileSync("converge.json", "utf8")).violations.length > 0) process.exit(1)'
