# shellcheck shell=bash
# Reads the table of checks, runs all of them, and keeps their results. Sourced after common.sh, never run.

CHECK_TABLE=scripts/lib/checks.txt
CHECK_RESULTS=tests/check-results.txt
# The check whose programs the checks with the need `packages` use.
PACKAGES_CHECK='build-packages'
# The time after which a check counts as failed. A longer one must be split, so that an interrupted run loses little.
CHECK_MINUTES_MAX=90

# Each is indexed by the row of the table. A check's name is its command without the optional arguments.
check_commands=() check_names=() check_tiers=() check_needs=() check_minutes=() check_runners=() check_purposes=()
running_check=

read_checks() {
  local line command tier needs minutes runner purpose
  while IFS= read -r line; do
    [[ -n $line && $line != '#'* ]] || continue

    # A bar without a space before it separates alternative arguments.
    IFS=$'\x1f' read -r command tier needs minutes runner purpose <<<"${line// |/$'\x1f'}"
    tier=${tier# } minutes=${minutes# }
    if [ "$tier" != tool ]; then
      [[ $tier =~ ^(quick|sites|all)$ ]] || die "$CHECK_TABLE: $command has no tier"
      [[ $minutes =~ ^[1-9][0-9]*$ && $minutes -le $CHECK_MINUTES_MAX ]] ||
        die "$CHECK_TABLE: $command must take from 1 to $CHECK_MINUTES_MAX minutes"
    fi

    check_commands+=("$command") check_names+=("${command%% \[*}") check_tiers+=("$tier") check_needs+=("$needs ")
    check_minutes+=("$minutes") check_runners+=("${runner# }") check_purposes+=("${purpose# }")
  done <"$CHECK_TABLE"
}

# runner_of MODE: prints the function or script of a mode, or fails if the table has no such mode.
runner_of() {
  local row
  for row in "${!check_names[@]}"; do
    [ "${check_names[row]%% *}" != "$1" ] || { echo "${check_runners[row]}"; return; }
  done
  return 1
}

print_modes() {
  local tier row
  local -A titles=([quick]='For each change:' [sites]='Also in CI:' [all]='Before a release:' [tool]='Other modes:')
  for tier in quick sites all tool; do
    printf '\n%s\n' "${titles[$tier]}"
    for row in "${!check_names[@]}"; do
      [ "${check_tiers[row]}" = "$tier" ] || continue
      printf '  %-34s %6s  %s\n' "${check_commands[row]}" "${check_minutes[row]:+${check_minutes[row]} min}" "${check_purposes[row]}"
    done
  done
}

# missing_need NEED: prints why this machine does not meet a need, or nothing if it does.
missing_need() {
  case $1 in
    root) namespace_problem ;;
    debian) is_debian || echo "it needs Debian" ;;
    debian12) [ "$(host_system)" = debian12 ] || echo "it needs Debian 12" ;;
    amd64) [ "$(uname -m)" = x86_64 ] || echo "it needs an x86-64 machine" ;;
    cpu-*) grep -qw "${1#cpu-}" /proc/cpuinfo || echo "the CPU lacks ${1#cpu-}" ;;
    debian12-or-rustup) [ "$(host_system)" = debian12 ] || missing_need rustup ;;
    arm64-rust) arm64_rust_problem ;;
    rustup | micromamba) command -v "$1" >/dev/null || echo "it needs $1" ;;
    generators) [[ -n ${TREX:-} && -n ${PKTGEN:-} ]] || echo "it needs the paths of TRex and Pktgen in TREX and PKTGEN" ;;
    packages | manual) ;;
    *) die "$CHECK_TABLE: $1 is not a known need" ;;
  esac
}

has_need() { [[ ${check_needs[$1]} == *" $2 "* ]]; }

# code_of ROW: prints a digest of the files on which the result of a check depends. Unlike a commit, it stays the same
# when the results are committed.
code_of() {
  local others=(":!$CHECK_RESULTS" ':!perf/results') digest
  has_need "$1" manual || others+=(':!docs' ':!*.md')
  digest=$(git ls-files --stage -- . "${others[@]}" | sha256sum)
  echo "${digest:0:12}"
}

# recorded_result ROW: prints the latest result of a check, with its code, its commit, its date and any remark.
recorded_result() {
  [ -e "$CHECK_RESULTS" ] || return 0
  awk -F ' [|] ' -v name="${check_names[$1]}" '$1 == name { print $2, $3, $4, $5, $7 }' "$CHECK_RESULTS"
}

# record_result ROW RESULT SECONDS [REMARK]: replaces the result of a check.
record_result() {
  local name=${check_names[$1]} fields
  fields="$name | $2 | $(code_of "$1") | $(git rev-parse --short=8 HEAD) | $(date +%F) | $((($3 + 59) / 60))${4:+ | $4}"
  {
    echo '# Written by scripts/test all: check | result | digest of the code | commit | date | minutes | remark'
    { [ ! -e "$CHECK_RESULTS" ] || awk -F ' [|] ' -v name="$name" '!/^#/ && $1 != name' "$CHECK_RESULTS"; echo "$fields"; } |
      LC_ALL=C sort
  } >"$CHECK_RESULTS.new"
  mv "$CHECK_RESULTS.new" "$CHECK_RESULTS"
  echo "$name: $2${4:+, because $4}"
}

# record_skip ROW REASON: keeps a failure, or a pass for this code, from a machine that could run the check.
record_skip() {
  [[ $(state_of "$1") =~ ^(passed|failed) ]] || record_result "$1" skipped 0 "$2"
}

# state_of ROW: prints `passed` if the check has passed for this code, and otherwise what is known about it.
state_of() {
  local result code commit day remark
  read -r result code commit day remark <<<"$(recorded_result "$1")"
  if [ -z "$result" ]; then
    echo "has never run"
  elif [ "$result" != passed ]; then
    echo "$result at $commit on $day${remark:+, because $remark}"
  elif [ "$code" != "$(code_of "$1")" ]; then
    echo "outdated: passed at $commit on $day"
  else
    echo passed
  fi
}

# list_open_checks: prints the checks that have not passed for this code.
list_open_checks() {
  local row state
  for row in "${!check_names[@]}"; do
    [ "${check_tiers[row]}" != tool ] || continue
    state=$(state_of "$row")
    [ "$state" = passed ] || printf '  %-34s %s\n' "${check_names[row]}" "$state"
  done
}

# row_of CHECK: prints the row of a check.
row_of() {
  local row
  for row in "${!check_names[@]}"; do
    [[ ${check_names[row]} != "$1" || ${check_tiers[row]} == tool ]] || { echo "$row"; return; }
  done
  die "'$1' is not a check; see ./scripts/test --help, and quote a check that has arguments"
}

uncommitted_changes() { git status --porcelain -- . ":!$CHECK_RESULTS"; }

# source_state: prints text that differs once any file but the results has changed.
source_state() {
  uncommitted_changes
  git ls-files --stage -- . ":!$CHECK_RESULTS" | sha256sum
}

# run_check ROW: runs a check in a process of its own and records its result. Sets has_packages after their build.
run_check() {
  local row=$1 name=${check_names[$1]} need reason='' words status=0 began
  local log=$TARGET/checks/${name//[^[:alnum:]]/-}.log variables=(-u HOLDFAST_PACKAGED -u HOLDFAST_PROGRAMS)
  for need in ${check_needs[row]}; do
    [ -n "$reason" ] || reason=$(missing_need "$need")
  done

  if [ -z "$reason" ] && has_need "$row" packages; then
    [ -n "$has_packages" ] || run_check "$(row_of "$PACKAGES_CHECK")"
    [ "$has_packages" = yes ] || reason="the packages were not built"
    variables=("HOLDFAST_PACKAGED=$TARGET/programs/amd64" "HOLDFAST_PROGRAMS=$TARGET/programs/amd64")
  fi
  [ "$name" != "$PACKAGES_CHECK" ] || has_packages=no
  if [ -n "$reason" ]; then
    record_skip "$row" "$reason"
    return
  fi

  say "$name: about ${check_minutes[row]} minutes, with its output in $log"
  mkdir -p "$TARGET/checks"
  read -ra words <<<"$name"
  began=$SECONDS
  env "${variables[@]}" timeout --kill-after=2m "${CHECK_MINUTES_MAX}m" scripts/test "${words[@]}" </dev/null &>"$log" &
  running_check=$!
  wait "$running_check" || status=$?
  running_check=

  [ "$(source_state)" = "$source_at_start" ] || die "the source tree has changed during $name, so its result does not count"
  # A check that finds its own needs unmet says so in this form.
  reason=$(sed -n 's/.*: SKIPPED, because //p' "$log" | tail -n 1)
  case $status-$reason in
    0-) record_result "$row" passed $((SECONDS - began)) ;;
    0-*) record_skip "$row" "$reason" ;;
    124-*) record_result "$row" failed $((SECONDS - began)) "it took more than $CHECK_MINUTES_MAX minutes" ;;
    *) tail -n 20 "$log"; record_result "$row" failed $((SECONDS - began)) ;;
  esac
  [[ $name != "$PACKAGES_CHECK" || $status != 0 ]] || has_packages=yes
}

# stop_running_check: ends an interrupted check, which `timeout` has put beyond the reach of Ctrl-C.
stop_running_check() {
  [ -n "$running_check" ] || return 0
  kill -TERM "$running_check" 2>/dev/null || true
  wait "$running_check" || true
}

# is_due ROW [--missing]: succeeds if a run without names includes this check.
is_due() {
  local state
  [ "${check_tiers[$1]}" != tool ] || return 1
  state=$(state_of "$1")
  [[ $state != passed && ($state != outdated* || ${2:-} != --missing) ]]
}

# run_all_checks [--missing | --list] [CHECK...]: runs the named checks, or else those that have not passed for this
# code. With --missing, a pass for earlier code counts too. Fails if any check is still open afterwards.
run_all_checks() {
  local option='' rows=() row name open changes source_at_start has_packages=''
  [[ ! ${1:-} =~ ^--(missing|list)$ ]] || { option=$1; shift; }
  for name; do rows+=("$(row_of "$name")"); done

  changes=$(uncommitted_changes)
  source_at_start=$(source_state)
  [ -z "$changes" ] || die "a result belongs to committed code; commit or remove these changes:"$'\n'"$changes"
  if [ $# -eq 0 ]; then
    for row in "${!check_names[@]}"; do
      ! is_due "$row" "$option" || rows+=("$row")
    done
  fi

  [ "$option" = --list ] || for row in "${rows[@]}"; do
    [[ ${check_names[row]} == "$PACKAGES_CHECK" && -n $has_packages ]] || run_check "$row"
  done

  open=$(list_open_checks)
  [ -n "$open" ] || { say "every check has passed for this code; commit $CHECK_RESULTS"; return; }
  say "these checks have not passed for this code:"
  echo "$open"
  return 1
}

read_checks
