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
background=''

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

# start_background COMMAND...: gives the command the CPU time that the following steps leave unused.
start_background() {
  : >"$work/background.log"
  # A process group of its own, so that an interrupted run can end all of it.
  set -m
  nice -n 19 "$@" </dev/null >>"$work/background.log" 2>&1 &
  background=$!
  set +m
}

# finish_background TITLE: waits for that command and reports it as a step.
finish_background() {
  local started=$SECONDS status=0
  log "${bold}▶ $1${plain}"
  tail -n +1 --pid "$background" -f "$work/background.log" >&2
  wait "$background" || status=$?
  background=''
  record_step "$1" "$status" $((SECONDS - started))
}

show_times() {
  [ "${#times[@]}" -gt 0 ] || return 0
  log
  log "${bold}Time${plain}"
  printf '%s\n' "${times[@]}" | tee "$work/times.txt" >&2
}
