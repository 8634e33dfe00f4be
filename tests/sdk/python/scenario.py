"""One line for each scenario, and an exit code that says whether all went well."""

import faulthandler
import itertools
import os
import signal
import sys
import time
import traceback

from azure.servicebus import TransportType

CONNECTION = os.environ.get("SPRAG_SERVICEBUS", "")
# With SPRAG_TLS (`sb://HOST:PORT`) through TLS: the SDK takes no port for that from the connection string, and trusts the authorities that it
# brings, or SPRAG_CERTIFICATE.
TLS = {}
if os.environ.get("SPRAG_TLS"):
    TLS = {
        "custom_endpoint_address": os.environ["SPRAG_TLS"],
        "connection_verify": os.environ["SPRAG_CERTIFICATE"],
        "transport_type": TransportType.Amqp,
    }
# The hang guard, in seconds, of a wait for a condition.
PATIENCE = 60
after_each = []
_failed = []
_passed = 0
_only = sys.argv[1] if len(sys.argv) > 1 else ""
# SPRAG_SHARD=2/3 runs every third scenario, starting with the second.
_shard, _shards = map(int, os.environ.get("SPRAG_SHARD", "1/1").split("/"))
_turns = itertools.cycle(range(1, _shards + 1))


def watch(step):
    """Ends the suite if `step` hangs. The limit is above PATIENCE, so that a wait can first report its condition."""

    def abort(*_):
        print(f"FAIL {step} hangs", flush=True)
        faulthandler.dump_traceback()
        sys.exit(1)

    signal.signal(signal.SIGALRM, abort)
    # The timer repeats, because clean-up code can hang too.
    signal.setitimer(signal.ITIMER_REAL, 2 * PATIENCE, 5)


watch("the set-up")


def until(what, look):
    began = time.monotonic()
    while not (found := look()):
        assert time.monotonic() - began < PATIENCE, f"waited {PATIENCE} s in vain: {what}"
        time.sleep(0.05)
    return found


def scenario(name):
    def run(function):
        global _passed
        if _only not in name or next(_turns) != _shard:
            return function
        watch(repr(name))
        began = time.monotonic()
        try:
            said = function()
            _passed += 1
            print(f"ok   {name} ({time.monotonic() - began:.2f} s){'' if said is None else f' {said}'}", flush=True)
        except Exception as error:
            _failed.append(name)
            print(f"FAIL {name} ({time.monotonic() - began:.2f} s): {type(error).__name__}: {str(error)[:500]}", flush=True)
            traceback.print_exc()
        watch(f"the step after {name!r}")
        for clean_up in after_each:
            clean_up()
        return function

    return run


def raises(kind, action):
    try:
        action()
    except kind as error:
        return error
    raise AssertionError(f"{kind.__name__} was expected")


def equal(found, expected):
    assert found == expected, f"{found!r} instead of {expected!r}"


def end():
    print(f"{_passed} passed, {len(_failed)} failed {_failed or ''}", flush=True)
    # Threads of the SDK do not hold up the end.
    sys.stdout.flush()
    os._exit(1 if _failed or not _passed else 0)
