"""The workflow of the recorded 0.5.0 project, after the upgrade steps.

tests/tests/compatibility/projects.rs describes it.
"""

from collections.abc import Awaitable
from datetime import timedelta

from sprag import Message, WitWorld, state  # noqa: F401 (WitWorld is the export)
from sprag.workflow import Cancelled, Workflow, workflow


@workflow("Order", receives=["Approved"])
async def order(w: Workflow, message: Message) -> object:
    def step(name: str) -> Awaitable[None]:
        return w.step(name, lambda _: log_step(message.session_id, name))

    # A receive of an earlier round stays open, and takes the signal first.
    approvals = []
    await step("reserve")
    for milliseconds in message.json():
        approvals.append(w.receive("Approved"))
        try:
            signal = await w.wait([*approvals, w.sleep(timedelta(milliseconds=milliseconds))])
        except Cancelled:
            await w.step("release", lambda _: log_step(message.session_id, "release"), cancellable=False)
            raise
        if signal:
            await step("ship")
            return signal.json()
        await step("remind")
    return None


def log_step(session: str, name: str) -> None:
    state.set_json(session, [*state.get_json(session, []), name])
