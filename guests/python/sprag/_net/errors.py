"""The errors for network features that the host does not offer."""

from .. import Failure, failed

CA_FILES = "add the server's CA certificate to `ca_files` in the handler's section of sprag.toml"


class Unsupported(Failure):
    """Not an `OSError`, which libraries would retry and report as an outage."""

    def __init__(self, text: str) -> None:
        super().__init__(failed("http-unsupported", text).failure, text)


def not_http(subject: str) -> Unsupported:
    return Unsupported(
        f"{subject} is not supported: a handler's sockets carry only HTTP/1.1 requests. Use sprag.sql for a database, "
        "sprag.state for a cache, sprag.publish for messages, and an HTTP API for mail and other services"
    )
