"""A real nginx that balances the workers' connections between hosts."""

import os
import shutil
import signal
import subprocess

from events import new_name
from fixture import LIMIT, until
from resources import AT_EXIT, SCRATCH, is_listening, reserve_port

CONFIG = """
daemon off;
pid nginx.pid;
worker_shutdown_timeout 2s;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    scgi_temp_path scgi;
    uwsgi_temp_path uwsgi;
    upstream sprag { @SERVERS@ }
    server {
        listen 127.0.0.1:@PORT@;
        location / {
            proxy_pass http://sprag;
            proxy_http_version 1.1;
            proxy_set_header Host $host;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
        }
    }
}
"""


class Nginx:
    def __init__(self, addresses: list[str]) -> None:
        self.port, self.directory = reserve_port(), SCRATCH / new_name()
        self.directory.mkdir()
        servers = " ".join(f"server {address} max_fails=0;" for address in addresses)
        (self.directory / "nginx.conf").write_text(
            CONFIG.replace("@SERVERS@", servers).replace("@PORT@", str(self.port))
        )
        self.process: subprocess.Popen[bytes]

    def start(self) -> None:
        command = [shutil.which("nginx") or "/usr/sbin/nginx", "-p", self.directory, "-c", "nginx.conf", "-e", "log"]
        self.process = subprocess.Popen(command, process_group=0)
        AT_EXIT.callback(self.kill)
        until(lambda: is_listening(self.port) or self.process.poll() is not None)
        assert self.process.poll() is None, (self.directory / "log").read_text()

    def send_signal(self, number: int) -> None:
        """Signals the master process and its children."""
        os.killpg(self.process.pid, number)

    def kill(self) -> None:
        if self.process.returncode is None:
            self.send_signal(signal.SIGKILL)
            self.process.wait()
            until(lambda: not is_listening(self.port))

    def stop(self) -> None:
        self.process.send_signal(signal.SIGQUIT)
        assert self.process.wait(LIMIT) == 0

    def reload(self) -> None:
        self.process.send_signal(signal.SIGHUP)
