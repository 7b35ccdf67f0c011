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

# Runs a test command. If it fails, or skips a test or a benchmark because a prerequisite is missing, the remaining steps
# still run, and the script fails at its end.
run_tests() {
  local log
  log=$(mktemp -p "$steps_dir")
  run "$@" 2>&1 | tee "$log" || echo "$*" >>"$steps_dir/failures"
  grep -E '^test .* FAILED$' "$log" >>"$steps_dir/failures" || true
  if grep -e 'ignored (needs ' -e '^not run: ' "$log"; then
    echo "$*: skipped tests because of missing prerequisites" >>"$steps_dir/failures"
  fi
}

# Starts a step that runs alongside the following ones, until `finish_background` waits for it and prints its output.
start_background() {
  say "started in the background: $*"
  # Job control gives the step a process group, so that all its processes can be stopped.
  set -m
  step_note=' (in the background)' run_tests "$@" </dev/null >"$steps_dir/background.log" 2>&1 &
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
  if [[ -s $steps_dir/failures ]]; then
    say 'failures'
    cat "$steps_dir/failures"
    status=1
  fi
  rm -rf "$steps_dir"
  if ((status == 0)); then say 'all checks passed'; else say 'FAILED'; fi
  exit $status
}
trap finish EXIT
trap 'exit 130' INT TERM
