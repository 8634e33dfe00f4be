"""Scenarios of the administration client of PyPI azure-servicebus (7.15.0), as its users write them.

SPRAG_ADMINISTRATION is host:port of the API, and SPRAG_SERVICEBUS the connection string for messages of the same broker. The client always speaks
HTTPS, also with UseDevelopmentEmulator=true; REQUESTS_CA_BUNDLE and SSL_CERT_FILE name who is to be trusted. SPRAG_ADMINISTRATION_KEY is the key
when it is not the emulator's. One line per scenario; exits with 1 when one failed.
"""

import asyncio
import os
from datetime import datetime, timedelta, timezone
from importlib.metadata import version

from azure.core.exceptions import ClientAuthenticationError, HttpResponseError, ResourceExistsError, ResourceNotFoundError
from azure.core.pipeline.transport import RequestsTransport
from azure.servicebus import ServiceBusClient, ServiceBusMessage
from azure.servicebus.aio.management import ServiceBusAdministrationClient as AsyncClient
from azure.servicebus.management import (
    AccessRights,
    ApiVersion,
    AuthorizationRule,
    CorrelationRuleFilter,
    EntityStatus,
    FalseRuleFilter,
    ServiceBusAdministrationClient,
    SqlRuleAction,
    SqlRuleFilter,
    TrueRuleFilter,
)

import scenario as suite

ENDPOINT = os.environ["SPRAG_ADMINISTRATION"]
KEY = os.environ.get("SPRAG_ADMINISTRATION_KEY", "SAS_KEY_VALUE")
PREFIX = f"py{os.getpid()}-"
FOR_EVER = timedelta(days=10675199)


class Plain(RequestsTransport):
    """Plain HTTP, as docs/azure-sdk.md has it."""

    def send(self, request, **kwargs):
        request.url = request.url.replace("https://", "http://", 1)
        return super().send(request, **kwargs)


def connection(key=KEY, name="RootManageSharedAccessKey"):
    return f"Endpoint=sb://{ENDPOINT}/;SharedAccessKeyName={name};SharedAccessKey={key};UseDevelopmentEmulator=true"


def client(**kwargs):
    return ServiceBusAdministrationClient.from_connection_string(connection(**kwargs))


admin = client()
messages = ServiceBusClient.from_connection_string(os.environ["SPRAG_SERVICEBUS"])
print(f"azure-servicebus {version('azure-servicebus')}, administration", flush=True)


def scenario(function):
    suite.scenario(function.__name__.replace("_", " "))(function)


def expect(kind, call, part=""):
    try:
        call()
    except kind as error:
        assert part.lower() in str(error).lower(), f"{part!r} is not in {error}"
        return error
    raise AssertionError(f"no {kind.__name__}")


@scenario
def namespace_properties():
    found = admin.get_namespace_properties()
    assert found.name == ENDPOINT.split(":")[0] and found.namespace_type == "Messaging", vars(found)
    assert found.created_at_utc and found.modified_at_utc and found.messaging_sku == "Premium", vars(found)


@scenario
def queue_with_defaults():
    made = admin.create_queue(PREFIX + "q")
    assert made.name == PREFIX + "q" and made.status == EntityStatus.ACTIVE
    assert made.lock_duration == timedelta(seconds=30) and made.max_delivery_count == 10
    assert made.default_message_time_to_live >= FOR_EVER and made.auto_delete_on_idle >= FOR_EVER
    assert made.requires_session is False and made.requires_duplicate_detection is False
    assert made.duplicate_detection_history_time_window == timedelta(minutes=10)
    assert made.max_size_in_megabytes == 1024 and made.max_message_size_in_kilobytes == 1024
    assert made.enable_batched_operations is True and made.enable_partitioning is False
    assert not made.authorization_rules and made.user_metadata is None and made.forward_to is None
    assert made.availability_status == "Available", made.availability_status


@scenario
def queue_with_all_settings():
    given = dict(
        default_message_time_to_live=timedelta(minutes=11),
        auto_delete_on_idle=timedelta(minutes=10),
        lock_duration="PT13S",
        max_delivery_count=14,
        max_size_in_megabytes=3072,
        max_message_size_in_kilobytes=2048,
        requires_duplicate_detection=True,
        duplicate_detection_history_time_window=timedelta(minutes=12),
        requires_session=True,
        dead_lettering_on_message_expiration=True,
        enable_batched_operations=False,
        enable_express=True,
        enable_partitioning=True,
        user_metadata="owner <me> & you",
        forward_dead_lettered_messages_to=PREFIX + "q",
    )
    admin.create_queue(PREFIX + "all", **given)
    made = admin.get_queue(PREFIX + "all")
    assert made.lock_duration == timedelta(seconds=13)
    assert made.forward_dead_lettered_messages_to == f"sb://{ENDPOINT}/{PREFIX}q", made.forward_dead_lettered_messages_to
    for name, value in given.items():
        if name not in ("lock_duration", "forward_dead_lettered_messages_to"):
            assert getattr(made, name) == value, (name, getattr(made, name), value)


@scenario
def queue_read_and_written_back():
    before = admin.get_queue(PREFIX + "all")
    before.max_delivery_count = 15
    admin.update_queue(before)
    admin.update_queue(before, status=EntityStatus.SEND_DISABLED)
    after = admin.get_queue(PREFIX + "all")
    assert after.status == EntityStatus.SEND_DISABLED and after.max_delivery_count == 15
    for name in before.keys():
        if name not in ("status", "max_delivery_count") and not name.startswith("_"):
            assert getattr(before, name) == getattr(after, name), name
    idle = admin.get_queue(PREFIX + "q")
    admin.update_queue(idle)
    assert admin.get_queue(PREFIX + "q").default_message_time_to_live >= FOR_EVER


@scenario
def queue_forwards():
    admin.create_queue(PREFIX + "forward", forward_to=PREFIX + "q")
    found = admin.get_queue(PREFIX + "forward")
    assert found.forward_to == f"sb://{ENDPOINT}/{PREFIX}q", found.forward_to
    found.forward_to = None
    admin.update_queue(found)
    assert admin.get_queue(PREFIX + "forward").forward_to is None
    expect(HttpResponseError, lambda: admin.create_queue(PREFIX + "x", forward_to=PREFIX + "nowhere"), "nowhere")


@scenario
def queue_named_like_a_path():
    name = PREFIX + "a/b.c_d"
    admin.create_queue(name)
    assert admin.get_queue(name).name == name
    assert name in [queue.name for queue in admin.list_queues()]
    admin.delete_queue(name)
    expect(ResourceNotFoundError, lambda: admin.get_queue(name))


@scenario
def queue_runtime_properties():
    found = admin.get_queue_runtime_properties(PREFIX + "q")
    assert found.name == PREFIX + "q" and found.total_message_count == 0 and found.size_in_bytes == 0
    assert found.active_message_count == found.dead_letter_message_count == found.scheduled_message_count == 0
    assert found.transfer_message_count == found.transfer_dead_letter_message_count == 0
    now = datetime.now(timezone.utc)
    for at in (found.created_at_utc, found.updated_at_utc, found.accessed_at_utc):
        assert abs((now - at).total_seconds()) < 600, at


def take(receiver, count):
    got = []
    while len(got) < count:
        more = receiver.receive_messages(count - len(got), max_wait_time=suite.PATIENCE)
        assert more, f"{len(got)} of {count} messages came"
        got += more
    return got


@scenario
def runtime_properties_of_what_is_filled():
    queue, topic, later = PREFIX + "filled", PREFIX + "filled-topic", datetime.now(timezone.utc) + timedelta(hours=1)
    admin.create_queue(queue)
    admin.create_topic(topic)
    admin.create_subscription(topic, "s")
    with messages.get_queue_sender(queue) as sender:
        sender.send_messages([ServiceBusMessage("x" * 100) for _ in range(8)])
        sender.schedule_messages([ServiceBusMessage("later") for _ in range(2)], later)
    with messages.get_queue_receiver(queue) as receiver:
        *dead, deferred = take(receiver, 4)
        for message in dead:
            receiver.dead_letter_message(message)
        receiver.defer_message(deferred)
    found = admin.get_queue_runtime_properties(queue)
    counts = (found.active_message_count, found.dead_letter_message_count, found.scheduled_message_count, found.total_message_count)
    assert counts == (4, 3, 2, 10) and found.size_in_bytes >= 800, vars(found)
    assert found.transfer_message_count == found.transfer_dead_letter_message_count == 0
    with messages.get_topic_sender(topic) as sender:
        sender.send_messages([ServiceBusMessage("x") for _ in range(3)])
        sender.schedule_messages([ServiceBusMessage("later") for _ in range(4)], later)
    with messages.get_subscription_receiver(topic, "s") as receiver:
        receiver.dead_letter_message(take(receiver, 1)[0])
    found = admin.get_subscription_runtime_properties(topic, "s")
    assert (found.active_message_count, found.dead_letter_message_count, found.total_message_count) == (2, 1, 3), vars(found)
    assert admin.get_topic_runtime_properties(topic).scheduled_message_count == 4
    admin.delete_topic(topic)


@scenario
def queues_listed_over_pages():
    names = [f"{PREFIX}list{n:03}" for n in range(130)]
    for name in names:
        admin.create_queue(name)
    listed = [queue.name for queue in admin.list_queues()]
    assert [name for name in listed if "list" in name and name.startswith(PREFIX)] == names
    assert len(listed) == len(set(listed))
    runtime = {queue.name: queue for queue in admin.list_queues_runtime_properties()}
    assert all(runtime[name].total_message_count == 0 for name in names)
    for name in names:
        admin.delete_queue(name)
    assert not [queue for queue in admin.list_queues() if queue.name in names]


@scenario
def queue_errors():
    error = expect(ResourceExistsError, lambda: admin.create_queue(PREFIX + "q"), "")
    assert error.status_code == 409, error
    expect(ResourceNotFoundError, lambda: admin.get_queue(PREFIX + "none"))
    expect(ResourceNotFoundError, lambda: admin.get_queue_runtime_properties(PREFIX + "none"))
    expect(ResourceNotFoundError, lambda: admin.delete_queue(PREFIX + "none"))
    found = admin.get_queue(PREFIX + "q")
    found.name = PREFIX + "none"
    expect(ResourceNotFoundError, lambda: admin.update_queue(found))
    for given, part in [
        (dict(lock_duration=timedelta(minutes=6)), "lock_duration"),
        (dict(max_delivery_count=0), "max_delivery_count"),
        (dict(auto_delete_on_idle=timedelta(minutes=4)), "auto_delete_on_idle"),
        (dict(authorization_rules=[AuthorizationRule(key_name="k", rights=[AccessRights.SEND])]), "AuthorizationRules"),
    ]:
        error = expect(HttpResponseError, lambda: admin.create_queue(PREFIX + "bad", **given), part)  # pylint: disable=cell-var-from-loop
        assert error.status_code == 400, error
    found = admin.get_queue(PREFIX + "q")
    found.requires_session = True
    expect(HttpResponseError, lambda: admin.update_queue(found), "requires_session")


@scenario
def topics():
    made = admin.create_topic(PREFIX + "t", default_message_time_to_live=timedelta(days=2), user_metadata="topic")
    assert made.name == PREFIX + "t" and made.default_message_time_to_live == timedelta(days=2)
    admin.create_topic(PREFIX + "t2", requires_duplicate_detection=True, max_size_in_megabytes=2048, support_ordering=False)
    other = admin.get_topic(PREFIX + "t2")
    assert other.requires_duplicate_detection and other.max_size_in_megabytes == 2048 and other.support_ordering is False
    made.status = EntityStatus.DISABLED
    admin.update_topic(made)
    found = admin.get_topic(PREFIX + "t")
    assert found.status == EntityStatus.DISABLED and found.user_metadata == "topic"
    admin.update_topic(found, status=EntityStatus.ACTIVE)
    listed = [topic.name for topic in admin.list_topics() if topic.name.startswith(PREFIX)]
    assert listed == [PREFIX + "t", PREFIX + "t2"], listed
    runtime = admin.get_topic_runtime_properties(PREFIX + "t")
    assert runtime.subscription_count == 0 and runtime.size_in_bytes == 0 and runtime.scheduled_message_count == 0
    assert {topic.name for topic in admin.list_topics_runtime_properties()} >= set(listed)
    admin.delete_topic(PREFIX + "t2")
    expect(ResourceNotFoundError, lambda: admin.get_topic(PREFIX + "t2"))
    expect(ResourceExistsError, lambda: admin.create_topic(PREFIX + "t"))


@scenario
def subscriptions():
    topic = PREFIX + "t"
    made = admin.create_subscription(
        topic,
        "s",
        lock_duration=timedelta(seconds=20),
        requires_session=True,
        max_delivery_count=4,
        dead_lettering_on_message_expiration=True,
        dead_lettering_on_filter_evaluation_exceptions=False,
        default_message_time_to_live=timedelta(hours=1),
        user_metadata="sub",
        forward_dead_lettered_messages_to=PREFIX + "q",
    )
    assert made.name == "s" and made.requires_session and made.max_delivery_count == 4
    assert made.dead_lettering_on_filter_evaluation_exceptions is False and made.dead_lettering_on_message_expiration
    assert made.forward_dead_lettered_messages_to == f"sb://{ENDPOINT}/{PREFIX}q"
    admin.create_subscription(topic, "s2", forward_to=PREFIX + "q")
    assert admin.get_subscription(topic, "s2").forward_to == f"sb://{ENDPOINT}/{PREFIX}q"
    made.max_delivery_count = 5
    admin.update_subscription(topic, made)
    found = admin.get_subscription(topic, "s")
    assert found.max_delivery_count == 5 and found.user_metadata == "sub" and found.lock_duration == timedelta(seconds=20)
    assert [it.name for it in admin.list_subscriptions(topic)] == ["s", "s2"]
    assert [it.name for it in admin.list_subscriptions_runtime_properties(topic)] == ["s", "s2"]
    runtime = admin.get_subscription_runtime_properties(topic, "s")
    assert runtime.name == "s" and runtime.total_message_count == runtime.active_message_count == 0
    assert admin.get_topic_runtime_properties(topic).subscription_count == 2
    expect(ResourceExistsError, lambda: admin.create_subscription(topic, "s"))
    expect(ResourceNotFoundError, lambda: admin.get_subscription(topic, "none"))
    expect(ResourceNotFoundError, lambda: admin.get_subscription(PREFIX + "none", "s"))
    expect(ResourceNotFoundError, lambda: admin.create_subscription(PREFIX + "none", "s"))
    admin.delete_subscription(topic, "s2")
    expect(ResourceNotFoundError, lambda: admin.delete_subscription(topic, "s2"))


@scenario
def rules():
    topic, sub = PREFIX + "t", "s"
    default = admin.get_rule(topic, sub, "$Default")
    assert default.name == "$Default" and type(default.filter) is TrueRuleFilter and default.action is None, vars(default)
    at = datetime(2026, 11, 30, 1, 2, 3, tzinfo=timezone.utc)
    sql = SqlRuleFilter(
        "a = @text AND b = @int AND c > @double AND d = @flag AND e < @at",
        parameters={"@text": "x < y", "@int": 7, "@double": 2.5, "@flag": True, "@at": at},
    )
    admin.create_rule(topic, sub, "sql", filter=sql, action=SqlRuleAction("SET z = @z", parameters={"@z": 2**40}))
    found = admin.get_rule(topic, sub, "sql")
    assert found.filter.sql_expression == sql.sql_expression and found.filter.parameters == sql.parameters, found.filter.parameters
    assert found.action.sql_expression == "SET z = @z" and found.action.parameters == {"@z": 2**40}, vars(found.action)
    assert found.created_at_utc
    fields = dict(
        correlation_id="c", message_id="m", to="to", reply_to="r", label="l", session_id="s", reply_to_session_id="rs", content_type="ct"
    )
    properties = {"text": "value", "int": 7, "double": 2.5, "flag": False, "at": at}
    admin.create_rule(topic, sub, "correlation", filter=CorrelationRuleFilter(**fields, properties=properties))
    found = admin.get_rule(topic, sub, "correlation").filter
    assert type(found) is CorrelationRuleFilter and found.properties == properties, found.properties
    assert all(getattr(found, name) == value for name, value in fields.items()), vars(found)
    admin.create_rule(topic, sub, "none", filter=FalseRuleFilter())
    admin.create_rule(topic, sub, "every", filter=TrueRuleFilter())
    kinds = {rule.name: type(rule.filter) for rule in admin.list_rules(topic, sub)}
    assert kinds == {
        "$Default": TrueRuleFilter,
        "correlation": CorrelationRuleFilter,
        "every": TrueRuleFilter,
        "none": FalseRuleFilter,
        "sql": SqlRuleFilter,
    }, kinds
    rule = admin.get_rule(topic, sub, "sql")
    rule.filter = CorrelationRuleFilter(label="changed")
    rule.action = None
    admin.update_rule(topic, sub, rule)
    found = admin.get_rule(topic, sub, "sql")
    assert found.filter.label == "changed" and found.action is None
    expect(ResourceExistsError, lambda: admin.create_rule(topic, sub, "none", filter=TrueRuleFilter()))
    expect(HttpResponseError, lambda: admin.create_rule(topic, sub, "bad", filter=SqlRuleFilter("a >")), "at character")
    expect(ResourceNotFoundError, lambda: admin.get_rule(topic, sub, "missing"))
    admin.delete_rule(topic, sub, "sql")
    expect(ResourceNotFoundError, lambda: admin.delete_rule(topic, sub, "sql"))


@scenario
def rules_are_obeyed():
    topic, now = PREFIX + "routed", datetime.now(timezone.utc)
    admin.create_topic(topic)
    admin.create_subscription(topic, "s")
    admin.delete_rule(topic, "s", "$Default")
    sql = SqlRuleFilter("colour = @colour AND price > @least", parameters={"@colour": "red", "@least": 2.5})
    action = SqlRuleAction("SET price = price * @rate; REMOVE colour", parameters={"@rate": 2})
    admin.create_rule(topic, "s", "sql", filter=sql, action=action)
    admin.create_rule(topic, "s", "correlation", filter=CorrelationRuleFilter(label="letter", properties={"size": 7}))
    # As Microsoft's documentation has it.
    quick = SqlRuleFilter("(ended-began) <= @timespan", parameters={"@timespan": timedelta(minutes=1)})
    admin.create_rule(topic, "s", "quick", filter=quick)
    assert admin.get_rule(topic, "s", "quick").filter.parameters == quick.parameters

    def sent(body, subject=None, **properties):
        return ServiceBusMessage(body, subject=subject, application_properties=properties)

    with messages.get_topic_sender(topic) as sender:
        sender.send_messages(
            [
                sent("dear", colour="red", price=3),
                sent("cheap", colour="red", price=2),
                sent("blue", colour="blue", price=3),
                sent("letter", subject="letter", size=7),
                sent("small letter", subject="letter", size=6),
                sent("quick", began=now, ended=now + timedelta(seconds=60)),
                sent("slow", began=now, ended=now + timedelta(seconds=61)),
            ]
        )
    with messages.get_subscription_receiver(topic, "s", receive_mode="receiveanddelete") as receiver:
        got = take(receiver, 3)
        assert [str(message) for message in got] == ["dear", "letter", "quick"], got
        assert got[0].application_properties == {b"price": 6, b"RuleName": b"sql"}, got[0].application_properties
        assert not receiver.peek_messages(1, sequence_number=1)
    admin.delete_topic(topic)


@scenario
def only_with_the_key():
    # The last one is a key that may only send.
    for given in (dict(key="wrong"), dict(name="nobody"), dict(name="sender", key="sender-key")):
        other = client(**given)
        error = expect(ClientAuthenticationError, lambda: other.get_queue(PREFIX + "q"))  # pylint: disable=cell-var-from-loop
        assert error.status_code == 401, error


@scenario
def plain_http_on_the_same_port():
    other = ServiceBusAdministrationClient.from_connection_string(connection(), transport=Plain())
    assert other.get_queue(PREFIX + "q").name == PREFIX + "q"


@scenario
def one_connection_string_serves_both_clients():
    shared, queue = os.environ["SPRAG_SERVICEBUS"], PREFIX + "shared"
    ServiceBusAdministrationClient.from_connection_string(shared).create_queue(queue)
    with messages.get_queue_sender(queue) as sender:
        sender.send_messages(ServiceBusMessage("x"))
    plain = ServiceBusAdministrationClient.from_connection_string(shared, transport=Plain())
    assert plain.get_queue_runtime_properties(queue).active_message_count == 1


@scenario
def all_versions_of_the_api():
    for api_version in ApiVersion:
        other = ServiceBusAdministrationClient.from_connection_string(connection(), api_version=api_version)
        assert other.get_queue(PREFIX + "q").name == PREFIX + "q", api_version


@scenario
def the_asynchronous_client():
    async def run():
        async with AsyncClient.from_connection_string(connection()) as other:
            made = await other.create_topic(PREFIX + "async")
            await other.create_subscription(PREFIX + "async", "s")
            await other.create_rule(PREFIX + "async", "s", "r", filter=SqlRuleFilter("a = 1"))
            rules_ = [rule.name async for rule in other.list_rules(PREFIX + "async", "s")]
            assert made.name == PREFIX + "async" and rules_ == ["$Default", "r"], rules_
            await other.delete_topic(PREFIX + "async")
            try:
                await other.get_topic(PREFIX + "async")
            except ResourceNotFoundError:
                return
            raise AssertionError("it is there")

    asyncio.run(run())


@scenario
def all_is_removed():
    admin.delete_topic(PREFIX + "t")
    for queue in list(admin.list_queues()):
        if queue.name.startswith(PREFIX):
            admin.delete_queue(queue.name)
    left = [it.name for it in [*admin.list_queues(), *admin.list_topics()] if it.name.startswith(PREFIX)]
    assert not left, left


suite.end()
