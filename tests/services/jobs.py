"""The server that the jobs of the history check call. It records when they run, and can hold or fail them."""

import math
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from time import monotonic

from fixture import Server
from instances import Instance
from transfers import Point, Transfer


@dataclass(eq=False)
class Job:
    """One run of a transfer, as its own code has reported it."""

    transfer: Transfer
    instance: Instance
    began_at: float
    reached_end_at: float = math.inf

    @property
    def ended_at(self) -> float:
        return min(self.reached_end_at, self.instance.exited_at)

    @property
    def has_ended(self) -> bool:
        return self.ended_at < math.inf

    @property
    def sent_at(self) -> float:
        """When this process first got the transfer."""
        return next(time for event_id, time in self.instance.runs if event_id == self.transfer.id)


# It runs while the job waits at a point. If it returns False, the job's request fails.
Interceptor = Callable[[Job, Point], bool]


class JobServer:
    def __init__(self, intercept: Interceptor) -> None:
        self.intercept = intercept
        self.transfers: dict[str, Transfer] = {}
        self.instances: dict[int, Instance] = {}
        self.jobs: list[Job] = []
        self.lock = threading.Lock()
        self.url = f"http://{Server(self.serve).address}"

    def serve(self, handler: BaseHTTPRequestHandler) -> None:
        _, transfer_id, name = handler.path.split("/")
        transfer, point = self.transfers[transfer_id], Point(name)
        instance = self.instances[int(handler.headers["worker"])]
        with self.lock:
            if point is Point.BEGIN:
                self.jobs.append(Job(transfer, instance, monotonic()))
            # Two runs of a transfer in one process overlap whichever of them this is.
            jobs = (it for it in reversed(self.jobs) if it.transfer is transfer and it.instance is instance)
            job = next(it for it in jobs if it.reached_end_at == math.inf)
        is_passed = self.intercept(job, point)
        if point is Point.END or (point is Point.BEGIN and not is_passed):
            job.reached_end_at = monotonic()
        handler.send_response_only(204 if is_passed else 500)
        handler.send_header("content-length", "0")
        # Without this, .NET may send its next request on a connection that this server is closing.
        handler.send_header("connection", "close")
        handler.end_headers()

    def list_running(self) -> list[Job]:
        return [job for job in self.jobs if not job.has_ended]
