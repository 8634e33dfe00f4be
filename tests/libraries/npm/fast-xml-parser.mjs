import { XMLBuilder, XMLParser, XMLValidator } from "fast-xml-parser";

export function run() {
  const options = { ignoreAttributes: false };
  const value = new XMLParser(options).parse('<order id="7"><item>Tee &amp; Gebäck</item><item>2.50</item></order>');
  return [value, new XMLBuilder(options).build(value), XMLValidator.validate("<a><b></a>")];
}
