from moneyed import EUR, Money
from moneyed.l10n import format_money


def run(_):
    total = (Money("1019.99", EUR) * 3 + Money("0.5", EUR)) / 7
    return [str(total.round(2).amount), total.get_amount_in_sub_unit(), format_money(total, locale="fr_FR")]
