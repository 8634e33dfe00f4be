"""The transfer of tests/tests/bank/orms.rs. It reads both balances without a lock, and writes them back."""

from sprag import Message, WitWorld, on  # noqa: F401
from sqlalchemy import BigInteger, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

Session = sessionmaker(create_engine("sprag://"))


class Base(DeclarativeBase):
    type_annotation_map = {int: BigInteger}


class Account(Base):
    __tablename__ = "account"
    name: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]


class Entry(Base):
    __tablename__ = "entry"
    id: Mapped[str] = mapped_column(primary_key=True)
    account: Mapped[str] = mapped_column(primary_key=True)
    balance: Mapped[int]


@on("SqlalchemyTransfer")
def transfer(message: Message) -> None:
    request = message.json()
    with Session.begin() as session:
        payer = session.get_one(Account, request["from"])
        payee = session.get_one(Account, request["to"])
        payer.cents -= request["cents"]
        payee.cents += request["cents"]
        # An entry must get its position while its account's row is locked.
        session.flush()
        session.add_all(Entry(id=request["id"], account=it.name, balance=it.cents) for it in (payer, payee))
