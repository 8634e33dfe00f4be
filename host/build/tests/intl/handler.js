import { results } from "./cases.js";
import { options } from "./options.ts";
import { handler, publish } from "./sprag/index.js";
import { values } from "./values.js";

const report = (body) => publish({ entity: "reports", eventType: "Report", body });

export const { describe, handle } = handler({
  Compare(message) {
    report(results(...message.json()).join("\n"));
  },
  async Values() {
    report((await values()).join("\n"));
  },
  Options() {
    report(options());
  },
  Amount(message) {
    const locales = message.json();
    // The second call must not warn again.
    (0).toLocaleString(locales);
    report(`${(1234.5).toLocaleString(locales)} ${new Intl.NumberFormat(locales).resolvedOptions().locale}`);
  },
  Time(message) {
    const [time, locale, style] = message.json();
    report(new Date(time).toLocaleString(locale, style));
  },
  Offsets(message) {
    const [zones, times] = message.json();
    const offsets = zones.flatMap((timeZone) => {
      const { format } = new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" });
      return times.map((time) => format(time * 1000).split("GMT")[1] || "+00:00");
    });
    report(offsets.join());
  },
  AnyLocale(message) {
    const tag = message.json();
    const words = ["\u{20bb7}", "\ue000", "ή", "a"].sort(new Intl.Collator(tag).compare);
    const results = [
      (1).toLocaleString(tag, { numberingSystem: "latn" }),
      words.join("").toLocaleUpperCase(tag),
      new Intl.PluralRules(tag).select(1),
      new Intl.ListFormat(tag).format(["a", "b"]),
      new Intl.RelativeTimeFormat(tag).format(1, "day"),
      new Intl.DisplayNames(tag, { type: "language" }).of(tag.split("-u-")[0]),
      new Intl.Locale(tag).maximize().language,
    ];
    report(results.join("|"));
  },
  Supported(message) {
    report(Intl.NumberFormat.supportedLocalesOf(message.json()).join());
  },
});
