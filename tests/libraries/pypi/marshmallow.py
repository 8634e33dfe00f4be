from marshmallow import Schema, fields, validate


class Order(Schema):
    email = fields.Email(required=True)
    total = fields.Decimal(places=2, as_string=True, validate=validate.Range(min=0))
    due = fields.DateTime()


def run(_):
    order = Order().load({"email": "a@bücher.example", "total": "30.3", "due": "2030-07-01T02:00:00+02:00"})
    return [Order().dump(order), Order().validate({"total": -1, "due": "soon", "gift": True})]
