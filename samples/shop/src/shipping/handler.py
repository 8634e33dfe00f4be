"""Assigns a tracking number to each shipment."""

import json
import zlib

from sprag import WitWorld  # noqa: F401 (the component's export)
from sprag import config, dead_letter, log, on


@on("ShipmentRequested")
def ship(message):
    shipment = message.json()
    countries = json.loads(config.get("countries", "[]"))
    if shipment["country"] not in countries:
        raise dead_letter("undeliverable", f"{config.get('carrier')} does not deliver to {shipment['country']}")
    log.info(f"order {shipment['order']} shipped as parcel {tracking_number(shipment['order'])}")


def tracking_number(order):
    # Derived from the order id, so that a retry produces the same number.
    return f"BV{zlib.crc32(order.encode()):010}"
