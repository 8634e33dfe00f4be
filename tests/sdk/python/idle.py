"""Case A79: the broker closes links and connections that are idle (here after 2 seconds), and the SDK goes on as if nothing had been."""

import re
from pathlib import Path

from azure.servicebus import ServiceBusClient, ServiceBusMessage

from scenario import CONNECTION, PATIENCE, end, equal, scenario, until

PORT = int(re.search(r":(\d+);", CONNECTION)[1])


def broker_has_connections():
    # The columns are the local address, the remote address and the state; 01 is ESTABLISHED.
    return re.search(rf": \w+:{PORT:04X} \S+ 01 ", Path("/proc/net/tcp").read_text())


@scenario("a client that does nothing for a while goes on")
def _():
    with ServiceBusClient.from_connection_string(CONNECTION) as client:
        # A settlement would have to arrive before the link is idle again.
        sender, receiver = client.get_queue_sender("plain"), client.get_queue_receiver("plain", receive_mode="receiveanddelete")
        with sender, receiver:
            for n in range(2):
                if n:
                    until("the broker has closed the idle connections", lambda: not broker_has_connections())
                sender.send_messages(ServiceBusMessage(str(n), message_id=str(n)))
                (message,) = receiver.receive_messages(max_wait_time=PATIENCE)
                equal(str(message), str(n))


end()
