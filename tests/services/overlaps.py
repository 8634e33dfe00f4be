"""The rules that the jobs of a history must satisfy: one run at a time, and a crash is blamed on its cause."""

from collections.abc import Iterable
from itertools import combinations, groupby

from instances import Instance
from jobs import Job
from transfers import Transfer


def find_overlaps(jobs: list[Job]) -> list[tuple[Job, Job]]:
    """The pairs of jobs of one session that ran at the same time, in the order of their beginnings."""
    ordered = sorted(jobs, key=lambda job: (job.transfer.session, job.began_at))
    sessions = (list(group) for _, group in groupby(ordered, lambda job: job.transfer.session))
    return [(a, b) for group in sessions for a, b in combinations(group, 2) if b.began_at < min(a.ended_at, b.ended_at)]


def check_overlaps(jobs: list[Job]) -> list[str]:
    """Either job can be the one that was cut off: a frozen worker may begin its job after the repeat has begun."""
    return [
        f"{later.transfer.id} on {later.instance} overlapped {earlier.transfer.id} on {earlier.instance}"
        for earlier, later in find_overlaps(jobs)
        if all(job.instance.find_lapse(job.sent_at) > later.began_at for job in (earlier, later))
    ]


def check_blame(transfer: Transfer, failed_at: float, instances: Iterable[Instance], jobs: list[Job]) -> list[str]:
    """Checks a transfer that had failed as `worker-ended` by `failed_at`."""
    interruptions = {
        (instance, lapse): sent_at
        for instance in instances
        for event_id, sent_at in instance.runs
        if event_id == transfer.id and (lapse := instance.find_lapse(sent_at)) < failed_at
    }
    if len(interruptions) < 3:
        # A run that was sent to a dead worker has left no trace here.
        return [] if transfer.is_deadly else [f"{transfer.id} failed after {len(interruptions)} interruptions"]
    (instance, lapse), sent_at = max(interruptions.items(), key=lambda item: item[1])
    return [
        f"{transfer.id} was blamed for a run beside {job.transfer.id} on {instance}"
        for job in jobs
        if job.instance is instance and job.transfer is not transfer and job.began_at < lapse and job.ended_at > sent_at
    ]
