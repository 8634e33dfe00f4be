import { Liquid } from "liquidjs";

const TEMPLATE = `{% for item in items %}{{ item.name | upcase | escape }}: {{ item.cents | divided_by: 100 }}{% endfor %}
{{ due | date: "%a, %b %d %Y %H:%M", "Europe/Berlin" }}`;

export const run = () =>
  new Liquid().parseAndRender(TEMPLATE, { items: [{ name: "Tee & Süßes", cents: 250 }], due: "2030-07-01T00:00:00Z" });
