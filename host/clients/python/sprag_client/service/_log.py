"""The library's logger."""

import logging

log = logging.getLogger("sprag_client.service")
