#!/usr/bin/env bash
# Does what README.md and docs/start.md say, in interactive zsh and with the settings of a Mac:
# - localhost is ::1 first.
# - Loopback has only 127.0.0.1 and ::1. A dial of 127.0.0.2 gets no answer.
# - TMPDIR is private, behind a link, and as long as on macOS.
# Needs root, zsh and iproute2. The settings exist only in namespaces of this script, which reach no registry.
set -euo pipefail

home=$(mktemp -d /tmp/telepathine-laptop.XXXXXX)
trap 'rm -rf "$home"' EXIT
clone=$home/telepathine
mkdir -p "$clone" "$home/private/var/folders/zz/T"
ln -s private/var "$home/var"
printf '127.0.0.1 localhost\n::1 localhost\n' > "$home/hosts"

cd "$(dirname "$0")/../.."
# with the changes that are not committed yet
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$clone"
export TMPDIR=$home/var/folders/zz/T/ npm_config_audit=false npm_config_fund=false

# on_laptop COMMAND…
on_laptop() {
  # shellcheck disable=SC2016 # the inner shell expands them
  npm_config_offline=true unshare --net --mount sh -ec '
    ip link set lo up
    ip address delete 127.0.0.1/8 dev lo
    ip address add 127.0.0.1/32 dev lo
    ip route add 127.0.0.0/8 dev lo
    mount --bind "$0" /etc/hosts
    exec "$@"' "$home/hosts" "$@"
}

# at_prompt TEXT [PREFIX]…: runs lines as at the prompt of zsh. With -c, zsh would accept comments.
at_prompt() {
  [ -n "$1" ] || { echo 'failed: the page no longer shows the commands that this script runs'; return 1; }
  echo "% $1"
  printf '{\n%s\n} < /dev/null\n' "$1" | PS1='' PS2='' "${@:2}" zsh -fie +o promptsp +o promptcr
}

first=$(on_laptop node -e 'dns.lookup("localhost", (_, address) => console.log(address))')
[ "$first" = ::1 ] || { echo "failed: localhost must be ::1 first, got $first"; exit 1; }

cd "$clone"
npm install
at_prompt "$(grep -x 'npm install && npm test' README.md)" on_laptop
at_prompt "$(grep -x 'npm install && npm start' README.md)" on_laptop

# Both pages install the package in a folder beside the clone.
cd "$home"
at_prompt "$(awk '/^```/ { if (isOpen) exit; isOpen = /^```sh/; next } isOpen' "$clone/docs/start.md")"
mkdir readme-app && cd readme-app
at_prompt "$(grep '^npm init .*\.tgz$' "$clone/README.md")"

cd "$clone"
follow=(env TELEPATHINE_SHELL=zsh npm test -- --complete test/docs.long.test.ts)
TELEPATHINE_PAGES=README.md TELEPATHINE_INSTALLED=$home/readme-app on_laptop "${follow[@]}"
TELEPATHINE_PAGES=docs/start.md TELEPATHINE_INSTALLED=$home/my-app on_laptop "${follow[@]}"
