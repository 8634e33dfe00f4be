"""Top-level code for `python.rs`. The build must warn about the marked lines, and about no others."""

import copy
import ctypes
import logging
import os
import random
import secrets
import time
import uuid
from dataclasses import dataclass, field
from datetime import date, datetime

try:
    import lzma
except ImportError:
    lzma = "fallback"


class Dice(random.Random):
    pass


class Header(ctypes.Structure):
    _fields_ = [("size", ctypes.c_int)]


@dataclass
class Order:
    placed: datetime = field(default_factory=datetime.now)


def stamp(day=date.today()):  # noqa: B008  # warns: the clock
    return time.strftime("%Y")  # warns: (called from handler.py:


plain, dice, reset, seeded = random.Random(), Dice(), random.Random(1), random.Random(42)
reset.seed()
timed = random.Random(time.time())  # warns: replaces this seed
copied = copy.deepcopy(plain)
saved = random.getstate()
random.seed(7)
random.random()
random.setstate(saved)

seeded.random()
stamp()
time.gmtime(0)
logging.LogRecord("shop", logging.INFO, "", 0, "loaded", (), None)
uuid.uuid4()  # warns: random data
secrets.token_hex()  # warns: random data
random.choice("ab")  # warns: random data
plain.random()  # warns: random data
time.time()  # warns: the clock
time.monotonic()  # warns: a timer
Order()  # warns: the clock
os.environ["MODE"] = "test"


def results():
    assert os.environ["MODE"] == "test"
    assert os.getenv("REGION") == "eu"
    assert os.getenv("PATH") is None
    generators = {"plain": plain, "dice": dice, "reset": reset, "timed": timed, "copied": copied, "global": random}
    values = {name: generator.random() for name, generator in generators.items()}
    try:
        ctypes.CDLL("libc.so")
    except OSError as error:
        return [values | {"pid": os.getpid()}, seeded.random(), lzma, str(error).partition(" Use")[0]]
