#!/usr/bin/env bash
# Runs the README's two commands as a newcomer with a source archive would: without .git, without root, in a path with a
# space. A tarball that is packed afterwards must have its declarations.
set -euo pipefail

home=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-archive.XXXXXX")
trap 'rm -rf "$home"' EXIT
folder="$home/my sources"
mkdir "$folder"

cd "$(dirname "$0")/../.."
# with the changes that are not committed yet
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$folder"

newcomer=(env "HOME=$home" "npm_config_cache=$home/.npm" "npm_config_registry=$(npm config get registry)")
if [ "$(id -u)" -eq 0 ]; then
  chown -R nobody:nogroup "$home"
  newcomer=(setpriv --reuid nobody --regid nogroup --clear-groups "${newcomer[@]}")
fi

cd "$folder"
export npm_config_audit=false npm_config_fund=false
"${newcomer[@]}" bash -c 'npm install && npm test'
"${newcomer[@]}" bash -c 'npm install && npm start'
[ ! -e dist/types ] || { echo 'failed: npm start has written declarations'; exit 1; }
"${newcomer[@]}" npm pack --silent
tar -tzf telepathine-*.tgz package/dist/types/index.d.mts package/dist/types/lib/index.d.ts
