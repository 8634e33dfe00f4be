"""The results of the benchmarks, as lines of text and as JSON."""

import json
from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path
from statistics import median


@dataclass(frozen=True)
class Round:
    rate: float
    p50_ms: float | None
    p99_ms: float | None
    peak_mib: float
    pss_mib: float | None = None
    # Per message, without PostgreSQL's.
    cpu_us: float | None = None
    waiting_side_cpu_percent: float | None = None


# A name, and one round for each of the other side's.
Baseline = tuple[str, list[Round]]


def select_languages(options: Namespace, *defaults: str) -> tuple[str, ...]:
    return (options.language,) if options.language else defaults


def format_range(values: list[float], digits: int) -> str:
    return f"{median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def collect(rounds: list[Round], field: str) -> list[float]:
    """Empty if the benchmark does not measure the field."""
    return [getattr(one, field) for one in rounds if getattr(one, field) is not None]


class Report:
    """The file has the record of the latest run under `run`, and each result names the run that measured it."""

    def __init__(self, file: Path | None, run: dict[str, object]) -> None:
        self.file = file
        self.run = run
        self.store("run", run)

    def store(self, name: str, fields: dict[str, object]) -> None:
        if self.file:
            results = json.loads(self.file.read_text()) if self.file.exists() else {}
            results[name] = fields
            self.file.write_text(json.dumps(results, indent=2) + "\n")

    def finish(self) -> None:
        self.store("run", self.run | {"finished": True})

    def save(self, name: str, values: list[float], **details: object) -> float:
        summary = {"median": median(values), "low": min(values), "high": max(values)}
        self.store(name, summary | {"values": values, "run": self.run["id"]} | details)
        return median(values)

    def values(self, name: str, values: list[float], digits: int, unit: str) -> None:
        text = f"{format_range(values, digits)} {unit}"
        self.save(name, values, text=text)
        print(f"{name:34} {text}", flush=True)

    def ratio(self, name: str, values: list[float], baseline: list[float]) -> str:
        """Saves the ratio within each pair of rounds, and returns their median and range as text."""
        ratios = [value / reference for value, reference in zip(values, baseline, strict=True)]
        self.save(name, ratios)
        return format_range(ratios, 2)

    def details(self, name: str, rounds: list[Round], formats: dict[str, str]) -> str:
        """Saves the fields that were measured, and returns their medians as text."""
        if waiting := collect(rounds, "waiting_side_cpu_percent"):
            self.save(f"{name}_waiting_side_cpu_percent", waiting)
        parts = []
        for field, template in formats.items():
            if values := collect(rounds, field):
                parts.append(template.format(self.save(f"{name}_{field}", values)))
        return "".join(parts)

    def rounds(
        self, name: str, rounds: list[Round], baseline: Baseline | None = None, unit: str = "messages/s"
    ) -> None:
        rates = collect(rounds, "rate")
        text = unit
        if baseline:
            text += f", {self.ratio(f'{name}_ratio', rates, collect(baseline[1], 'rate'))} x {baseline[0]}"
        formats = {
            "p50_ms": "; p50 {:.1f} ms",
            "p99_ms": ", p99 {:.1f} ms",
            "cpu_us": "; CPU {:,.0f} µs",
            "peak_mib": "; peak {:.0f} MiB",
            "pss_mib": ", PSS {:.0f} MiB",
        }
        self.values(name, rates, 0, text + self.details(name, rounds, formats))

    def latencies(self, name: str, rounds: list[Round], baseline: Baseline | None = None) -> None:
        """For rounds whose rate is set by the client. A ratio below 1 is faster than the baseline."""
        medians = collect(rounds, "p50_ms")
        text = "ms p50"
        if baseline:
            text += f", {self.ratio(f'{name}_ratio', medians, collect(baseline[1], 'p50_ms'))} x {baseline[0]}'s time"
        formats = {"p99_ms": "; p99 {:.2f} ms", "peak_mib": "; peak {:.0f} MiB"}
        self.values(name, medians, 2, text + self.details(name, rounds, formats))
