# Runs and times the steps of .ci/run, and prints a summary on exit.

steps_dir=$(mktemp -d)
touch "$steps_dir/summary"
background_pid=

say() { printf '\n== %s\n' "$*"; }
minutes() { printf '%3d:%02d' $(($1 / 60)) $(($1 % 60)); }

# Runs a command, and records its duration and whether it failed.
run() {
  say "$*"
  local start=$SECONDS status=0 note=${step_note:-}
  "$@" || status=$?
  ((status == 0)) || note+=" (FAILED with status $status)"
  echo "$(minutes $((SECONDS - start)))  $*$note" | tee -a "$steps_dir/summary"
  return $status
}

# Runs a test command. Fails if a test or a benchmark was skipped because a prerequisite is missing.
run_tests() {
  run "$@" 2>&1 | tee "$steps_dir/tests.log"
  if grep -e 'ignored (needs ' -e '^not run: needs ' "$steps_dir/tests.log"; then
    say 'these tests were skipped because of missing prerequisites'
    exit 1
  fi
}

# Starts a step that runs alongside the following ones, until `finish_background` waits for it and prints its output.
start_background() {
  say "started in the background: $*"
  # Job control gives the step a process group, so that all its processes can be stopped.
  set -m
  step_note=' (in the background)' run "$@" </dev/null >"$steps_dir/background.log" 2>&1 &
  background_pid=$!
  set +m
}

finish_background() {
  local start=$SECONDS status=0
  wait "$background_pid" || status=$?
  background_pid=
  cat "$steps_dir/background.log"
  echo "$(minutes $((SECONDS - start)))  waiting for the background step" >>"$steps_dir/summary"
  return $status
}

finish() {
  local status=$?
  [[ -z $background_pid ]] || kill -- "-$background_pid" 2>/dev/null || true
  say 'durations, in minutes and seconds'
  cat "$steps_dir/summary"
  echo "$(minutes $SECONDS)  in total"
  rm -rf "$steps_dir"
  if ((status == 0)); then say 'all checks passed'; else say 'FAILED'; fi
}
trap finish EXIT
trap 'exit 130' INT TERM
