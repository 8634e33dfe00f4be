# Runs the steps of a command, times them and reports their results.

if [ -t 2 ] && [ -z "${NO_COLOR:-}" ]; then
  bold=$'\e[1m' dim=$'\e[2m' red=$'\e[31m' green=$'\e[32m' plain=$'\e[0m'
else
  bold='' dim='' red='' green='' plain=''
fi

log() { printf '%s\n' "$*" >&2; }
die() { log "${red}x: $*${plain}"; exit 1; }

times=()
failed=()
# The steps in the background, by process id.
background_titles=()
background_outputs=()
busy_steps=()

# try_step TITLE COMMAND...: runs and times the command. A failure is recorded in `failed`.
try_step() {
  local title=$1 started=$SECONDS status
  shift
  log "${bold}▶ $title${plain}"
  # `"$@" || status=$?` would disable errexit inside the command, which would then continue after a failure.
  set +e
  (set -e; "$@")
  status=$?
  set -e
  record_step "$title" "$status" $((SECONDS - started))
}

record_step() {
  local title=$1 status=$2 took=$3
  times+=("$(printf '%6s s  %s' "$took" "$title")")
  if [ "$status" -eq 0 ]; then
    log "${green}✓ $title${plain} ${dim}($took s)${plain}"
  else
    log "${red}✗ $title${plain} ${dim}(exit code $status after $took s)${plain}"
    failed+=("$title")
  fi
}

exit_if_failed() { [ "${#failed[@]}" -eq 0 ] || die "failed:$(printf ' "%s"' "${failed[@]}")"; }

# step TITLE COMMAND...: a step that later steps depend on.
step() {
  try_step "$@"
  exit_if_failed
}

# start_step [--idle] TITLE COMMAND...: runs a step in the background. Its output is shown when it has ended.
# With --idle it gets only the CPU time that other steps leave unused, so it must have no deadline.
start_step() {
  local is_idle='' output
  if [ "$1" = --idle ]; then
    is_idle=yes
    shift
  fi
  output=$(mktemp "$work/step.XXXXXX")
  log "${dim}▶ $1 (in the background)${plain}"
  # A process group of its own, so that an interrupted run can end all of it.
  set -m
  run_background_step "$is_idle" "$output.seconds" "${@:2}" </dev/null >"$output" 2>&1 &
  set +m
  background_titles[$!]=$1
  background_outputs[$!]=$output
  [ -n "$is_idle" ] || busy_steps[$!]=yes
}

run_background_step() {
  local process=$BASHPID started=$SECONDS status
  [ -z "$1" ] || renice -n 19 -p "$process" >/dev/null
  set +e
  (set -e; "${@:3}")
  status=$?
  echo $((SECONDS - started)) >"$2"
  exit "$status"
}

# Shows and records the background steps that have ended.
collect_steps() {
  local process output status took
  for process in "${!background_titles[@]}"; do
    ! kill -0 "$process" 2>/dev/null || continue
    status=0
    wait "$process" || status=$?
    output=${background_outputs[$process]}
    # A step that was killed has written no time.
    took=$(cat "$output.seconds" 2>/dev/null) || took='?'
    log "${bold}▶ ${background_titles[$process]}${plain}"
    cat "$output" >&2
    rm -f "$output" "$output.seconds"
    record_step "${background_titles[$process]}" "$status" "$took"
    unset "background_titles[$process]" "background_outputs[$process]" "busy_steps[$process]"
  done
}

# limit_steps COUNT: waits until at most COUNT background steps are running, not counting idle ones.
limit_steps() {
  collect_steps
  while [ "${#busy_steps[@]}" -gt "$1" ]; do
    sleep 0.2
    collect_steps
  done
}

# finish_step PROCESS: waits for the background step that `start_step` left in `$!`.
finish_step() {
  collect_steps
  while [ -n "${background_titles[$1]:-}" ]; do
    sleep 0.2
    collect_steps
  done
}

# Waits for all background steps.
finish_steps() {
  collect_steps
  while [ "${#background_titles[@]}" -gt 0 ]; do
    sleep 0.2
    collect_steps
  done
}

# Ends the background steps of a run that failed or was interrupted.
stop_steps() {
  local process output
  for process in "${!background_titles[@]}"; do
    kill -- "-$process" 2>/dev/null || true
    output=${background_outputs[$process]}
    rm -f "$output" "$output.seconds"
  done
}

show_times() {
  [ "${#times[@]}" -gt 0 ] || return 0
  log
  log "${bold}Time${plain}"
  printf '%s\n' "${times[@]}" | tee "$work/times.txt" >&2
}
