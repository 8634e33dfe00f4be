"""publisher.py QUEUE SESSIONS: publishes the message of each number on standard input, like `rabbitmq-peer publish`.

It keeps its connection to the server in RABBITMQ open, so that a latency includes neither a process start nor a login.
"""

import os
import sys

import pika


def main() -> None:
    queue, sessions = sys.argv[1], int(sys.argv[2])
    with pika.BlockingConnection(pika.URLParameters(os.environ["RABBITMQ"])) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for number in map(int, sys.stdin):
            headers = {"session": f"s{number % sessions}"}
            properties = pika.BasicProperties(message_id=f"m{number}", type="Count", delivery_mode=2, headers=headers)
            body = f"{number // sessions + 1}\n".ljust(1024, "x")
            channel.basic_publish("", queue, body.encode(), properties, mandatory=True)


if __name__ == "__main__":
    main()
