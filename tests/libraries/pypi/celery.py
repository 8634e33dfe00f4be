import os

import django
from celery import Celery, shared_task
from django.conf import settings
from django.template import Context, Engine
from dotenv import load_dotenv

load_dotenv()
settings.configure(
    SHOP=os.environ.get("SHOP_NAME", "Books & Co"),
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    CELERY_TASK_DEFAULT_QUEUE="mail",
)
django.setup()
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")


@shared_task(bind=True, autoretry_for=(KeyError,))
def greet(self, customer):
    context = Context({"name": customer["name"], "shop": settings.SHOP})
    return [self.name, Engine().from_string("{{ shop }} greets {{ name|title }}").render(context)]


app.finalize()


def run(_):
    try:
        greet({})
    except KeyError as error:
        return [greet({"name": "ada"}), repr(error), app.conf.task_default_queue]
