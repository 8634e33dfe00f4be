"""An application's models and engines. Only the URL differs between CPython and a handler."""

import enum
import os
import sys
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

from sqlalchemy import JSON, BigInteger, DateTime, ForeignKey, Integer, Text, create_engine
from sqlalchemy.dialects.postgresql import ARRAY, HSTORE, INET, INT4RANGE, JSONB, TSVECTOR
from sqlalchemy.ext.asyncio import AsyncAttrs, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship, sessionmaker

# Reading a variable would repeat the imports at each start of the host. The Django suite covers that path.
URL = "sprag://" if sys.platform == "wasi" else os.environ["DATABASE_URL"].replace("postgres:", "postgresql+psycopg:")
engine = create_engine(URL, pool_size=3, pool_pre_ping=True)
async_engine = create_async_engine(URL, pool_size=2, max_overflow=0)
Session = sessionmaker(engine)
AsyncSession = async_sessionmaker(async_engine, expire_on_commit=False)


class Base(AsyncAttrs, DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    credit: Mapped[int] = mapped_column(default=0)
    orders: Mapped[list["Order"]] = relationship(back_populates="customer", cascade="all", order_by="Order.id")


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(ForeignKey("customers.id"))
    total: Mapped[Decimal]
    customer: Mapped[Customer] = relationship(back_populates="orders")


class Mood(enum.Enum):
    calm = 1
    busy = 2


class Sample(Base):
    __tablename__ = "samples"
    id: Mapped[int] = mapped_column(primary_key=True)
    big = mapped_column(BigInteger)
    ratio: Mapped[float | None]
    amount: Mapped[Decimal | None]
    flag: Mapped[bool | None]
    note: Mapped[str | None]
    data: Mapped[bytes | None]
    key: Mapped[UUID | None]
    day: Mapped[date | None]
    clock: Mapped[time | None]
    local: Mapped[datetime | None]
    instant = mapped_column(DateTime(timezone=True))
    span: Mapped[timedelta | None]
    document = mapped_column(JSON().with_variant(JSONB, "postgresql"))
    tags = mapped_column(ARRAY(Text))
    grid = mapped_column(ARRAY(Integer, dimensions=2))
    mood: Mapped[Mood | None]
    address = mapped_column(INET)
    words = mapped_column(TSVECTOR)
    seats = mapped_column(INT4RANGE)
    attributes = mapped_column(HSTORE)
