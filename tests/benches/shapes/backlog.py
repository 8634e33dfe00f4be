"""Backlogs on the embedded broker: 1 KB bodies, an inbox, and a Rust handler that reads and writes one state key."""

from argparse import Namespace
from contextlib import nullcontext
from functools import partial

from components import configure, create_job, run_handler
from pairs import alternate
from postgres import start_postgres
from report import Report, Round
from workload import Workload

# Messages, sessions and store.
SHAPES = {
    "512_sessions": (20_000, 512, "embedded"),
    "one_session": (5_000, 1, "embedded"),
    "postgres": (8_000, 512, "pg"),
    "tenfold": (200_000, 5_120, "embedded"),
}
BASELINE = "512_sessions"
POSTGRES_STORE = '\n[store.pg]\nkind = "postgres"\nurl = "env:DATABASE"\n'


def measure(options: Namespace, shape: str, endpoint: str = "", handler: str = "") -> Round:
    total, sessions, store = SHAPES[shape]
    config = configure(f'store = "{store}"\n{endpoint}') + handler
    with start_postgres() if store == "pg" else nullcontext("") as url:
        if url:
            config += POSTGRES_STORE
        with run_handler(options.sprag, config, "rust", "counter", DATABASE=url) as host:
            return Workload(total, sessions, create_job, options.quick).measure(host, host)


def compare(options: Namespace, report: Report, shapes: list[str]) -> None:
    rounds = alternate(options.rounds, {shape: partial(measure, options, shape) for shape in shapes})
    for shape in shapes:
        baseline = None if shape == BASELINE else ("512 sessions", rounds[BASELINE])
        report.rounds(f"backlog_{shape}", rounds[shape], baseline)


def compare_sessions(options: Namespace, report: Report) -> None:
    compare(options, report, [BASELINE, "one_session"])


def compare_shapes(options: Namespace, report: Report) -> None:
    compare(options, report, ["postgres", BASELINE, "tenfold"])


def compare_recording(options: Namespace, report: Report) -> None:
    """Recordings of successful runs are discarded by default, and stored with `keep_bodies`."""
    for name, endpoint in {"recording": "", "recording_kept": "keep_bodies = true"}.items():
        sides = {
            "off": partial(measure, options, BASELINE, endpoint, 'limits.recording = "0B"'),
            "on": partial(measure, options, BASELINE, endpoint),
        }
        # A difference of a few percent needs more rounds.
        rounds = alternate(1 if options.quick else 2 * options.rounds, sides)
        report.rounds(f"{name}_off", rounds["off"])
        report.rounds(f"{name}_on", rounds["on"], ("off", rounds["off"]))
