from decimal import Decimal

from sqlalchemy import Numeric, func, select
from sqlalchemy.dialects import postgresql
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from sqlalchemy.schema import CreateTable


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[Decimal] = mapped_column(Numeric(12, 2))


def run(_):
    statements = [
        CreateTable(Order.__table__),
        select(func.sum(Order.total)).where(Order.id > 7),
        postgresql.insert(Order).values(id=7, total=Decimal("30.30")).on_conflict_do_nothing(),
    ]
    compiled = [it.compile(dialect=postgresql.dialect(paramstyle="numeric_dollar")) for it in statements]
    return [[str(it), repr(it.params)] for it in compiled]
