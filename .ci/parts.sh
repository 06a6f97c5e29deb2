# shellcheck shell=bash
# Helpers that declare, select and resume the parts of .ci/deep. Requires .ci/steps.sh.

names=()
declare -A descriptions=() commands=() selected=()

# part NAME DESCRIPTION WORD…: declares a part. The remaining words are the command that runs its steps.
part() {
  names+=("$1")
  descriptions[$1]=$2
  commands[$1]=${*:3}
}

usage() {
  local name
  cat << 'END'
Usage: .ci/deep [--changed <commit>] [--again] [--json] [part]…
By default, all parts run. A name also selects the parts that it is a prefix of, so search includes search-work.
A part is skipped if it has already passed on the same commit, with the same uncommitted changes and SEED.

  --changed <commit>  adds the parts affected by changes since this commit, including uncommitted ones
  --again             also reruns the parts that have already passed
  --json              prints the names of the selected parts instead of running them

END
  for name in "${names[@]}"; do printf '  %-23s %s\n' "$name" "${descriptions[$name]}"; done
}

usage_error() {
  echo "$1" >&2
  exit 2
}

# select_parts NAME…: selects the parts with these names or name prefixes.
select_parts() {
  local wanted name found
  for wanted in "$@"; do
    found=
    for name in "${names[@]}"; do
      if [[ $wanted == all || $name == "$wanted" || $name == "$wanted"-* ]]; then selected[$name]=1 found=1; fi
    done
    [ -n "$found" ] || usage_error "a part must be one of ${names[*]}, got $wanted"
  done
}

# select_changed COMMIT: selects the parts affected by changes since that commit.
select_changed() {
  local commit touched
  commit=$(git rev-parse --quiet --verify --end-of-options "$1^{commit}") ||
    usage_error "--changed must name a commit of this repository, got ${1:-nothing}"
  install_once >&2
  touched=$({ git diff -z --name-only --no-renames "$commit" -- && git ls-files -z --others --exclude-standard; } |
    node --import tsx test/runner/changes.ts)
  # shellcheck disable=SC2086 # split into one argument per part
  select_parts $touched
}

install_once() {
  [ -d node_modules ] || step 'install' npm ci --no-audit --no-fund --engine-strict
  stop_if_failed
}

# Prints a hash of the seeds, Node.js version and working tree that a result is valid for. Fails outside a clone.
worktree_hash() {
  [ -e .git ] && {
    echo "${SEED:-} ${FC_SEED:-} $(node --version)" && git rev-parse HEAD && git diff --binary --no-ext-diff HEAD -- &&
      git ls-files -z --others --exclude-standard | xargs -0 -r sha256sum --
  } | git hash-object --stdin
}

# run_part NAME AGAIN: runs a part, unless it has already passed and AGAIN is empty. The record of a passed part
# contains the worktree hash, followed by the test counts.
run_part() {
  local part=$1 record=.tap/deep/$1 before first steps name
  before=$(worktree_hash) || before=
  if [ -z "$2" ] && [ -e "$record" ] && [ "$(head -n 1 "$record")" = "$before" ]; then
    printf '\n=== %s has passed before; --again repeats it\n' "$part"
    cp "$record" "$work/$part, in an earlier run.log"
    echo "ok 0 $part, in an earlier run" >> "$work/steps"
    return
  fi
  rm -f "$record"
  first=$(($(wc -l < "$work/steps") + 1))
  ${commands[$part]}
  steps=$(tail -n "+$first" "$work/steps")
  if grep -qv '^ok ' <<< "$steps" || [ -z "$before" ] || [ "$(worktree_hash)" != "$before" ]; then return; fi
  mkdir -p .tap/deep
  { echo "$before" && while read -r _ _ name; do test_counts "$name"; done <<< "$steps"; } > "$record"
}

# run_parts ARGUMENT…: parses the arguments described in `usage`, and runs the selected parts.
run_parts() {
  local name again='' json='' rest=all parts=() quoted=''
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) usage; return ;;
      --json) json=1 ;;
      --again) again=1 ;;
      --changed) select_changed "${2:-}"; rest=''; shift ;;
      *) select_parts "$1"; rest='' ;;
    esac
    shift
  done
  [ -z "$rest" ] || select_parts "$rest"
  for name in "${names[@]}"; do
    [ -z "${selected[$name]:-}" ] || parts+=("$name") quoted+="\"$name\","
  done
  [ -z "$json" ] || { echo "[${quoted%,}]"; return; }
  echo "parts: ${parts[*]:-none}"
  install_once
  for name in "${parts[@]}"; do run_part "$name" "$again"; done
  finish
}
