from datetime import UTC, datetime

import msgpack


def run(_):
    order = {"name": "Müller", "cents": 2**53 + 1, "tag": b"\x00", "due": datetime(2040, 7, 1, tzinfo=UTC)}
    packed = msgpack.packb(order, datetime=True)
    return [packed.hex(), repr(msgpack.unpackb(packed, timestamp=3))]
