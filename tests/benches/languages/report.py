"""The command line and the output of the benchmark scripts."""

import argparse
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from statistics import median


@dataclass(frozen=True)
class Round:
    rate: float
    p50_ms: float
    p99_ms: float
    peak_mib: float
    pss_mib: float | None = None


def parse_options(description: str | None, parts: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("sprag", type=lambda path: Path(path).resolve(), help="the binary to measure")
    parser.add_argument("--only", choices=parts)
    languages = ["rust", "javascript", "python"]
    parser.add_argument("--language", choices=languages, help="in parts that compare languages, measure only this one")
    parser.add_argument("--quick", action="store_true", help="a shorter run, with one round instead of three")
    parser.add_argument("--json", type=Path, help="add the results to this file")
    options = parser.parse_args()
    options.rounds = 1 if options.quick else 3
    return options


def select_languages(options: argparse.Namespace, *defaults: str) -> tuple[str, ...]:
    return (options.language,) if options.language else defaults


class Report:
    def __init__(self, file: Path | None) -> None:
        self.file = file

    def save(self, name: str, values: list[float]) -> float:
        if self.file:
            results = json.loads(self.file.read_text()) if self.file.exists() else {}
            results[name] = {"median": median(values), "low": min(values), "high": max(values)}
            self.file.write_text(json.dumps(results, indent=2) + "\n")
        return median(values)

    def values(self, name: str, values: list[float], digits: int, unit: str) -> None:
        middle, low, high = (f"{value:,.{digits}f}" for value in (self.save(name, values), min(values), max(values)))
        print(f"{name:34} {middle} ({low} to {high}) {unit}", flush=True)

    def rounds(self, name: str, rounds: list[Round], baseline: tuple[str, list[Round]] | None = None) -> None:
        rates, text = [one.rate for one in rounds], "messages/s"
        if baseline:
            reference = median(one.rate for one in baseline[1])
            ratio = self.save(f"{name}_ratio", [rate / reference for rate in rates])
            text += f", {ratio:.2f} x {baseline[0]}"
        fields = ("p50_ms", "p99_ms", "peak_mib")
        p50, p99, peak = (self.save(f"{name}_{field}", [getattr(one, field) for one in rounds]) for field in fields)
        text += f"; p50 {p50:.1f} ms, p99 {p99:.1f} ms; peak {peak:.0f} MiB"
        if sizes := [one.pss_mib for one in rounds if one.pss_mib]:
            text += f", PSS {self.save(f'{name}_pss_mib', sizes):.0f} MiB"
        self.values(name, rates, 0, text)

    def latencies(self, name: str, rounds: list[Round], baseline: tuple[str, list[Round]] | None = None) -> None:
        """For rounds whose rate is set by the client. A ratio below 1 is faster than the baseline."""
        medians, text = [one.p50_ms for one in rounds], "ms p50"
        if baseline:
            reference = median(one.p50_ms for one in baseline[1])
            ratio = self.save(f"{name}_ratio", [p50 / reference for p50 in medians])
            text += f", {ratio:.2f} x {baseline[0]}'s time"
        p99 = self.save(f"{name}_p99_ms", [one.p99_ms for one in rounds])
        peak = self.save(f"{name}_peak_mib", [one.peak_mib for one in rounds])
        self.values(name, medians, 2, f"{text}; p99 {p99:.2f} ms; peak {peak:.0f} MiB")


def run_parts(description: str | None, parts: Mapping[str, Callable[[argparse.Namespace, Report], None]]) -> None:
    options = parse_options(description, list(parts))
    for name, part in parts.items():
        if options.only in (None, name):
            part(options, Report(options.json))
