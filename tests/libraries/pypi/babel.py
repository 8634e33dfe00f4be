from datetime import UTC, datetime
from decimal import Decimal

from babel import dates, lists, numbers


def run(_):
    due = datetime(2030, 7, 1, tzinfo=UTC)
    return [
        [
            numbers.format_currency(Decimal("1234567.5"), "EUR", locale=locale),
            dates.format_datetime(due, "full", tzinfo=dates.get_timezone("Europe/Berlin"), locale=locale),
            lists.format_list(["a", "b", "c"], locale=locale),
        ]
        for locale in ("de_DE", "en_IN", "ja_JP")
    ]
