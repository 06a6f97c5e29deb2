# shellcheck shell=bash
# Helpers for .ci/run and .ci/deep that run steps, count their results and install the programs they need.
export CI=true NO_COLOR=1

work=$(mktemp -d "${TMPDIR:-/tmp}/telepathine-ci.XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'kill_process_tree $$; exit 130' INT TERM HUP
touch "$work/steps" "$work/notes"

# Programs that aren't installed system-wide are cached here between runs.
tools=${TELEPATHINE_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/telepathine}

# The expected duration of each step in seconds, by name. The summary shows it, but exceeding it isn't a failure.
declare -A budgets=()

# kill_process_tree PID: cleans up after an interrupt. Steps run in the background, so Ctrl-C doesn't reach them.
kill_process_tree() {
  local child children
  children=$(pgrep -P "$1") || true
  [ "$1" = $$ ] || kill "$1" 2> /dev/null || true
  for child in $children; do kill_process_tree "$child"; done
}

# with_timeout COMMAND…: kills the command if it hangs. Even on a busy machine, no command comes close to this limit.
with_timeout() {
  timeout --verbose 3000 "$@"
}

# step NAME COMMAND…: runs the command and records the outcome. A failure does not stop the script.
step() {
  local name=${part:+$part: }$1 started=$SECONDS outcome=ok out tee
  shift
  printf '\n=== %s\n' "$name"
  exec {out}> >(exec tee "$work/$name.log")
  tee=$!
  # Run it in the background, because bash defers traps until a foreground command has exited.
  { "$@" || exit; } < /dev/null >&"$out" 2>&1 &
  wait $! || outcome=FAILED
  exec {out}>&-
  # The output is complete once tee exits. Limit the wait, because a leftover process may keep the pipe open.
  timeout 5 tail --pid="$tee" -s 0.1 -f /dev/null || true
  [ "$outcome" != ok ] || [ ! -e "$work/$name.not-checked" ] || outcome=NOT_CHECKED
  printf -- '--- %s: %s, %s s\n' "$name" "$outcome" $((SECONDS - started))
  echo "$outcome $((SECONDS - started)) $name" >> "$work/steps"
}

# in_parallel FUNCTION FUNCTION: runs two lists of steps concurrently. The second one's output is printed last.
in_parallel() {
  local second
  "$2" > "$work/second.out" 2>&1 &
  second=$!
  "$1"
  wait "$second" || echo "FAILED 0 $2" >> "$work/steps"
  cat "$work/second.out"
}

# not_checked TEXT: marks the current step as NOT_CHECKED, and prints the reason both now and in the summary.
not_checked() {
  echo "$1" | tee -a "$work/notes"
  touch "$work/$name.not-checked"
}

# Prints the summary and exits if any step has failed.
stop_if_failed() {
  ! grep -q '^FAILED ' "$work/steps" || finish || exit
}

# test_counts STEP: prints the summary line of each test run in a step.
test_counts() {
  grep -saE '^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$' "$work/$1.log" || true
}

# Prints the failures and each step's duration, followed by the number of passed and failed assertions. A step that
# failed without a failed assertion adds one failure.
finish() {
  local outcome seconds name log counts passed=0 failed=0 before
  while read -r outcome seconds name; do
    log=$work/$name.log
    before=$failed
    touch "$log"
    while read -r -a counts; do
      passed=$((passed + counts[0]))
      failed=$((failed + counts[2]))
    done < <(test_counts "$name")
    [ "$outcome" = FAILED ] || continue
    [ "$failed" -gt "$before" ] || failed=$((failed + 1))
    printf '\n=== %s failed\n' "$name"
    { grep -aE '^ *(failed:|violated)' "$log" || tail -n 15 "$log"; } | tail -n 40 | cut -c 1-300
  done < "$work/steps"
  printf '\n=== %s s in all\n' "$SECONDS"
  while read -r outcome seconds name; do
    printf '%-11s %5s s  %s\n' "$outcome" "$seconds" "$name${budgets[$name]:+ (budget ${budgets[$name]} s)}"
  done < "$work/steps"
  cat "$work/notes"
  printf '\n%s passed, %s failed\n' "$passed" "$failed"
  [ "$failed" -eq 0 ]
}

# suites NAME…: runs suites from test/runner/suites.ts. A test fails if a program that it needs is missing.
suites() {
  node --import tsx test/runner/run.ts --complete "$@"
}

# debian PACKAGE[=VERSION]…: installs the packages that are missing. Only the upstream version is pinned, because
# Debian removes its old revisions when it publishes a fix.
debian() {
  local wanted missing=() apt=(apt-get -qq -o DPkg::Lock::Timeout=300)
  for wanted in "$@"; do
    [[ $wanted != *=* ]] || wanted+='-*'
    # shellcheck disable=SC2053 # the right side is a pattern
    [[ $(dpkg-query -W -f '${db:Status-Status} ${Package}=${Version}' "${wanted%=*}" 2> /dev/null) == \
      installed\ $wanted* ]] || missing+=("$wanted")
  done
  [ ${#missing[@]} -gt 0 ] || { echo "found $*"; return; }
  if "${apt[@]}" update && DEBIAN_FRONTEND=noninteractive "${apt[@]}" install -y --no-install-recommends \
    "${missing[@]}" > "$work/apt.out"; then
    echo "installed ${missing[*]}"
  else
    echo "failed: apt could not install ${missing[*]}; this requires root on Debian 12"
    return 1
  fi
}

brokers() {
  debian nats-server=2.9.10 rabbitmq-server=3.10.8 procps openssl
}

# Debian only keeps the latest minor version of PostgreSQL, so only the major is pinned. Tests start their own servers.
database() {
  debian postgresql-15 pgbouncer=1.18.0 procps
}

# conda PACKAGE=VERSION…: installs packages from conda-forge if necessary, and adds them to the step's PATH.
# Set CONDA_SUBDIR to install them for another platform.
conda() {
  local prefix
  prefix=$tools/$(tr ' =' '+-' <<< "$*")${CONDA_SUBDIR:+-$CONDA_SUBDIR}
  if [ ! -e "$prefix/READY" ]; then
    if ! command -v micromamba > /dev/null; then
      echo "failed: micromamba must be on the path to install $*; see https://mamba.readthedocs.io"
      return 1
    fi
    rm -rf "$prefix"
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "${@/=/==}" || return
    touch "$prefix/READY"
  fi
  PATH=$prefix/bin:$PATH
}

# npm_program PACKAGE@VERSION: installs a program from npm if necessary, and adds it to the step's PATH.
npm_program() {
  local prefix=$tools/npm-${1//\//-}
  if [ ! -e "$prefix/READY" ]; then
    mkdir -p "$prefix"
    npm install --silent --no-audit --no-fund --prefix "$prefix" "$1" || return
    touch "$prefix/READY"
  fi
  PATH=$prefix/node_modules/.bin:$PATH
}

declare -A node_versions=([20]=20.20.2 [22]=22.22.3 [24]=24.16.0 [26]=26.10.0)

# use_node MAJOR: adds that version of Node.js to the step's PATH.
use_node() {
  local version=${node_versions[$1]}
  [ "$(node --version)" = "v$version" ] || conda "nodejs=$version" || return
  node --version | grep -Fx "v$version"
}

# tests_on MAJOR SUITE…: runs suites on that version of Node.js.
tests_on() {
  use_node "$1" && suites "${@:2}"
}

# cost [WORKLOAD]…: compares instruction and traffic counts with their ceilings.
cost() {
  with_timeout npm run --silent cost -- "$@"
}

# Packs the current build into $work/telepathine.tgz.
pack() {
  local name
  name=$(npm pack --silent --ignore-scripts --pack-destination "$work" | tail -n 1) &&
    mv "$work/$name" "$work/telepathine.tgz"
}
