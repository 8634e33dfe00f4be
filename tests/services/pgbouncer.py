"""A real PgBouncer in transaction mode."""

import shutil
import subprocess

from fixture import until
from postgres_server import AS_USER, PostgresServer, create_server_directory
from resources import AT_EXIT, is_listening, reserve_port

# With `server_round_robin`, a client's consecutive transactions get different connections to the server.
CONFIG = """
[databases]
* = host=127.0.0.1 port={upstream} user=postgres

[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = {pool_size}
server_round_robin = 1
"""


def start_pgbouncer(server: PostgresServer, pool_size: int) -> int:
    """Returns its port."""
    directory, port = create_server_directory(), reserve_port()
    (directory / "pgbouncer.ini").write_text(CONFIG.format(upstream=server.port, port=port, pool_size=pool_size))
    command = [*AS_USER, shutil.which("pgbouncer") or "/usr/sbin/pgbouncer", "pgbouncer.ini"]
    with (directory / "log").open("w") as log:
        process = AT_EXIT.enter_context(subprocess.Popen(command, cwd=directory, stdout=log, stderr=log))
    AT_EXIT.callback(process.kill)
    until(lambda: is_listening(port) or process.poll() is not None)
    assert process.poll() is None, (directory / "log").read_text()
    return port
