"""The result of a job, and its frame."""

from dataclasses import dataclass, replace
from typing import Literal, Self

from ._text import join_object, to_json

Cause = Literal["timeout", "after-commit", "refused"]


@dataclass(frozen=True)
class Result:
    members: dict[str, str]
    """The JSON text of each member of the protocol's result."""
    messages: int = 0
    """The number of replies, published messages and timers."""
    cause: Cause | None = None
    is_repeat: bool = False

    @classmethod
    def create(cls, **members: object) -> Self:
        return cls({name: to_json(value) for name, value in members.items()})

    @property
    def is_success(self) -> bool:
        return self.members["result"] in ('"done"', '"handoff"', '"discard"')

    def to_timeout(self) -> Self:
        """Keeps the error's text and its stack, which shows where the job was cancelled."""
        details = {name: self.members[name] for name in ("text", "stack") if name in self.members}
        return replace(self, members={"result": '"failed"', "kind": '"timeout"'} | details, cause="timeout")

    def to_frame(self, run: str, max_bytes: int, max_messages: int) -> bytes:
        """A result over one of the host's limits becomes a failure, because the host would close the connection."""
        frame = self.encode(run)
        if (excess := self.find_excess(len(frame), max_bytes, max_messages)) is None:
            return frame
        failure = Result.create(result="failed", kind="output-limit", text=excess)
        return replace(failure, cause="refused", is_repeat=self.is_repeat).encode(run)

    def find_excess(self, frame_bytes: int, max_bytes: int, max_messages: int) -> str | None:
        if self.messages > max_messages:
            excess = f"{self.messages} messages, and the host accepts {max_messages} (limits.outgoing)"
        elif frame_bytes > max_bytes:
            excess = f"{frame_bytes} bytes, and the host accepts {max_bytes} (limits.outgoing_bytes)"
        else:
            return None
        return f"the job's result has {excess}"

    def encode(self, run: str) -> bytes:
        frame = {"frame": '"result"', "run": to_json(run), "result": join_object(self.members)}
        if self.is_repeat:
            frame["repeat"] = "true"
        if self.cause:
            frame["cause"] = f'"{self.cause}"'
        return join_object(frame).encode()


def wait(text: str) -> Result:
    """The message goes to a worker again, and uses no delivery."""
    return Result.create(result="wait", text=text)
