"""Handlers that make HTTPS requests or print: backlogs on the embedded engine, in 512 sessions at concurrency 64."""

import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from pairs import alternate
from processes import free_port, run_conformance_host, serve
from report import Report, Round, select_languages
from workload import Workload, measure_node

HERE = Path(__file__).resolve().parent
CONCURRENCY, SESSIONS, ONE_WAY_MS = 64, 512, 5
RUST_MESSAGES, INTERPRETED_MESSAGES = 20_000, 5_000
# Code that prints a line, and similar code that does not.
SNIPPETS = {
    "javascript": ('console.log("processed")', 'String("processed")'),
    "python": ('print("processed")', 'str("processed")'),
}

Step = dict[str, str]


@dataclass(frozen=True)
class Origin:
    """Only the HTTPS port is behind the delaying proxy."""

    http_port: int
    https_port: int
    certificate: Path


@contextmanager
def start_origin() -> Iterator[Origin]:
    http_port, https_port, proxy_port = free_port(), free_port(), free_port()
    with tempfile.TemporaryDirectory() as name:
        key, certificate = Path(name, "key.pem"), Path(name, "certificate.pem")
        openssl = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=origin".split()
        openssl += "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE".split()
        subprocess.run([*openssl, "-keyout", key, "-out", certificate], check=True, capture_output=True)
        with (
            serve(["node", HERE / "origin.mjs", http_port, https_port, key, certificate], Path(name, "log"), {}) as web,
            serve(["node", HERE / "proxy.mjs", proxy_port, https_port, ONE_WAY_MS], Path(name, "proxy"), {}) as proxy,
        ):
            web.wait_until(lambda: "listening" in web.log.read_text())
            proxy.wait_until(lambda: "listening" in proxy.log.read_text())
            yield Origin(http_port, proxy_port, certificate)


def create_workload(options: Namespace, total: int, extra: list[Step], with_state: bool) -> Workload:
    def content(session: str, number: int) -> dict[str, object]:
        state = [{"op": "state-get", "key": session}, {"op": "state-set", "key": session, "value": str(number)}]
        return {"type": "Conformance", "body": {"steps": extra + state if with_state else extra, "pad": "x" * 900}}

    return Workload(total, SESSIONS, content, options.quick)


def measure_sprag(options: Namespace, origin: Origin, language: str, workload: Workload) -> Round:
    config = f"""
        queue = [{{ name = "q", requires_session = true }}]
        endpoint = [{{ name = "q", source.queue = "q", inbox = {{}}, concurrency = {CONCURRENCY} }}]
        [handler.h]
        grant = ["state", "http:127.0.0.1:{origin.http_port}", "http:127.0.0.1:{origin.https_port}"]
        ca_files = ["{origin.certificate}"]
        config = {{}}
    """
    with run_conformance_host(options.sprag, config, language) as host:
        return workload.measure(host, host)


def compare_with_fetch(options: Namespace, report: Report, origin: Origin) -> None:
    """One HTTPS request per message, 10 ms away. Only Sprag's latency includes a durable send and a commit."""
    url = f"https://127.0.0.1:{origin.https_port}/"
    workload = create_workload(options, RUST_MESSAGES, [{"op": "http-json", "url": url}], with_state=False)
    script = [HERE / "fetch.mjs", url, CONCURRENCY, workload.total, workload.probes]
    sides = {
        "fetch": partial(measure_node, script, {"NODE_EXTRA_CA_CERTS": str(origin.certificate)}),
        "sprag": partial(measure_sprag, options, origin, "rust", workload),
    }
    rounds = alternate(options.rounds, sides)
    report.rounds("outgoing_fetch", rounds["fetch"])
    report.rounds("outgoing_rust", rounds["sprag"], ("fetch", rounds["fetch"]))


def compare_printing(options: Namespace, report: Report, origin: Origin, language: str) -> None:
    """A handler that reads and writes one state key, with and without a printed line.

    The handler can print only from evaluated code, so the baseline also evaluates code.
    """
    sides = {}
    for name, code in zip(("print", "no_print"), SNIPPETS[language], strict=True):
        workload = create_workload(options, INTERPRETED_MESSAGES, [{"op": "eval", "code": code}], with_state=True)
        sides[name] = partial(measure_sprag, options, origin, language, workload)
    rounds = alternate(options.rounds, sides)
    report.rounds(f"outgoing_{language}_no_print", rounds["no_print"])
    report.rounds(f"outgoing_{language}_print", rounds["print"], ("without", rounds["no_print"]))


def compare(options: Namespace, report: Report) -> None:
    with start_origin() as origin:
        for language in select_languages(options, "rust", "javascript", "python"):
            if language == "rust":
                compare_with_fetch(options, report, origin)
            else:
                compare_printing(options, report, origin, language)
