"""Sends and receives with PyPI azure-servicebus while faults happen (see faults.py): nothing that was accepted is lost, nothing that was
completed comes again, each session comes in the order in which it was sent, and has the state that was set last."""

import logging
import os
import sys
import threading
import time
from collections import Counter

from azure.servicebus import NEXT_AVAILABLE_SESSION, ServiceBusClient, ServiceBusMessage

CONNECTION = os.environ["SPRAG_SERVICEBUS"]
PATIENCE = 60
QUEUES = ["soak", "soak-sessions"]
# A round ends when each queue has accepted and completed this many messages. Senders pause at the quota, except in a timed run.
ROUND = 50
QUOTA = float("inf") if int(os.environ["SPRAG_SECONDS"]) else 4 * ROUND
# Faults make the SDK write a lot.
logging.disable(logging.CRITICAL)

lock = threading.Condition()
# What was handed to us may be completed although we never heard of it, so only what was never handed to us is lost.
accepted, handed, completed, again, faults = set(), set(), set(), [], []
sent_in_round, completed_in_round = Counter(), Counter()
# Of each session: the numbers of its messages as they came first; the last state that was set, and the last that may have been.
order, state, tried, wrong = {}, {}, {}, []
stop_sending = threading.Event()


def fault(error):
    with lock:
        faults.append(repr(error))


def client():
    # A message whose send has failed may be there or not; sent again, it could be there twice.
    # `try_timeout` ends a handshake that was cut off.
    return ServiceBusClient.from_connection_string(CONNECTION, retry_total=0, try_timeout=5)


def may_send(queue):
    with lock:
        lock.wait_for(lambda: sent_in_round[queue] < QUOTA)
    return not stop_sending.is_set()


def send(queue, sessions):
    number = 0
    while not stop_sending.is_set():
        try:
            with client() as own, own.get_queue_sender(queue) as sender:
                while may_send(queue):
                    ids = [f"{queue}-{number + n}" for n in range(1 + number % 5)]
                    number += len(ids)
                    session = lambda n: f"s{n % 5}" if sessions else None
                    messages = [ServiceBusMessage("x" * 500, message_id=i, session_id=session(number)) for i in ids]
                    sender.send_messages(messages if len(messages) > 1 else messages[0])
                    with lock:
                        accepted.update(ids)
                        sent_in_round[queue] += len(ids)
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
        receiver.complete_message(message)
        with lock:
            # Checked after completing: a delivery can wait in a buffer while another receiver takes over its session.
            if message.message_id in completed:
                again.append(message.message_id)
            completed.add(message.message_id)
            completed_in_round[receiver.entity_path] += 1
    return len(got)


def receive(queue):
    while True:
        try:
            with client() as own, own.get_queue_receiver(queue) as receiver:
                while True:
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
        tried[session] = max(tried.get(session, 0), found + 1)
    receiver.session.set_state(str(found + 1))
    with lock:
        state[session] = max(state.get(session, 0), found + 1)


def receive_sessions(queue):
    while True:
        try:
            with client() as own:
                # The SDK reorders messages by itself if its keep-alive thread reads some, or if, without prefetch, it
                # releases those that arrive between two receive calls.
                options = {"max_wait_time": 2, "prefetch_count": 20, "keep_alive": 0}
                with own.get_queue_receiver(queue, session_id=NEXT_AVAILABLE_SESSION, **options) as session:
                    check_state(session)
                    while take(session):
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


def wait(what, condition):
    """A backlog can take long to drain, so the wait fails only when nothing new arrives."""
    received, progress_at = len(handed), time.monotonic()
    while not condition():
        if len(handed) > received:
            received, progress_at = len(handed), time.monotonic()
        if time.monotonic() - progress_at > PATIENCE:
            with lock:
                sys.exit(f"FAIL Python under faults: waited in vain until {what}; missing {sorted(accepted - handed)[:5]}, errors {faults[-3:]}")
        time.sleep(0.02)


def run_round():
    with lock:
        sent_in_round.clear()
        completed_in_round.clear()
        lock.notify_all()
    wait("a round is complete", lambda: all(min(sent_in_round[queue], completed_in_round[queue]) >= ROUND for queue in QUEUES))


has_faults = True
while has_faults:
    run_round()
    print("ready", flush=True)
    has_faults = sys.stdin.readline()
# In each session, these messages follow any that the last fault brought back.
run_round()
stop_sending.set()
with lock:
    sent_in_round.clear()
    lock.notify_all()
wait("the senders have stopped", lambda: not any(thread.is_alive() for thread in threads[:2]))
wait("all accepted messages have arrived", lambda: accepted <= handed)
with ServiceBusClient.from_connection_string(CONNECTION) as own, own.get_queue_receiver("soak") as peeking:
    wait("the queue is empty", lambda: not peeking.peek_messages(250, sequence_number=1))
with lock:
    # A send that failed may have arrived at any time.
    came = {session: [number(it) for it in ids if it in accepted] for session, ids in order.items()}
    mixed = [session for session, numbers in came.items() if numbers != sorted(numbers)]
    good = not again and not mixed and not wrong and len(accepted) > 100 and len(came) > 3 and bool(state)
    said = f"{len(accepted)} accepted, {len(completed)} completed, {len(faults)} errors"
    print(f"{'ok  ' if good else 'FAIL'} Python under faults: {said}, again {again[:5]}", flush=True)
    print(f"     {sum(map(len, came.values()))} in {len(came)} sessions, out of order {mixed}, wrong states {wrong[:5]}", flush=True)
os._exit(0 if good else 1)
