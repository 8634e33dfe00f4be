from dateutil import parser, relativedelta, rrule, tz


def run(_):
    start = parser.parse("Jan 31 2030 9:30pm").replace(tzinfo=tz.gettz("Europe/Berlin"))
    fridays = rrule.rrulestr("FREQ=MONTHLY;BYDAY=-1FR;COUNT=4", dtstart=start)
    return [it.isoformat() for it in (start + relativedelta.relativedelta(months=1), *fridays)]
