# `./x demo`: runs the shop sample.

shop=samples/shop

in_shop() { "$sprag" "$@" --dir "$shop"; }

# wait_for SECONDS COMMAND...: polls until the command succeeds, the time is up or the host exits.
wait_for() {
  local limit=$1 started=$SECONDS reported=$SECONDS
  shift
  until "$@" 3>&2 >"$work/last-poll" 2>&1; do
    kill -0 "$host" 2>/dev/null || die_with_logs "the host exited"
    [ $((SECONDS - started)) -lt "$limit" ] || die_with_logs "timed out after $limit s"
    if [ $((SECONDS - reported)) -ge 10 ]; then
      reported=$SECONDS
      log "${dim}  still working ($((SECONDS - started)) s)${plain}"
    fi
    sleep 0.5
  done
}

die_with_logs() {
  log "${dim}Last result:${plain}"; tail -n 20 "$work/last-poll" >&2
  log "${dim}End of $host_log:${plain}"; tail -n 20 "$host_log" >&2
  die "$1"
}

# Compares a listing on stdin with the sample's expected results.
shop_report() { python3 "$shop/report" "$@"; }

# serving HANDLER: a build that fails ends the demo.
serving() {
  ! grep -q 'not built' "$host_log" || die_with_logs "a handler could not be built" 2>&3
  in_shop handlers --json | shop_report ready "$1"
}

first_order_completed() { [[ $(in_shop events --endpoint orders --outcome completed --limit 1 --json) == *event_id* ]]; }

shop_events() {
  for endpoint in orders payments shipping; do in_shop events --endpoint "$endpoint" --limit 1000 --json; done
}

outcomes_are() { shop_events | shop_report outcomes "$1"; }

# Stops the host and returns its exit code. A host that does not stop in time is killed.
stop_host() {
  local status=0 guard
  kill -TERM "$host" 2>/dev/null || true
  (sleep 45; kill -KILL "$host") >/dev/null 2>&1 &
  guard=$!
  wait "$host" || status=$?
  kill "$guard" 2>/dev/null || true
  return "$status"
}

run_demo() {
  local exit_after='' keep=''
  for option in "$@"; do
    case $option in
      --exit) exit_after=yes ;;
      --keep) keep=yes ;;
      *) die "demo: unknown option: $option" ;;
    esac
  done

  install_tools compilers
  announce_compilers
  compile_sprag

  [ -n "$keep" ] || rm -rf "$shop/.sprag"
  host_log="$work/demo.log"
  # `dev` builds the handlers in the order of their names, and loads each one as soon as it is built.
  "$sprag" dev "$shop" >"$host_log" 2>&1 &
  host=$!
  trap 'kill -TERM "$host" 2>/dev/null || true' EXIT
  step 'Start the host and build the Rust handler (orders)' wait_for 900 serving orders
  step 'Send orders' in_shop send orders --file "$shop/events.jsonl"
  wait_for 240 first_order_completed
  log "${green}The first order is handled, $SECONDS s after the start.${plain} Payments and shipments wait for their handlers."
  log "To watch, open the link from: $sprag console --dir $PWD/$shop"
  step 'Build and load the JavaScript handler (payments)' wait_for 900 serving payments
  step 'Build and load the Python handler (shipping)' wait_for 900 serving shipping
  step 'Drain the waiting messages (one order fails on purpose)' wait_for 240 outcomes_are before

  show_shop
  if [ -n "$exit_after" ]; then
    local poisoned status=0
    poisoned=$(shop_report poisoned)
    step 'Resubmit the failed order with a corrected body' \
      in_shop resubmit "$poisoned" --endpoint orders --body "@$shop/fixed-order.json" --reason 'discount removed'
    step 'Process the parked orders' wait_for 240 outcomes_are after
    log
    shop_events | shop_report table
    log "${bold}▶ Stop the host${plain}"
    stop_host || status=$?
    trap - EXIT
    [ "$status" -eq 0 ] || die "the host exited with code $status; see $host_log"
    show_times
    log
    log "${green}demo: as expected${plain}"
    return
  fi

  show_times
  next_steps
  log "The host runs until you press Ctrl-C. Its log is $host_log"
  trap 'stop_host; exit 0' INT TERM
  wait "$host"
}

heading() { log; log "${bold}$1${plain} ${dim}($2)${plain}"; }

show_shop() {
  heading 'Outcomes by endpoint' 'sprag events'
  shop_events | shop_report table
  heading 'Blocked sessions' 'sprag sessions --blocked'
  in_shop sessions --blocked
  heading 'Parked messages, in order' 'sprag parked'
  in_shop parked --limit 5
  heading 'Failures' 'sprag events --outcome failed,dead-lettered'
  in_shop events --outcome failed,dead-lettered
}

next_steps() {
  local poisoned
  poisoned=$(shop_report poisoned)
  cat >&2 <<TEXT

${bold}Fix the failed order${plain} in a second terminal:
  export SPRAG_TOOLS="$SPRAG_TOOLS" PATH="$target/debug:\$PATH"; cd "$PWD/$shop"
  sprag events show $poisoned                    # shows why the order failed
  \$EDITOR src/orders/src/lib.rs                  # in expected_total, subtract order.discount_cents
  sprag handlers                                 # after you save, the host builds and reloads the handler
  sprag resubmit $poisoned --endpoint orders     # the customer's parked orders follow, in order
  sprag sessions --blocked                       # now empty
TEXT
}
