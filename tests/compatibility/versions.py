"""Leaves three versions of the handler `prices`: its file, a deployed live version, and a canary with failures."""

import json
from pathlib import Path

from release import Host, run

SESSIONS = 16


def deploy(sprag: Path, label: str, *flags: str) -> str:
    """Deploys the handler's file with an empty custom section, which changes its digest. Returns that digest."""
    section = bytes([0, len(label) + 1, len(label)]) + label.encode()
    Path("prices.wasm").write_bytes(Path("handlers/prices.wasm").read_bytes() + section)
    released = json.loads(run(sprag, "deploy", "prices.wasm", "--label", label, *flags, "--json"))
    return str(released["handlers"][0]["digest"])


def start_canary(sprag: Path, host: Host) -> None:
    """Writes canary.json."""

    def call(session: str, name: str, action: str = "") -> str:
        host.exchange(f"/api/call/prices?type=Order&session={session}&id={name}", {"label": name, "action": action})
        return str(host.get(f"/api/events/{name}")["digest"])

    deploy(sprag, "live")
    canary = deploy(sprag, "canary", "--canary", "50%")
    digests = {f"p{number}": call(f"p{number}", f"p{number}-1") for number in range(SESSIONS)}

    # Two failures are too few for a withdrawal.
    called, sent = [session for session, digest in digests.items() if digest == canary][:2]
    call(called, "refused", "fail")
    body = json.dumps({"label": "sent", "action": "fail"})
    run(sprag, "send", "prices", "--id", "sent", "--session", sent, "--type", "Order", "--body", body)
    call(sent, "behind")

    history = host.get("/api/handlers/prices/history")
    recorded = {
        "history": {"versions": history["versions"], "trial": history["trial"]},
        "unblocked": {session: digest for session, digest in digests.items() if session not in (called, sent)},
        "refused_session": called,
    }
    Path("canary.json").write_text(json.dumps(recorded, indent=1))
