import { TZDate } from "@date-fns/tz";
import { addBusinessDays, addDays, differenceInHours, format, formatDistance, parseISO } from "date-fns";
import { de } from "date-fns/locale/de";

export function run() {
  const saturday = new TZDate(2030, 2, 30, 12, 0, "Europe/Berlin");
  return [
    addDays(saturday, 1).toISOString(),
    differenceInHours(addDays(saturday, 1), saturday),
    format(addBusinessDays(saturday, 3), "PPPPp xxx", { locale: de }),
    formatDistance(parseISO("2030-01-01"), parseISO("2030-03-15T10:00Z")),
  ];
}
