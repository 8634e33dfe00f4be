"""Passes a refused effect to the SDK, which decides whether it is a probe, and reports it to the host.

It imports no module that could keep a reference to `open`, because `_sprag_files` needs it before replacing that.
"""

import sys


def is_enforced() -> bool:
    """Whether a refusal at this place fails the run."""
    refusals = sys.modules.get("sprag._refusals")
    return bool(refusals and refusals.is_enforced())


def find_place() -> str | None:
    """The line of the handler, or else of a package, that has led to this call."""
    refusals = sys.modules.get("sprag._refusals")
    return refusals.find_place() if refusals else None


def report(name: str, text: str) -> str:
    """Returns the text for the error. A handler without the SDK does not report refusals."""
    refusals = sys.modules.get("sprag._refusals")
    return refusals.report(name, text) if refusals else text
