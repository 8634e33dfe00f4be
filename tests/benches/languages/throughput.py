"""Sends, calls and workflows over HTTP, on Sprag and on a peer. All of them are durable and deduplicated."""

from argparse import Namespace
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager

import dbos
import restate
from application import CALL, SEND, sprag_workflow, start_sprag
from disk import measure_fsync
from load import IDLE_PAUSE_MS, Route, Service, probe, saturate
from pairs import Side, alternate_running
from report import Report, Round, select_languages

# The Restate SDK with which each handler language is compared.
SDKS = {"rust": "rust", "javascript": "node", "python": "node"}
WORKFLOW_STEPS = (3, 9)
PEER = "peer"

Services = Mapping[str, Service]
Rounds = dict[str, list[Round]]


@contextmanager
def start_with_peer(options: Namespace, languages: list[str], handler: str, engine: str) -> Iterator[Services]:
    """A host per language, and the peer: Restate for the embedded engine, and DBOS for PostgreSQL."""
    with ExitStack() as stack:
        services = [(it, stack.enter_context(start_sprag(options.sprag, it, handler, engine))) for it in languages]
        if not options.no_peer:
            peer = dbos.start() if engine == "postgres" else restate.start(SDKS[languages[0]], handler == "counter")
            services.insert(1, (PEER, stack.enter_context(peer)))
        yield dict(services)


def run_rounds(
    options: Namespace, services: Services, ours: Route, theirs: Route, load: Callable[[Service, Route], Side]
) -> Rounds:
    sides = {name: load(service, theirs if name == PEER else ours) for name, service in services.items()}
    return alternate_running(options.rounds, sides)


def saturate_all(options: Namespace, services: Services, ours: Route, theirs: Route) -> Rounds:
    return run_rounds(options, services, ours, theirs, lambda service, route: saturate(service, route, options.seconds))


def report_rates(report: Report, name: str, peer: str, rounds: Rounds, unit: str) -> None:
    """`peer` is the suffix of the peer's results."""
    baseline = ("DBOS" if peer == "dbos" else "Restate", rounds[PEER]) if PEER in rounds else None
    if baseline:
        report.rounds(f"{name}_{peer}", rounds[PEER], unit=unit)
    for language, ours in rounds.items():
        if language != PEER:
            report.rounds(f"{name}_{language}", ours, baseline, unit)


def compare_sends(options: Namespace, report: Report) -> None:
    selected = select_languages(options, *SDKS)
    for sdk in ("rust", "node"):
        if languages := [language for language in selected if SDKS[language] == sdk]:
            with start_with_peer(options, languages, "counter", "embedded") as services:
                rounds = saturate_all(options, services, SEND, restate.SEND)
            report_rates(report, "throughput", f"restate_{sdk}", rounds, "messages/s")


def compare_calls(options: Namespace, report: Report) -> None:
    for language in select_languages(options, "rust", "javascript"):
        with start_with_peer(options, [language], "counter", "embedded") as services:
            rounds = saturate_all(options, services, CALL, restate.CALL)
        report_rates(report, "calls", f"restate_{SDKS[language]}", rounds, "calls/s")


def compare_idle_calls(options: Namespace, report: Report) -> None:
    def load(service: Service, route: Route) -> Side:
        return probe(service, route, options.seconds / 2)

    for language in select_languages(options, "rust", "javascript"):
        with start_with_peer(options, [language], "counter", "embedded") as services:
            before = measure_fsync(IDLE_PAUSE_MS)
            rounds = run_rounds(options, services, CALL, restate.CALL, load)
            after = measure_fsync(IDLE_PAUSE_MS)
        baseline = ("Restate", rounds[PEER]) if PEER in rounds else None
        if baseline:
            report.latencies(f"idle_call_restate_{SDKS[language]}", rounds[PEER])
        report.latencies(f"idle_call_{language}", rounds[language], baseline)
        report.values(f"idle_call_{language}_fsync", [before, after], 2, "ms")
        excess = [one.p50_ms - (before + after) / 2 for one in rounds[language]]
        report.values(f"idle_call_{language}_over_fsync", excess, 2, "ms")


def compare_workflows(options: Namespace, report: Report) -> None:
    for language in select_languages(options, "rust", "javascript"):
        with start_with_peer(options, [language], "workflow", "embedded") as services:
            for steps in WORKFLOW_STEPS:
                rounds = saturate_all(options, services, sprag_workflow(steps), restate.workflow(steps))
                report_rates(report, f"steps_{steps}", f"restate_{SDKS[language]}", rounds, "workflows/s")


def compare_postgres_calls(options: Namespace, report: Report) -> None:
    for language in select_languages(options, "javascript"):
        with start_with_peer(options, [language], "counter", "postgres") as services:
            rounds = saturate_all(options, services, CALL, dbos.CALL)
        report_rates(report, "postgres_calls", "dbos", rounds, "calls/s")


def compare_postgres_workflows(options: Namespace, report: Report) -> None:
    for language in select_languages(options, "javascript"):
        with start_with_peer(options, [language], "workflow", "postgres") as services:
            for steps in WORKFLOW_STEPS:
                rounds = saturate_all(options, services, sprag_workflow(steps), dbos.workflow(steps))
                report_rates(report, f"postgres_steps_{steps}", "dbos", rounds, "workflows/s")
