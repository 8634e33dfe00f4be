"""Sends and receives with PyPI azure-servicebus while faults happen (see faults.py): nothing that was accepted is lost, nothing that was
completed comes again, each session comes in the order in which it was sent, and has the state that was set last."""

import logging
import os
import sys
import threading
import time

from azure.servicebus import NEXT_AVAILABLE_SESSION, ServiceBusClient, ServiceBusMessage
from azure.servicebus.exceptions import ServiceBusError

CONNECTION = os.environ["SPRAG_SERVICEBUS"]
UNTIL = time.monotonic() + float(os.environ["SPRAG_SECONDS"])
# Faults make the SDK write a lot.
logging.disable(logging.CRITICAL)

lock = threading.Lock()
# What was handed to us may be completed although we never heard of it, so only what was never handed to us is lost.
accepted, handed, completed, again, faults = set(), set(), set(), [], [0]
# Of each session: the numbers of its messages as they came first; the last state that was set, and the last that may have been.
order, state, tried, wrong = {}, {}, {}, []
stop = threading.Event()


def fault(error):
    with lock:
        faults[0] += 1


def client():
    # A message whose send has failed may be there or not; sent again, it could be there twice.
    return ServiceBusClient.from_connection_string(CONNECTION, retry_total=0, socket_timeout=5)


def send(queue, sessions):
    number = 0
    while time.monotonic() < UNTIL:
        try:
            with client() as own, own.get_queue_sender(queue) as sender:
                while time.monotonic() < UNTIL:
                    ids = [f"{queue}-{number + n}" for n in range(1 + number % 5)]
                    number += len(ids)
                    session = lambda n: f"s{n % 5}" if sessions else None
                    messages = [ServiceBusMessage("x" * 500, message_id=i, session_id=session(number)) for i in ids]
                    sender.send_messages(messages if len(messages) > 1 else messages[0])
                    with lock:
                        accepted.update(ids)
        except Exception as error:  # Whatever a fault makes of it.
            fault(error)
            time.sleep(0.1)


def take(receiver):
    got = receiver.receive_messages(20, max_wait_time=1)
    for message in got:
        with lock:
            if message.session_id and message.message_id not in handed:
                order.setdefault(message.session_id, []).append(message.message_id)
            handed.add(message.message_id)
            if message.message_id in completed:
                again.append(message.message_id)
        receiver.complete_message(message)
        with lock:
            completed.add(message.message_id)
    return len(got)


def receive(queue):
    while not stop.is_set():
        try:
            with client() as own, own.get_queue_receiver(queue) as receiver:
                while not stop.is_set():
                    take(receiver)
        except Exception as error:
            fault(error)
            time.sleep(0.1)


def number(message_id):
    return int(message_id.rsplit("-", 1)[1])


def check_state(receiver):
    """What another receiver has set is there, whatever has happened since. Only the holder of a session sets its state."""
    session = receiver.session.session_id
    with lock:
        least = state.get(session, 0)
    found = int(receiver.session.get_state() or 0)
    with lock:
        if not least <= found <= tried.get(session, 0):
            wrong.append((session, least, found, tried.get(session)))
        tried[session] = found + 1
    receiver.session.set_state(str(found + 1))
    with lock:
        state[session] = found + 1


def receive_sessions(queue):
    while not stop.is_set():
        try:
            with client() as own:
                # The SDK reorders messages by itself if its keep-alive thread reads some, or if, without prefetch, it
                # releases those that arrive between two receive calls.
                options = {"max_wait_time": 2, "prefetch_count": 20, "keep_alive": 0}
                with own.get_queue_receiver(queue, session_id=NEXT_AVAILABLE_SESSION, **options) as session:
                    check_state(session)
                    while not stop.is_set() and take(session):
                        pass
        except Exception as error:
            fault(error)
            time.sleep(0.1)


threads = [
    threading.Thread(target=target, args=arguments, daemon=True)
    for target, arguments in [
        (send, ("soak", False)),
        (send, ("soak-sessions", True)),
        (receive, ("soak",)),
        (receive_sessions, ("soak-sessions",)),
        (receive_sessions, ("soak-sessions",)),
    ]
]
for thread in threads:
    thread.start()
# A backlog can take long to drain, so a message counts as lost only when nothing new arrives.
progress_at, received = UNTIL, 0
while time.monotonic() < progress_at + 120:
    time.sleep(0.5)
    with lock:
        if len(handed) > received:
            progress_at, received = max(UNTIL, time.monotonic()), len(handed)
        if time.monotonic() > UNTIL + 6 and accepted <= handed:
            break
stop.set()
with lock:
    lost = sorted(accepted - handed)
    # A send that failed may have arrived at any time.
    came = {session: [number(it) for it in ids if it in accepted] for session, ids in order.items()}
    mixed = [session for session, numbers in came.items() if numbers != sorted(numbers)]
    good = not lost and not again and not mixed and not wrong and len(accepted) > 100 and len(came) > 3 and bool(state)
    said = f"{len(accepted)} accepted, {len(completed)} completed, {faults[0]} errors"
    print(f"{'ok  ' if good else 'FAIL'} Python under faults: {said}, lost {lost[:5]} ({len(lost)}), again {again[:5]}", flush=True)
    print(f"     {sum(map(len, came.values()))} in {len(came)} sessions, out of order {mixed}, wrong states {wrong[:5]}", flush=True)
os._exit(0 if good else 1)
