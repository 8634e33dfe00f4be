"""Only the ENGINE differs between CPython and a handler."""

import os
from urllib.parse import urlsplit

url = urlsplit(os.environ.get("DATABASE_URL", "sprag://"))
database = {
    "ENGINE": "sprag.django" if url.scheme == "sprag" else "django.db.backends.postgresql",
    "NAME": url.path[1:],
    "HOST": url.hostname,
    "PORT": url.port,
    "USER": url.username,
    "PASSWORD": url.password,
}
DATABASES = {"default": database, "audit": dict(database), "tokyo": database | {"TIME_ZONE": "Asia/Tokyo"}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["django.contrib.postgres", "shop"]
TIME_ZONE = "Europe/Berlin"
