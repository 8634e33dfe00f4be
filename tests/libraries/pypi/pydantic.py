from datetime import datetime
from decimal import Decimal
from uuid import UUID

from pydantic import BaseModel, Field, HttpUrl, ValidationError, field_validator


class Order(BaseModel):
    id: UUID
    name: str = Field(pattern=r"^\p{L}+$", alias="customerName")
    total: Decimal = Field(gt=0, decimal_places=2)
    due: datetime
    callback: HttpUrl | None = None

    @field_validator("name")
    @classmethod
    def capitalise(cls, name):
        return name.title()


def run(_):
    order = Order.model_validate_json(
        '{"id": "3f2b8c1e6d4a4f7b9a3e1c2d3e4f5a6b", "customerName": "müller", "total": "30.30",'
        ' "due": "2030-07-01T02:00+02:00", "callback": "https://bücher.example"}'
    )
    try:
        Order(id=1, customerName="R2", total="0.001", due="soon")
    except ValidationError as error:
        return [order.model_dump_json(by_alias=True), str(error), Order.model_json_schema()]
