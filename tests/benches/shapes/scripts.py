"""What `async` and an HTTP request cost a JavaScript or Python handler that updates one state key.

Each handler has a host of its own, which drains backlogs on the embedded engine. The request is plain HTTP to a server
on loopback, so that the ratios show the host's work and not a wait.
"""

from argparse import Namespace
from contextlib import ExitStack

from components import configure, create_job, run_handler
from outgoing import start_origin
from pairs import Side, alternate_running
from report import Report, Round, collect, select_languages
from workload import Backlogs, Workload

MESSAGES = 2048
SESSIONS = 512
# Each language's handlers, in the order of their rounds.
HANDLERS = {
    "javascript": ("counter_async", "counter", "sdk_client", "fetch_client"),
    "python": ("counter", "sdk_client", "requests_client", "httpx_client"),
}
# The handler with whose CPU time another is compared.
CPU_BASELINES = {
    "counter_async": "counter",
    "sdk_client": "counter",
    "fetch_client": "sdk_client",
    "requests_client": "sdk_client",
    "httpx_client": "sdk_client",
}


def measure(options: Namespace, language: str, url: str) -> dict[str, list[Round]]:
    workload = Workload(MESSAGES, SESSIONS, create_job, options.quick)
    sides = {}
    with ExitStack() as stack:
        for handler in HANDLERS[language]:
            host = stack.enter_context(run_handler(options.sprag, configure(url=url), language, handler))
            sides[handler] = Side([host.server], Backlogs(host, workload).drain)
        return alternate_running(options.rounds, sides)


def report_language(report: Report, language: str, rounds: dict[str, list[Round]]) -> None:
    for handler, ours in rounds.items():
        name = f"script_{language}_{handler}"
        report.rounds(name, ours, None if handler == "counter" else ("counter", rounds["counter"]))
        if baseline := CPU_BASELINES.get(handler):
            pairs = zip(collect(ours, "cpu_us"), collect(rounds[baseline], "cpu_us"), strict=True)
            report.values(f"{name}_cpu_ratio", [cpu / other for cpu, other in pairs], 2, f"x the CPU of {baseline}")


def compare(options: Namespace, report: Report) -> None:
    if options.language == "rust":
        raise SystemExit("the part `scripts` measures only JavaScript and Python")
    with start_origin() as origin:
        for language in select_languages(options, *HANDLERS):
            report_language(report, language, measure(options, language, f"http://127.0.0.1:{origin.http_port}/"))
