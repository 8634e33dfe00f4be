from django.contrib.postgres.fields import ArrayField, DateTimeRangeField, HStoreField, IntegerRangeField
from django.contrib.postgres.search import SearchVectorField
from django.db import models


class Customer(models.Model):
    name = models.TextField(unique=True)
    credit = models.PositiveIntegerField(default=0)

    class Meta:
        ordering = ["name"]


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE, related_name="orders")
    total = models.DecimalField(max_digits=12, decimal_places=2)
    watchers = models.ManyToManyField(Customer, related_name="watched")

    class Meta:
        ordering = ["id"]


class Sample(models.Model):
    big = models.BigIntegerField(null=True)
    ratio = models.FloatField(null=True)
    flag = models.BooleanField(null=True)
    note = models.TextField(null=True)
    data = models.BinaryField(null=True)
    key = models.UUIDField(null=True)
    day = models.DateField(null=True)
    clock = models.TimeField(null=True)
    instant = models.DateTimeField(null=True)
    span = models.DurationField(null=True)
    document = models.JSONField(null=True)
    address = models.GenericIPAddressField(null=True)
    tags = ArrayField(models.TextField(null=True), null=True)
    attributes = HStoreField(null=True)
    seats = IntegerRangeField(null=True)
    period = DateTimeRangeField(null=True)
    words = SearchVectorField(null=True)


# The remaining models are those of jobs.py.
class Payer(models.Model):
    name = models.TextField()

    class Meta:
        db_table = "payers"


class Bill(models.Model):
    payer = models.ForeignKey(Payer, models.CASCADE)
    paid = models.IntegerField()

    class Meta:
        db_table = "bills"


class Card(models.Model):
    payer = models.ForeignKey(Payer, models.CASCADE)
    used = models.BooleanField()

    class Meta:
        db_table = "cards"


class Series(models.Model):
    number = models.IntegerField()

    class Meta:
        db_table = "series"


class Payment(models.Model):
    order_id = models.IntegerField()
    paid = models.BooleanField()

    class Meta:
        db_table = "payments"


class Shipment(models.Model):
    order_id = models.IntegerField()

    class Meta:
        db_table = "shipments"


class Entry(models.Model):
    payer = models.ForeignKey(Payer, models.CASCADE)
    balance = models.IntegerField()

    class Meta:
        db_table = "entries"
