"""What PyPI azure-servicebus can do with queues, topics and sessions, against a broker whose connection string is in SPRAG_SERVICEBUS.

The entities are those of tests/sdk/entities. Every scenario leaves its entities empty.
"""

import asyncio
import contextlib
import datetime
import os
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from azure.servicebus import (
    AutoLockRenewer,
    NEXT_AVAILABLE_SESSION,
    ServiceBusClient,
    ServiceBusMessage,
    ServiceBusMessageState,
    ServiceBusReceiveMode,
    ServiceBusSubQueue,
)
from azure.servicebus._pyamqp.client import AMQPClient
from azure.servicebus.aio import ServiceBusClient as AsyncClient
from azure.servicebus.amqp import AmqpAnnotatedMessage, AmqpMessageBodyType, AmqpMessageHeader, AmqpMessageProperties
from azure.servicebus.exceptions import (
    MessageLockLostError,
    MessageNotFoundError,
    MessageSizeExceededError,
    MessagingEntityNotFoundError,
    OperationTimeoutError,
    ServiceBusAuthorizationError,
    ServiceBusError,
    SessionCannotBeLockedError,
    SessionLockLostError,
)
from azure.servicebus.management import ServiceBusAdministrationClient

from scenario import CONNECTION, PATIENCE, TLS, after_each, end, equal, raises, scenario, until

# The SDK's keep-alive thread cannot be turned off for a receiver without prefetch. It releases and so reorders messages
# when a scenario is slow, and it delays each close by up to a second.
AMQPClient._keep_alive = lambda self: None

client = ServiceBusClient.from_connection_string(CONNECTION, **TLS)
impatient = ServiceBusClient.from_connection_string(CONNECTION, retry_total=0, **TLS)


def utc(seconds):
    return datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=seconds)


def body(message):
    return b"".join(message.body)


def receive(receiver, count):
    got = []
    while len(got) < count:
        more = receiver.receive_messages(count - len(got), max_wait_time=PATIENCE)
        assert more, f"{len(got)} of {count} messages arrived"
        got += more
    return got


@contextlib.contextmanager
def lock_duration(name, seconds):
    """Sets the duration of the locks that are taken or renewed in the block."""
    with ServiceBusAdministrationClient.from_connection_string(os.environ["SPRAG_ADMINISTRATION_CONNECTION"]) as admin:
        settings = admin.get_queue(name)
        usual = settings.lock_duration
        admin.update_queue(settings, lock_duration=datetime.timedelta(seconds=seconds))
        try:
            yield
        finally:
            admin.update_queue(settings, lock_duration=usual)


def empty(receiver):
    """Nothing is left, in whatever state."""
    equal([str(m) for m in receiver.peek_messages(10, sequence_number=1)], [])


class raises_context:
    def __init__(self, kind):
        self.kind = kind

    def __enter__(self):
        return self

    def __exit__(self, kind, error, _):
        assert kind is not None and issubclass(kind, self.kind), f"{self.kind.__name__} was expected, {error!r} came"
        return True


# The socket timeout also limits writes; by default to 0.2 s.
plain = client.get_queue_sender("plain", socket_timeout=PATIENCE)
queue = client.get_queue_receiver("plain")


def replace_receiver() -> None:
    """Unused link credit would make the shared receiver lock a message of the next scenario."""
    global queue
    queue.close()
    queue = client.get_queue_receiver("plain")


after_each.append(replace_receiver)


def nothing_to_receive():
    """Checks that a marker, sent now, is the next message of the queue `plain`."""
    plain.send_messages(ServiceBusMessage("marker"))
    [message] = receive(queue, 1)
    equal(str(message), "marker")
    queue.complete_message(message)


@scenario("send one message and complete it")
def _():
    plain.send_messages(ServiceBusMessage("hello", message_id="m1"))
    [message] = receive(queue, 1)
    equal((str(message), message.message_id, message.delivery_count), ("hello", "m1", 0))
    assert message.locked_until_utc > utc(0) and message.lock_token
    queue.complete_message(message)
    empty(queue)


@scenario("every field of a message arrives")
def _():
    sent = ServiceBusMessage(
        b"body",
        message_id="id",
        subject="subject",
        correlation_id="correlation",
        content_type="text/plain",
        to="to",
        reply_to="reply",
        reply_to_session_id="reply session",
        partition_key="key",
        time_to_live=datetime.timedelta(minutes=5),
        application_properties={
            "text": "x", "int": 7, "float": 1.5, "yes": True, "none": None,
            "bytes": b"bytes", "uuid": uuid.UUID(int=7), "time": datetime.datetime(2026, 1, 2, 3, 4, 5),
        },
    )
    plain.send_messages(sent)
    [got] = receive(queue, 1)
    equal(got.subject, "subject")
    equal(got.correlation_id, "correlation")
    equal(got.content_type, "text/plain")
    equal((got.to, got.reply_to, got.reply_to_session_id), ("to", "reply", "reply session"))
    equal(got.partition_key, "key")
    equal(got.time_to_live, datetime.timedelta(minutes=5))
    properties = got.application_properties
    equal((properties[b"text"], properties[b"int"]), (b"x", 7))
    equal((properties[b"float"], properties[b"yes"], properties[b"none"]), (1.5, True, None))
    equal((properties[b"bytes"], properties[b"uuid"]), (b"bytes", uuid.UUID(int=7)))
    assert utc(-3600) < got.enqueued_time_utc <= utc(1) and got.sequence_number > 0 and got.enqueued_sequence_number > 0
    queue.complete_message(got)


@scenario("raw AMQP messages: value, sequence and data bodies, header, annotations, footer")
def _():
    for given in ({"value_body": {"a": [1, "b"]}}, {"sequence_body": [[1, 2], ["x"]]}, {"data_body": [b"a", b"b"]}):
        plain.send_messages(
            AmqpAnnotatedMessage(
                **given,
                header=AmqpMessageHeader(priority=7, durable=True),
                properties=AmqpMessageProperties(message_id="raw", user_id=b"user", group_sequence=5, creation_time=1_796_000_000_000),
                annotations={"mine": "annotation"},
                footer={"foot": "note"},
                application_properties={"p": 1},
            )
        )
        [got] = receive(queue, 1)
        raw = got.raw_amqp_message
        equal(raw.header.priority, 7)
        equal(raw.header.durable, True)
        equal((raw.properties.user_id, raw.properties.group_sequence), (b"user", 5))
        equal(raw.annotations[b"mine"], b"annotation")
        equal(raw.footer[b"foot"], b"note")
        if raw.body_type == AmqpMessageBodyType.VALUE:
            equal(raw.body, {b"a": [1, b"b"]})
        else:
            equal(list(raw.body), given.get("sequence_body") and [[1, 2], [b"x"]] or [b"a", b"b"])
        queue.complete_message(got)


@scenario("message ids keep their types and their full length")
def _():
    for sent, expected in [(uuid.UUID(int=7), uuid.UUID(int=7)), (b"\xff\x00", b"\xff\x00"), ("é" * 64, "é".encode() * 64)]:
        plain.send_messages(AmqpAnnotatedMessage(data_body=b"x", properties=AmqpMessageProperties(message_id=sent)))
        [got] = receive(queue, 1)
        equal(got.raw_amqp_message.properties.message_id, expected)
        queue.complete_message(got)


@scenario("a list is sent as a batch, in order")
def _():
    plain.send_messages([ServiceBusMessage(f"{n}", message_id=f"{n}") for n in range(50)])
    got = receive(queue, 50)
    equal([str(m) for m in got], [f"{n}" for n in range(50)])
    for message in got:
        queue.complete_message(message)
    empty(queue)


@scenario("a batch object takes what fits")
def _():
    batch = plain.create_message_batch()
    count = 0
    try:
        while count < 5_000:
            batch.add_message(ServiceBusMessage(b"x" * 1_000))
            count += 1
    except MessageSizeExceededError:
        pass
    plain.send_messages(batch)
    with client.get_queue_receiver("plain", receive_mode=ServiceBusReceiveMode.RECEIVE_AND_DELETE, prefetch_count=200) as deleting:
        receive(deleting, count)
    empty(queue)
    return f"{count} of {batch.max_size_in_bytes} bytes"


@scenario("a large message over many frames")
def _():
    sender, receiver = client.get_queue_sender("large", socket_timeout=PATIENCE), client.get_queue_receiver("large")
    large = bytes(range(251)) * 20_000
    sender.send_messages(ServiceBusMessage(large))
    [message] = receive(receiver, 1)
    assert body(message) == large
    receiver.complete_message(message)
    sender.close(), receiver.close()


@scenario("a message that is too large is refused, and the sender goes on")
def _():
    sender = impatient.get_queue_sender("small")
    raises(MessageSizeExceededError, lambda: sender.send_messages(ServiceBusMessage(b"x" * 5_000)))
    raises(MessageSizeExceededError, lambda: sender.send_messages([ServiceBusMessage(b"x" * 5_000)]))
    sender.send_messages(ServiceBusMessage(b"x" * 100))
    with client.get_queue_receiver("small") as receiver:
        [message] = receive(receiver, 1)
        receiver.complete_message(message)
    sender.close()


@scenario("abandon: it comes again, counted, with properties modified")
def _():
    plain.send_messages(ServiceBusMessage("again", application_properties={"kept": 1}))
    [first] = receive(queue, 1)
    queue.abandon_message(first)
    [second] = receive(queue, 1)
    equal((str(second), second.delivery_count), ("again", 1))
    queue.complete_message(second)
    empty(queue)


@scenario("dead-letter with reason and description, and the dead letters received")
def _():
    plain.send_messages(ServiceBusMessage("bad"))
    [message] = receive(queue, 1)
    queue.dead_letter_message(message, reason="why", error_description="because")
    with client.get_queue_receiver("plain", sub_queue=ServiceBusSubQueue.DEAD_LETTER) as dead:
        [seen] = dead.peek_messages(5)
        equal(seen.dead_letter_reason, "why")
        [letter] = receive(dead, 1)
        equal([str(m) for m in dead.peek_messages(5, sequence_number=1)], ["bad"])
        equal((str(letter), letter.dead_letter_reason, letter.dead_letter_error_description), ("bad", "why", "because"))
        dead.complete_message(letter)
        empty(dead)
    empty(queue)


@scenario("transfer dead letters are there and empty")
def _():
    with client.get_queue_receiver("plain", sub_queue=ServiceBusSubQueue.TRANSFER_DEAD_LETTER) as transfer:
        equal(transfer.peek_messages(1), [])


@scenario("defer, receive by number, complete, abandon and dead-letter what was deferred")
def _():
    plain.send_messages([ServiceBusMessage(f"later {n}") for n in range(4)])
    numbers = []
    for message in receive(queue, 4):
        numbers.append(message.sequence_number)
        queue.defer_message(message)
    nothing_to_receive()
    equal({m.state for m in queue.peek_messages(10, sequence_number=1)}, {ServiceBusMessageState.DEFERRED})
    one, two, three, four = queue.receive_deferred_messages(numbers)
    equal((str(one), one.state), ("later 0", ServiceBusMessageState.DEFERRED))
    assert queue.renew_message_lock(one) > utc(0)
    queue.complete_message(one)
    queue.abandon_message(two)
    [two] = queue.receive_deferred_messages(numbers[1])
    queue.complete_message(two)
    queue.dead_letter_message(three, reason="deferred")
    queue.defer_message(four)
    [four] = queue.receive_deferred_messages(numbers[3])
    queue.complete_message(four)
    with client.get_queue_receiver("plain", sub_queue="deadletter") as dead:
        [letter] = receive(dead, 1)
        equal(letter.dead_letter_reason, "deferred")
        dead.complete_message(letter)
    with impatient.get_queue_receiver("plain") as receiver:
        raises(MessageNotFoundError, lambda: receiver.receive_deferred_messages(numbers[0]))
    empty(queue)


@scenario("deferred messages received and deleted")
def _():
    plain.send_messages(ServiceBusMessage("once"))
    [message] = receive(queue, 1)
    queue.defer_message(message)
    with client.get_queue_receiver("plain", receive_mode=ServiceBusReceiveMode.RECEIVE_AND_DELETE) as deleting:
        [once] = deleting.receive_deferred_messages(message.sequence_number)
        equal(str(once), "once")
    empty(queue)


@scenario("a scheduled message is received when it is due")
def _():
    due = utc(1).replace(microsecond=0) + datetime.timedelta(seconds=1)
    [number] = plain.schedule_messages(ServiceBusMessage("due"), due)
    [message] = receive(queue, 1)
    assert utc(0) >= due
    equal((message.state, message.enqueued_sequence_number), (ServiceBusMessageState.ACTIVE, number))
    queue.complete_message(message)


@scenario("schedule by the message's own property, several at once, and cancel")
def _():
    plain.send_messages(ServiceBusMessage("own", scheduled_enqueue_time_utc=utc(3600)))
    numbers = plain.schedule_messages([ServiceBusMessage("a"), ServiceBusMessage("b")], utc(3600))
    seen = queue.peek_messages(5, sequence_number=1)
    equal([str(m) for m in seen], ["own", "a", "b"])
    equal([(m.state, m.sequence_number) for m in seen[1:]], [(ServiceBusMessageState.SCHEDULED, n) for n in numbers])
    plain.cancel_scheduled_messages(numbers)
    plain.cancel_scheduled_messages(seen[0].sequence_number)
    with impatient.get_queue_sender("plain") as sender:
        raises(MessageNotFoundError, lambda: sender.cancel_scheduled_messages(numbers[0]))
    empty(queue)


@scenario("peek goes on where it was, and from a number")
def _():
    plain.send_messages([ServiceBusMessage(f"{n}") for n in range(5)])
    with client.get_queue_receiver("plain") as peeking:
        equal([str(m) for m in peeking.peek_messages(2)], ["0", "1"])
        rest = peeking.peek_messages(9)
        equal([str(m) for m in rest], ["2", "3", "4"])
        equal({m.state for m in rest}, {ServiceBusMessageState.ACTIVE})
        equal([str(m) for m in peeking.peek_messages(1, sequence_number=rest[1].sequence_number)], ["3"])
    for message in receive(queue, 5):
        queue.complete_message(message)
    empty(queue)


@scenario("receive and delete")
def _():
    plain.send_messages([ServiceBusMessage(f"{n}") for n in range(30)])
    with client.get_queue_receiver("plain", receive_mode="receiveanddelete") as deleting:
        equal(len(receive(deleting, 30)), 30)
    empty(queue)


@scenario("iterate with prefetch")
def _():
    plain.send_messages([ServiceBusMessage(f"{n}") for n in range(100)])
    with client.get_queue_receiver("plain", max_wait_time=PATIENCE, prefetch_count=20) as iterating:
        for _ in range(100):
            iterating.complete_message(next(iterating))
    empty(queue)


@scenario("an empty receive ends, and the link goes on")
def _():
    with client.get_queue_receiver("plain") as receiver:
        began = time.monotonic()
        equal(receiver.receive_messages(10, max_wait_time=0.5), [])
        assert time.monotonic() - began > 0.4
        plain.send_messages(ServiceBusMessage("after"))
        [message] = receive(receiver, 1)
        receiver.complete_message(message)


@scenario("receives that time out while messages arrive leave none locked")
def _():
    got = []
    with client.get_queue_receiver("plain", socket_timeout=0.01) as receiver, ThreadPoolExecutor() as pool:
        sending = pool.submit(lambda: [plain.send_messages(ServiceBusMessage(f"{n}")) for n in range(50)])
        while not sending.done():
            got += receiver.receive_messages(3, max_wait_time=0.001)
        sending.result()
        got += receive(receiver, 50 - len(got))
        equal([(str(m), m.delivery_count) for m in got], [(f"{n}", 0) for n in range(50)])
        for message in got:
            receiver.complete_message(message)
    empty(queue)


@scenario("a renewal sets the time at which a lock expires")
def _():
    plain.send_messages(ServiceBusMessage("held"))
    [message] = receive(queue, 1)
    until("a renewal extends the lock", lambda before=message.locked_until_utc: queue.renew_message_lock(message) > before)
    nothing_to_receive()
    with lock_duration("plain", 1):
        queue.renew_message_lock(message)
    [again] = receive(queue, 1)
    equal((str(again), again.delivery_count), ("held", 1))
    queue.renew_message_lock(again)
    queue.complete_message(again)
    empty(queue)


@scenario("the SDK's renewer extends a lock in the background")
def _():
    plain.send_messages(ServiceBusMessage("held"))
    with lock_duration("plain", 120):
        [message] = receive(queue, 1)
    before = message.locked_until_utc
    with AutoLockRenewer() as renewer:
        # It renews when less than this many seconds remain.
        renewer._renew_period = 118
        renewer.register(queue, message)
        until("the lock is extended", lambda: message.locked_until_utc > before)
    queue.complete_message(message)
    empty(queue)


@scenario("a lock that lapsed: nothing is settled, and the message comes again")
def _():
    with client.get_queue_receiver("plain") as first:
        plain.send_messages(ServiceBusMessage("slow"))
        with lock_duration("plain", 1):
            [message] = receive(first, 1)
        [again] = receive(queue, 1)
        equal(again.delivery_count, 1)
        raises(MessageLockLostError, lambda: first.renew_message_lock(message))
        raises(MessageLockLostError, lambda: first.complete_message(message))
    queue.complete_message(again)
    empty(queue)


@scenario("after too many deliveries it is a dead letter")
def _():
    with client.get_queue_receiver("poison") as receiver, client.get_queue_sender("poison") as sender:
        sender.send_messages(ServiceBusMessage("poison"))
        for count in range(3):
            [message] = receive(receiver, 1)
            equal(message.delivery_count, count)
            receiver.abandon_message(message)
        with client.get_queue_receiver("poison", sub_queue="deadletter") as dead:
            [letter] = receive(dead, 1)
            equal(letter.dead_letter_reason, "MaxDeliveryCountExceeded")
            dead.complete_message(letter)
        empty(receiver)


@scenario("time to live: of the message, and of the queue into the dead letters")
def _():
    plain.send_messages(ServiceBusMessage("brief", time_to_live=datetime.timedelta(milliseconds=200)))
    with client.get_queue_sender("mortal") as sender, client.get_queue_receiver("mortal", sub_queue="deadletter") as dead:
        sender.send_messages(ServiceBusMessage("expires"))
        [letter] = receive(dead, 1)
        equal(letter.dead_letter_reason, "TTLExpiredException")
        dead.complete_message(letter)
    # The first message was sent earlier and had less time to live, so it has expired too.
    nothing_to_receive()


@scenario("duplicates are dropped")
def _():
    with client.get_queue_sender("unique") as sender, client.get_queue_receiver("unique") as receiver:
        for _ in range(3):
            sender.send_messages(ServiceBusMessage("once", message_id="the same"))
        sender.send_messages([ServiceBusMessage("once", message_id="the same"), ServiceBusMessage("other", message_id="another")])
        got = receive(receiver, 2)
        equal([str(m) for m in got], ["once", "other"])
        for message in got:
            receiver.complete_message(message)
        empty(receiver)


@scenario("forwarding")
def _():
    with client.get_queue_sender("forwarding") as sender:
        sender.send_messages(ServiceBusMessage("passed on"))
    [message] = receive(queue, 1)
    equal(str(message), "passed on")
    queue.complete_message(message)


@scenario("what is not there, and what may not be")
def _():
    with raises_context(MessagingEntityNotFoundError):
        with impatient.get_queue_sender("no such queue") as missing:
            missing.send_messages(ServiceBusMessage("x"))
    with raises_context(MessagingEntityNotFoundError):
        with impatient.get_queue_receiver("no such queue") as missing:
            missing.receive_messages(1, max_wait_time=1)
    # A session entity is not received from without a session, nor sent to without one.
    with raises_context(ServiceBusError):
        with impatient.get_queue_receiver("sessions") as without:
            without.receive_messages(1, max_wait_time=1)
    with impatient.get_queue_sender("sessions") as sender:
        raises(ServiceBusError, lambda: sender.send_messages(ServiceBusMessage("no session")))
        sender.send_messages(ServiceBusMessage("with one", session_id="s"))
    with client.get_queue_receiver("sessions", session_id="s") as receiver:
        [message] = receive(receiver, 1)
        receiver.complete_message(message)


@scenario("a key that may only send, and one that may only listen")
def _():
    if os.environ.get("SPRAG_TEST_SERVICEBUS"):
        return "(only with the broker that tests/sdk/run starts)"

    def holder(name):
        connection = CONNECTION.replace("RootManageSharedAccessKey", name).replace("SAS_KEY_VALUE", f"{name}-key")
        return ServiceBusClient.from_connection_string(connection, retry_total=0, **TLS)

    with holder("sender") as sends, holder("listener") as listens:
        with sends.get_queue_sender("plain") as sender:
            sender.send_messages(ServiceBusMessage("allowed"))
        with raises_context(ServiceBusAuthorizationError), sends.get_queue_receiver("plain") as receiver:
            receiver.receive_messages(1, max_wait_time=1)
        with raises_context(ServiceBusAuthorizationError), listens.get_queue_sender("plain") as sender:
            sender.send_messages(ServiceBusMessage("not allowed"))
        with listens.get_queue_receiver("plain") as receiver:
            [message] = receive(receiver, 1)
            equal(str(message), "allowed")
            receiver.complete_message(message)
    empty(queue)


sessions = client.get_queue_sender("sessions")


def fill(*ids, count=3):
    for session in ids:
        sessions.send_messages([ServiceBusMessage(f"{session}{n}", session_id=session) for n in range(count)])


def drain_session(name, count):
    with accept(name, receive_mode="receiveanddelete", prefetch_count=20) as session:
        equal([str(m) for m in receive(session, count)], [f"{name}{n}" for n in range(count)])


def accept(name, **options):
    """Waits until the session is free. The SDK closes a receiver without waiting for the broker."""

    def attempt():
        with contextlib.suppress(SessionCannotBeLockedError):
            return client.get_queue_receiver("sessions", session_id=name, **options).__enter__()

    return until(f"session {name} is free", attempt)


def assert_held(name):
    with raises_context(SessionCannotBeLockedError), impatient.get_queue_receiver("sessions", session_id=name):
        pass


@scenario("a session by name: order, state, renewal")
def _():
    fill("A")
    fill("B", count=50)
    with client.get_queue_receiver("sessions", session_id="A") as session:
        equal(session.session.session_id, "A")
        assert session.session.locked_until_utc > utc(0)
        equal(session.session.get_state(), None)
        session.session.set_state(b"one")
        equal(session.session.get_state(), b"one")
        until("a renewal extends the lock", lambda before=session.session.locked_until_utc: session.session.renew_lock() > before)
        assert_held("A")
        got = receive(session, 3)
        equal([str(m) for m in got], ["A0", "A1", "A2"])
        equal(got[0].session_id, "A")
        for message in got:
            session.complete_message(message)
    with accept("A") as session:
        equal(session.session.get_state(), b"one")
        session.session.set_state(b"")
        equal(session.session.get_state(), b"")
        session.session.set_state(None)
        equal(session.session.get_state(), None)
    drain_session("B", 50)


@scenario("the next session, and none")
def _():
    fill("N")
    with client.get_queue_receiver("sessions", session_id=NEXT_AVAILABLE_SESSION, max_wait_time=PATIENCE) as session:
        equal(session.session.session_id, "N")
        for message in receive(session, 3):
            session.complete_message(message)
    # Without a wait time, the broker's own applies: `--session-wait` in tests/sdk/run, and a minute on Azure.
    for wait in (0.5, None):
        with raises_context(OperationTimeoutError):
            with impatient.get_queue_receiver("sessions", session_id=NEXT_AVAILABLE_SESSION, max_wait_time=wait):
                pass


@scenario("a session that comes while somebody waits for it")
def _():
    # Either order passes. The delay makes it likely that the receiver is first, which no client can observe.
    filling = threading.Timer(1, lambda: fill("late", count=1))
    filling.start()
    with client.get_queue_receiver("sessions", session_id=NEXT_AVAILABLE_SESSION, max_wait_time=PATIENCE) as session:
        filling.join()
        equal(session.session.session_id, "late")
        [message] = receive(session, 1)
        session.complete_message(message)


@scenario("a session held elsewhere, and given back when its holder closes")
def _():
    fill("H", count=1)
    with client.get_queue_receiver("sessions", session_id="H"):
        assert_held("H")
    with accept("H") as session:
        [message] = receive(session, 1)
        session.complete_message(message)


@scenario("abandoned in a session, it comes again in its place")
def _():
    fill("O")
    with client.get_queue_receiver("sessions", session_id="O") as session:
        first = receive(session, 1)[0]
        session.abandon_message(first)
        got = receive(session, 3)
        equal([str(m) for m in got], ["O0", "O1", "O2"])
        equal(got[0].delivery_count, 1)
        for message in got:
            session.complete_message(message)


@scenario("deferred in a session")
def _():
    fill("D", count=2)
    with client.get_queue_receiver("sessions", session_id="D") as session:
        first, second = receive(session, 2)
        session.defer_message(first)
        session.complete_message(second)
        [seen] = session.peek_messages(5, sequence_number=1)
        equal(seen.state, ServiceBusMessageState.DEFERRED)
        [first] = session.receive_deferred_messages(first.sequence_number)
        session.complete_message(first)
        empty(session)


@scenario("a session's lock lapses: its holder is told, the next one has it")
def _():
    fill("L", count=1)
    with client.get_queue_receiver("sessions", session_id="L") as first:
        [message] = receive(first, 1)
        with lock_duration("sessions", 1):
            first.session.renew_lock()
        with accept("L") as second:
            raises(SessionLockLostError, lambda: first.complete_message(message))
            raises(SessionLockLostError, lambda: first.session.get_state())
            [message] = receive(second, 1)
            second.complete_message(message)


@scenario("sessions are listed")
def _():
    fill("list-a", "list-b", count=1)
    equal(sorted(client.list_queue_sessions("sessions")), ["list-a", "list-b"])
    drain_session("list-a", 1), drain_session("list-b", 1)


@scenario("peek in a session entity without holding anything")
def _():
    fill("P", count=2)
    with client.get_queue_receiver("sessions", session_id="P") as session:
        equal([(str(m), m.session_id) for m in session.peek_messages(5, sequence_number=1)], [("P0", "P"), ("P1", "P")])
    drain_session("P", 2)


@scenario("a topic: each subscription what its filter lets through")
def _():
    with client.get_topic_sender("shop") as topic:
        topic.send_messages(
            [ServiceBusMessage(colour, application_properties={"colour": colour}) for colour in ("red", "blue")]
        )
        [number] = topic.schedule_messages(ServiceBusMessage("never"), utc(3600))
        topic.cancel_scheduled_messages(number)
    with client.get_subscription_receiver("shop", "all") as every:
        got = receive(every, 2)
        equal([str(m) for m in got], ["red", "blue"])
        every.complete_message(got[0])
        every.dead_letter_message(got[1], reason="blue")
    with client.get_subscription_receiver("shop", "red") as red:
        [message] = receive(red, 1)
        equal(str(message), "red")
        red.complete_message(message)
        empty(red)
    with client.get_subscription_receiver("shop", "all", sub_queue="deadletter") as dead:
        [letter] = receive(dead, 1)
        equal((str(letter), letter.dead_letter_reason), ("blue", "blue"))
        dead.complete_message(letter)


@scenario("a subscription with sessions")
def _():
    with client.get_topic_sender("orders") as topic:
        topic.send_messages([ServiceBusMessage(f"{n}", session_id="T") for n in range(3)])
    with client.get_subscription_receiver("orders", "billing", session_id="T") as session:
        got = receive(session, 3)
        equal([str(m) for m in got], ["0", "1", "2"])
        session.session.set_state(b"t")
        equal(session.session.get_state(), b"t")
        for message in got:
            session.complete_message(message)
    with client.get_topic_sender("orders") as topic:
        topic.send_messages(ServiceBusMessage("next", session_id="U"))
    with client.get_subscription_receiver("orders", "billing", session_id=NEXT_AVAILABLE_SESSION, max_wait_time=PATIENCE) as session:
        equal(session.session.session_id, "U")
        session.complete_message(receive(session, 1)[0])


@scenario("asyncio: send, receive, sessions, many at a time")
def _():
    async def run():
        async with AsyncClient.from_connection_string(CONNECTION, **TLS) as asynchronous:
            async with asynchronous.get_queue_sender("plain") as sender:
                await sender.send_messages([ServiceBusMessage(f"{n}") for n in range(20)])
            async with asynchronous.get_queue_receiver("plain", prefetch_count=10) as receiver:
                got = []
                while len(got) < 20:
                    got += await receiver.receive_messages(20 - len(got), max_wait_time=PATIENCE)
                await asyncio.gather(*[receiver.complete_message(m) for m in got])
                equal(await receiver.peek_messages(1), [])
            async with asynchronous.get_queue_sender("sessions") as sender:
                for session in range(10):
                    await sender.send_messages(ServiceBusMessage("x", session_id=f"async-{session}"))

            async def work():
                async with asynchronous.get_queue_receiver(
                    "sessions", session_id=NEXT_AVAILABLE_SESSION, max_wait_time=PATIENCE
                ) as session:
                    [message] = await session.receive_messages(1, max_wait_time=PATIENCE)
                    await session.complete_message(message)
                    return session.session.session_id

            equal(len(set(await asyncio.gather(*[work() for _ in range(10)]))), 10)

    asyncio.run(run())


@scenario("close")
def _():
    for handler in (plain, queue, sessions):
        handler.close()
    client.close()
    impatient.close()


end()
