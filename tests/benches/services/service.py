"""The `orm` benchmark's job in a worker, with `once`. DATABASE, SPRAG_URL and SPRAG_TOKEN configure it."""

import os
import time

from job import deposit
from sprag_client.service import Delivery, Service, create_tables
from sprag_client.service.sqlalchemy import SQLAlchemy
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

CONCURRENCY = 16

url = os.environ["DATABASE"].replace("postgres://", "postgresql+psycopg://")
Session = sessionmaker(create_engine(url, pool_size=CONCURRENCY, max_overflow=0))
service = Service(databases=[lambda: SQLAlchemy(Session())])


@service.on("Work")
def work(delivery: Delivery) -> None:
    with Session() as session:
        delivery.once(SQLAlchemy(session), lambda: deposit(session, delivery.json()))


@service.on("TimedWork")
def timed_work(delivery: Delivery) -> None:
    started = time.perf_counter()
    work(delivery)
    delivery.reply("Took", json=(time.perf_counter() - started) * 1000)


with Session() as setup:
    create_tables(SQLAlchemy(setup))
service.run(handler="h", concurrency=CONCURRENCY)
