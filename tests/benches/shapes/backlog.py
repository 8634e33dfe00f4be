"""Backlogs on the embedded broker: 1 KB bodies, an inbox, and a Rust handler that reads and writes one state key."""

from argparse import Namespace
from contextlib import nullcontext

from postgres import start_postgres
from processes import run_host
from report import Report, Round
from workload import Workload

# Messages, sessions and store. The first shape is the baseline.
SHAPES = {
    "512_sessions": (20_000, 512, "embedded"),
    "one_session": (5_000, 1, "embedded"),
    "postgres": (8_000, 512, "pg"),
    "tenfold": (200_000, 5_120, "embedded"),
}


def content(session: str, number: int) -> dict[str, object]:
    steps = [{"op": "state-get", "key": session}, {"op": "state-set", "key": session, "value": str(number)}]
    return {"type": "Conformance", "body": {"steps": steps, "pad": "x" * 900}}


def measure(options: Namespace, shape: str, endpoint: str = "", handler: str = "") -> Round:
    total, sessions, store = SHAPES[shape]
    config = f"""
        queue = [{{ name = "q", requires_session = true }}]
        [[endpoint]]
        name = "q"
        source.queue = "q"
        store = "{store}"
        inbox = {{}}
        {endpoint}
        [handler.h]
        grant = ["state", "http:127.0.0.1"]
        config = {{}}
        {handler}
    """
    with start_postgres() if store == "pg" else nullcontext("") as url:
        if url:
            config += '[store.pg]\nkind = "postgres"\nurl = "env:DATABASE"\n'
        with run_host(options.sprag, config, "conformance-rust", DATABASE=url) as host:
            return Workload(total, sessions, content, options.quick).measure(host, host)


def compare_shapes(options: Namespace, report: Report) -> None:
    baseline = None
    for shape in SHAPES:
        rounds = [measure(options, shape) for _ in range(options.rounds)]
        report.rounds(f"backlog_{shape}", rounds, baseline)
        baseline = baseline or ("512 sessions", rounds)


def compare_recording(options: Namespace, report: Report) -> None:
    """Recordings of successful runs are discarded by default, and stored with `keep_bodies`."""
    for name, endpoint in {"recording": "", "recording_kept": "keep_bodies = true"}.items():
        off, on = [], []
        # Alternating spreads the machine's drift over both sides. A difference of a few percent needs more rounds.
        for _ in range(1 if options.quick else 9):
            off.append(measure(options, "512_sessions", endpoint, 'limits.recording = "0B"'))
            on.append(measure(options, "512_sessions", endpoint))
        report.rounds(f"{name}_off", off)
        report.rounds(f"{name}_on", on, ("off", off))
