"""Signals, forks and the interpreter's exit, each with a program in a process of its own."""

import os
import signal
import subprocess
import sys

from host import LIMIT, WorkerTestCase

# The job lasts until the test writes a line. It then uses a thread pool, which refuses work late in an exit.
PRELUDE = """
import asyncio, os, signal, threading, time
from concurrent.futures import ThreadPoolExecutor
from sprag_client.service import Service

# A test runner in the background passes on an ignored SIGINT.
signal.signal(signal.SIGINT, signal.default_int_handler)
service, began = Service(), threading.Event()

@service.on("Test")
def job(delivery):
    print("began", flush=True)
    began.set()
    os.read(0, 1)
    with ThreadPoolExecutor() as threads:
        threads.submit(int).result()
"""

# Nothing listens on the bound port, so this worker stops at once.
IDLE_WORKER = """
import socket
unused = socket.socket()
unused.bind(("127.0.0.1", 0))
idle = service.start("billing", url="http://%s:%d" % unused.getsockname())
"""


class Programs(WorkerTestCase):
    def launch(self, program: str) -> None:
        environment, pipe = os.environ | {"SPRAG_URL": self.host.url}, subprocess.PIPE
        command = [sys.executable, "-c", PRELUDE + program]
        self.process = self.enterContext(
            subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
        )
        self.addCleanup(self.process.kill)

    def begin_stop(self, program: str, *signals: int) -> str:
        self.launch(program)
        run = self.host.start()
        self.assertEqual(self.process.stdout.readline(), "began\n")
        for number in signals:
            self.process.send_signal(number)
            self.assertTrue(self.host.stopping.wait(LIMIT))
        return run

    def assert_graceful(self, run: str, status: int, output: str) -> None:
        self.assertTrue(self.host.stopping.wait(LIMIT))
        actual, errors = self.process.communicate("\n", LIMIT)
        self.assertEqual((self.process.returncode, actual), (status, output), errors)
        self.assertEqual(self.host.finish(run), {"result": "done"})
        self.assertEqual(self.host.close_codes.get(timeout=LIMIT), 1000)

    def test_ctrl_c_stops_run_which_restores_the_handlers(self) -> None:
        program = "service.run('billing'); print(signal.getsignal(2).__name__, signal.getsignal(15).name)"
        self.assert_graceful(self.begin_stop(program, signal.SIGINT), 0, "default_int_handler SIG_DFL\n")

    def test_a_second_ctrl_c_interrupts_the_program(self) -> None:
        self.begin_stop("from datetime import timedelta\nservice.run('billing', stop_grace=timedelta(1))", 2, 2)
        self.assertEqual(self.process.wait(LIMIT), -signal.SIGINT)
        self.assertNotEqual(self.host.close_codes.get(timeout=LIMIT), 1000)

    def test_a_second_sigterm_changes_nothing(self) -> None:
        program = "asyncio.run(service.run_async('billing')); print('returned')"
        self.assert_graceful(self.begin_stop(program, signal.SIGTERM, signal.SIGTERM), 0, "returned\n")

    def test_the_applications_own_handler_is_called_too(self) -> None:
        program = "signal.signal(signal.SIGTERM, lambda *_: exit(7)); service.start('billing'); time.sleep(3600)"
        self.assert_graceful(self.begin_stop(program, signal.SIGTERM), 7, "")

    def test_sigterm_ends_an_application_without_a_handler_after_the_stop(self) -> None:
        program = "service.start('billing'); time.sleep(3600)"
        self.assert_graceful(self.begin_stop(program, signal.SIGTERM), -signal.SIGTERM, "")

    def test_sigterm_waits_for_the_busy_one_of_two_workers(self) -> None:
        program = IDLE_WORKER + "service.start('billing'); idle.wait(); print('idle', flush=True); time.sleep(3600)"
        run = self.begin_stop(program, signal.SIGTERM)
        self.assertEqual(self.process.stdout.readline(), "idle\n")
        self.assert_graceful(run, -signal.SIGTERM, "")

    def test_sigterm_lets_run_return_beside_a_worker_in_the_background(self) -> None:
        program = IDLE_WORKER + "service.run('billing'); print('returned')"
        self.assert_graceful(self.begin_stop(program, signal.SIGTERM), 0, "returned\n")

    def test_the_interpreter_exits_after_the_stop(self) -> None:
        self.assert_graceful(self.begin_stop("service.start('billing'); began.wait()"), 0, "")

    def test_a_worker_starts_after_a_fork_and_its_job_can_end_a_child(self) -> None:
        self.launch("""
import multiprocessing
context = multiprocessing.get_context("fork")

@service.on("Fork")
def fork(delivery):
    ours, theirs = context.Pipe()
    child = context.Process(target=lambda: (theirs.send(service.is_healthy()), time.sleep(60)))
    child.start()
    is_healthy = ours.recv()
    child.terminate()
    child.join()
    delivery.reply("Ended", json=[is_healthy, child.exitcode])
    service.stop()

context.Process(target=service.run, args=["billing"]).start()
""")
        self.assertEqual(self.host.run("Fork")["reply"]["data"], [False, -signal.SIGTERM])
        self.assertEqual(self.process.wait(LIMIT), 0)
