"""Apache httpd as a reverse proxy that compresses responses."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from fixture import LIMIT, until

MODULES = ["mpm_event", "authz_core", "proxy", "proxy_http", "deflate"]


@contextmanager
def run_apache(upstreams: list[str], alter_etag: str) -> Iterator[list[str]]:
    """Yields a URL for each upstream URL."""
    with tempfile.TemporaryDirectory() as directory, socket.socket() as reservation:
        # Apache can bind the port too, because this socket never listens.
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reservation.getsockname()[1]}"
        lines = [f"LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so" for name in MODULES]
        lines += [f"Listen {address}", "ServerName localhost", "PidFile pid", "ErrorLog log", "DefaultRuntimeDir ."]
        lines += ["User #65534", "Group #65534", "SetOutputFilter DEFLATE", f"DeflateAlterETag {alter_etag}"]
        lines += [f"ProxyPass /{index}/ {upstream}" for index, upstream in enumerate(upstreams)]
        Path(directory, "httpd.conf").write_text("\n".join(lines) + "\n")
        # At its end, Apache signals its whole process group.
        command = ["/usr/sbin/apache2", "-d", directory, "-f", "httpd.conf", "-D", "FOREGROUND"]
        process = subprocess.Popen(command, start_new_session=True)
        try:
            until(lambda: Path(directory, "pid").exists() or process.poll() is not None)
            assert process.poll() is None, "Apache has not started"
            yield [f"http://{address}/{index}/" for index in range(len(upstreams))]
        finally:
            process.terminate()
            process.wait(LIMIT)
