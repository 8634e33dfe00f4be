"""Prints the names of the cases, and then runs each case that standard input names."""

import asyncio
import faulthandler
import inspect
import json
import sys

from suite import cases

print("result:", json.dumps(list(cases)), flush=True)
with asyncio.Runner() as runner:
    for line in sys.stdin:
        faulthandler.dump_traceback_later(120, exit=True)
        result = cases[line.strip()]()
        print("result:", json.dumps(runner.run(result) if inspect.isawaitable(result) else result), flush=True)
