# shellcheck shell=bash
# Records the commit and the CPU of results, also for report.rs. Sourced, never run.

# Prints the commit and the CPU, separated by a comma. The commit ends in `-dirty` if more than results and documents
# have changed.
origin() {
  local changes model
  changes=$(git status --porcelain --untracked-files=no -- ':!perf/results' ':!*.md')
  model=$(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | sed -n '1{s/,//g;p}')
  echo "$(git rev-parse --short=8 HEAD)${changes:+-dirty},$(getconf _NPROCESSORS_ONLN) x $model"
}

# add_origin NAME: adds these two columns to perf/results/NAME.csv if a benchmark has just written it.
add_origin() {
  local file=perf/results/$1.csv table
  [[ -f $file && $(head -n 1 "$file") != *,commit,cpu ]] || return 0
  table=$(awk -v origin="$(origin)" '{ print $0 "," (NR == 1 ? "commit,cpu" : origin) }' "$file")
  echo "$table" >"$file"
}
