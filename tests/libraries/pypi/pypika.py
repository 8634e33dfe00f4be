from pypika import Parameter, PostgreSQLQuery, Tables, functions


def run(_):
    orders, items = Tables("orders", "items")
    totals = (
        PostgreSQLQuery.from_(orders).join(items).on(items.order == orders.id).where(orders.name == Parameter("$1"))
    )
    upsert = PostgreSQLQuery.into(orders).insert(7, "O'Brien").on_conflict(orders.id).do_update(orders.name)
    return [str(totals.groupby(orders.id).select(functions.Sum(items.cents))), str(upsert)]
