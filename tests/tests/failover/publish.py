"""Publishes each line of standard input until RabbitMQ confirms it, then prints an empty line."""

import json
import os
import sys
import time

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException

# The connection is not served while the script waits for input.
PARAMETERS = pika.URLParameters(os.environ["RABBITMQ_URL"] + "?heartbeat=0")
PERSISTENT = 2


def main() -> None:
    channel = None
    for line in sys.stdin:
        queue, session, message_id, body = json.loads(line)
        properties = pika.BasicProperties(
            message_id=message_id, type="Count", headers={"session": session}, delivery_mode=PERSISTENT
        )
        deadline = time.monotonic() + 300
        while True:
            try:
                if channel is None or not channel.is_open:
                    channel = pika.BlockingConnection(PARAMETERS).channel()
                    channel.confirm_delivery()
                channel.basic_publish("", queue, body, properties, mandatory=True)
                break
            except (pika.exceptions.AMQPError, AMQPConnectorException, OSError):
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
        print(flush=True)


if __name__ == "__main__":
    main()
