# shellcheck shell=bash
# Lints shell and Python files. Sourced after scripts/lib/common.sh, never run.

# linted_files EXTENSION INTERPRETER: prints the files of a language that are not exempt. A file belongs to the language
# if it has the extension, or if its first line names an interpreter that matches the regular expression.
linted_files() {
  local file
  git ls-files --cached --others --exclude-standard | grep -vxFf scripts/lib/unlinted.txt | while read -r file; do
    [ -f "$file" ] || continue
    if [[ $file == *."$1" ]] || { [[ ${file##*/} != *.* ]] && head -n 1 "$file" | grep -qE "^#!.*[/ ]$2\$"; }; then
      echo "$file"
    fi
  done
}

# lint_scripts: runs ShellCheck, Ruff and mypy. Each is installed only if there is a file for it.
lint_scripts() {
  local shell python typed=() file ruff=$TARGET/ruff
  install_packages git
  mapfile -t shell < <(linted_files sh '(ba)?sh')
  mapfile -t python < <(linted_files py 'python3?')
  # This file is one of them, so an empty list means that the search failed.
  [ ${#shell[@]} -gt 0 ] || die "no shell files were found; run this in a git checkout"
  install_packages shellcheck
  shellcheck --external-sources "${shell[@]}"
  [ ${#python[@]} -gt 0 ] || return 0

  install_packages python3-venv mypy
  if [ ! -x "$ruff/bin/ruff" ]; then
    python3 -m venv "$ruff"
    "$ruff/bin/pip" install --quiet --disable-pip-version-check --require-hashes -r scripts/lib/ruff.txt
  fi
  "$ruff/bin/ruff" check --no-cache "${python[@]}"
  for file in "${python[@]}"; do
    [[ /$file == */tests/* || ${file##*/} == test_* ]] || typed+=("$file")
  done
  for file in "${typed[@]}"; do
    mypy --strict --ignore-missing-imports --cache-dir "$TARGET/mypy" "$file"
  done
}
